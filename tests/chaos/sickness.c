// Makes a node sick through LD_PRELOAD, for as long as the file $SICKNESS.KIND exists. See sickness.py.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static int has(const char *kind) {
    char mark[4096];
    snprintf(mark, sizeof mark, "%s.%s", getenv("SICKNESS"), kind);
    int before = errno, found = !access(mark, F_OK);
    errno = before;
    return found;
}

static int fail(int error) {
    errno = error;
    return -1;
}

ssize_t pwrite64(int fd, const void *from, size_t size, off_t at) {
    while (has("hang")) usleep(10000);
    return has("full-disk") ? fail(ENOSPC) : syscall(SYS_pwrite64, fd, from, size, at);
}

int fdatasync(int fd) {
    while (has("hang")) usleep(10000);
    return syscall(SYS_fdatasync, fd);
}

// Whether a socket has a gossip port at either end.
static int is_between_nodes(int fd) {
    struct sockaddr_in end;
    socklen_t length = sizeof end;
    if (!getsockname(fd, (struct sockaddr *)&end, &length) && ntohs(end.sin_port) == GOSSIP) return 1;
    length = sizeof end;
    return !getpeername(fd, (struct sockaddr *)&end, &length) && ntohs(end.sin_port) == GOSSIP;
}

static int is_cut(int fd) { return has("cut") && is_between_nodes(fd); }

int accept4(int fd, struct sockaddr *from, socklen_t *length, int flags) {
    int accepted;
    while ((accepted = syscall(SYS_accept4, fd, from, length, flags)) >= 0 && has("closed-port") && is_between_nodes(fd))
        close(accepted);
    return accepted;
}

ssize_t sendto(int fd, const void *from, size_t size, int flags, const struct sockaddr *to, socklen_t length) {
    return is_cut(fd) ? (ssize_t)size : syscall(SYS_sendto, fd, from, size, flags, to, length);
}

ssize_t recvfrom(int fd, void *to, size_t size, int flags, struct sockaddr *from, socklen_t *length) {
    ssize_t got;
    while ((got = syscall(SYS_recvfrom, fd, to, size, flags, from, length)) > 0 && is_cut(fd)) continue;
    return got;
}

ssize_t send(int fd, const void *from, size_t size, int flags) {
    return is_cut(fd) ? fail(EHOSTUNREACH) : syscall(SYS_sendto, fd, from, size, flags, NULL, 0);
}

ssize_t writev(int fd, const struct iovec *from, int count) {
    return is_cut(fd) ? fail(EHOSTUNREACH) : syscall(SYS_writev, fd, from, count);
}

ssize_t recv(int fd, void *to, size_t size, int flags) {
    return is_cut(fd) ? fail(EHOSTUNREACH) : syscall(SYS_recvfrom, fd, to, size, flags, NULL, NULL);
}
