// A wrong clock, a slow disk and a full one, through LD_PRELOAD. They last while the file MARK exists.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifdef CLOCK_AHEAD
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME && !access(MARK, F_OK)) now->tv_sec += CLOCK_AHEAD;
    return result;
}
#endif

#ifdef HANGS
// Writes to files with HANGS in their path do not return.
ssize_t pwrite64(int fd, const void *from, size_t size, off_t at) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, HANGS))
        while (!access(MARK, F_OK)) usleep(10000);
    return syscall(SYS_pwrite64, fd, from, size, at);
}
#endif

#ifdef DISK_FULL
ssize_t pwrite64(int fd, const void *from, size_t size, off_t at) {
    if (access(MARK, F_OK)) return syscall(SYS_pwrite64, fd, from, size, at);
    errno = ENOSPC;
    return -1;
}
#endif
