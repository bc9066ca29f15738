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

#ifdef SYNCS_HANG
// Syncs take no time, until they do not return.
int fdatasync(int fd) {
    while (!access(MARK, F_OK)) usleep(10000);
    return 0;
}
#endif

#ifdef ALL_SYNCS_HANG
// The same for folders too. Each sync that hangs logs its file.
int fdatasync(int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (!access(MARK, F_OK) && readlink(link, path, sizeof path - 1) > 0) dprintf(2, "sync hangs: %s\n", path);
    while (!access(MARK, F_OK)) usleep(10000);
    return 0;
}

int fsync(int fd) { return fdatasync(fd); }
#endif

#ifdef READS_HANG
// Reads of segments do not return, and log that.
ssize_t pread64(int fd, void *to, size_t size, off_t at) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (!access(MARK, F_OK) && readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".seg")) {
        dprintf(2, "read hangs: %s\n", path);
        while (!access(MARK, F_OK)) usleep(10000);
    }
    return syscall(SYS_pread64, fd, to, size, at);
}
#endif

#ifdef SYNCS_FAIL
int fdatasync(int fd) {
    if (access(MARK, F_OK)) return 0;
    errno = EIO;
    return -1;
}
#endif

#ifdef DISK_FULL
ssize_t pwrite64(int fd, const void *from, size_t size, off_t at) {
    if (access(MARK, F_OK)) return syscall(SYS_pwrite64, fd, from, size, at);
    errno = ENOSPC;
    return -1;
}
#endif

#ifdef WATCHES_RENAMES
// Logs each file that replaces another one, and whether it was synced. A power cut may leave neither
// file if it was not.
#include <fcntl.h>
#include <sys/stat.h>
static __thread ino_t synced_last;

int fdatasync(int fd) {
    struct stat file;
    if (!fstat(fd, &file)) synced_last = file.st_ino;
    return syscall(SYS_fdatasync, fd);
}

int rename(const char *from, const char *to) {
    struct stat file;
    if (!access(to, F_OK) && !stat(from, &file) && !strstr(to, "/journal"))
        dprintf(2, "replaced %s: %s\n", file.st_ino == synced_last ? "after a sync" : "unsynced", to);
    synced_last = 0;
    return syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
}
#endif
