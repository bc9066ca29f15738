// Simulates the latency and the IOPS limit of a cloud disk. slow_disk.py builds it, and puts a loop device on it.
//
//   slow_disk FILE BYTES IOPS MICROSECONDS
//
// It mounts a FUSE file system over FILE, which then has BYTES that are kept in memory. It answers at most IOPS writes
// a second, and each after MICROSECONDS. Reads are not delayed. It exits when FILE is unmounted.
//
// It speaks the kernel's protocol itself, in one thread, because it shares the cores with the servers that are
// measured. The I/O limits of cgroups would be simpler, but they add no latency.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// Without this, the kernel sends one write of a file at a time. Linux has it since 6.2.
#ifndef FOPEN_PARALLEL_DIRECT_WRITES
#define FOPEN_PARALLEL_DIRECT_WRITES (1 << 6)
#endif

enum {
    PAGE_BYTES = 4096,
    // Cloud disks count a larger write as several.
    WRITE_BYTES_MAX = 256 * 1024,
    // The kernel sends no more asynchronous requests at a time.
    BACKGROUND_REQUESTS_MAX = 1024,
    PENDING_WRITES_MAX = 16 * BACKGROUND_REQUESTS_MAX,
};

// A disk that was idle may use up the operations of this many seconds at once.
static const double BURST_SECONDS = 0.02;

// A write that is stored, but not yet answered.
struct pending_write {
    double due;
    uint64_t request_id;
    uint32_t bytes;
};

struct disk {
    int fuse;
    char *content;
    uint64_t bytes;
    double seconds_between_writes;
    double latency_seconds;
    // When the IOPS limit admitted, or will admit, the newest write.
    double last_admitted;
    // A ring buffer. Writes become due in the order of their arrival.
    struct pending_write pending[PENDING_WRITES_MAX];
    uint64_t received_count;
    uint64_t answered_count;
};

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double later_of(double a, double b) {
    return a > b ? a : b;
}

static void answer(const struct disk *disk, uint64_t request_id, int error, void *body, size_t bytes) {
    struct fuse_out_header header = {.len = sizeof header + bytes, .error = -error, .unique = request_id};
    struct iovec parts[] = {{&header, sizeof header}, {body, bytes}};
    // ENOENT means that the kernel no longer waits for this answer.
    if (writev(disk->fuse, parts, 2) < 0 && errno != ENOENT) {
        err(1, "cannot answer the kernel");
    }
}

static bool is_within(const struct disk *disk, uint64_t offset, uint32_t bytes) {
    return offset <= disk->bytes && bytes <= disk->bytes - offset;
}

static void handle_read(const struct disk *disk, uint64_t request_id, const struct fuse_read_in *request) {
    if (!is_within(disk, request->offset, request->size)) {
        answer(disk, request_id, EINVAL, NULL, 0);
        return;
    }
    answer(disk, request_id, 0, disk->content + request->offset, request->size);
}

static void handle_write(struct disk *disk, uint64_t request_id, const struct fuse_write_in *request) {
    if (!is_within(disk, request->offset, request->size)) {
        answer(disk, request_id, ENOSPC, NULL, 0);
        return;
    }
    if (disk->received_count - disk->answered_count == PENDING_WRITES_MAX) {
        errx(1, "more than %d writes are pending", PENDING_WRITES_MAX);
    }
    double arrived = now();
    const void *data = request + 1;
    memcpy(disk->content + request->offset, data, request->size);

    disk->last_admitted = later_of(disk->last_admitted, arrived - BURST_SECONDS) + disk->seconds_between_writes;
    disk->pending[disk->received_count % PENDING_WRITES_MAX] = (struct pending_write){
        .due = later_of(disk->last_admitted, arrived) + disk->latency_seconds,
        .request_id = request_id,
        .bytes = request->size,
    };
    disk->received_count++;
}

static void handle(struct disk *disk, const struct fuse_in_header *header) {
    const void *request = header + 1;
    switch (header->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out options = {
            .major = 7,
            .minor = 31,
            .flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
            .max_background = BACKGROUND_REQUESTS_MAX,
            .congestion_threshold = BACKGROUND_REQUESTS_MAX,
            .max_write = WRITE_BYTES_MAX,
            .time_gran = 1,
            .max_pages = WRITE_BYTES_MAX / PAGE_BYTES,
        };
        answer(disk, header->unique, 0, &options, sizeof options);
        break;
    }
    case FUSE_GETATTR:
    case FUSE_SETATTR: {
        struct fuse_attr_out attributes = {
            .attr_valid = 24 * 60 * 60,
            .attr = {.ino = 1, .size = disk->bytes, .mode = S_IFREG | 0600, .nlink = 1, .blksize = PAGE_BYTES},
        };
        answer(disk, header->unique, 0, &attributes, sizeof attributes);
        break;
    }
    case FUSE_OPEN: {
        struct fuse_open_out opened = {.open_flags = FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES};
        answer(disk, header->unique, 0, &opened, sizeof opened);
        break;
    }
    case FUSE_READ:
        handle_read(disk, header->unique, request);
        break;
    case FUSE_WRITE:
        handle_write(disk, header->unique, request);
        break;
    // A flush is free, as on a disk without a volatile cache.
    case FUSE_FSYNC:
    case FUSE_FLUSH:
    case FUSE_RELEASE:
        answer(disk, header->unique, 0, NULL, 0);
        break;
    // The kernel expects no answer to these.
    case FUSE_FORGET:
    case FUSE_INTERRUPT:
        break;
    default:
        answer(disk, header->unique, ENOSYS, NULL, 0);
    }
}

// Returns the seconds until the next write is due, or 1 if none is pending.
static double answer_due_writes(struct disk *disk) {
    while (disk->answered_count < disk->received_count) {
        const struct pending_write *oldest = &disk->pending[disk->answered_count % PENDING_WRITES_MAX];
        double seconds_left = oldest->due - now();
        if (seconds_left > 0) {
            return seconds_left;
        }
        struct fuse_write_out written = {.size = oldest->bytes};
        answer(disk, oldest->request_id, 0, &written, sizeof written);
        disk->answered_count++;
    }
    return 1;
}

static void wait_for_request(const struct disk *disk, double seconds) {
    struct pollfd readable = {.fd = disk->fuse, .events = POLLIN};
    time_t whole = seconds;
    struct timespec timeout = {.tv_sec = whole, .tv_nsec = (seconds - whole) * 1e9};
    ppoll(&readable, 1, &timeout, NULL);
}

static void serve_until_unmounted(struct disk *disk) {
    static _Alignas(struct fuse_in_header) char request[WRITE_BYTES_MAX + PAGE_BYTES];
    for (;;) {
        double seconds_left = answer_due_writes(disk);
        if (read(disk->fuse, request, sizeof request) >= 0) {
            handle(disk, (const struct fuse_in_header *)request);
        } else if (errno == ENODEV || errno == ECONNABORTED) {
            return;
        } else if (errno == EAGAIN || errno == EINTR || errno == ENOENT) {
            wait_for_request(disk, seconds_left);
        } else {
            err(1, "cannot read a request");
        }
    }
}

// Returns the descriptor at which the kernel's requests arrive.
static int mount_over(const char *file) {
    int fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK);
    if (fuse < 0) {
        err(1, "cannot open /dev/fuse");
    }
    char options[128];
    snprintf(options, sizeof options, "fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d", fuse, S_IFREG,
             WRITE_BYTES_MAX);
    if (mount("slow_disk", file, "fuse", 0, options) != 0) {
        err(1, "cannot mount FUSE over %s", file);
    }
    return fuse;
}

int main(int count, char **arguments) {
    if (count != 5) {
        errx(2, "usage: slow_disk FILE BYTES IOPS MICROSECONDS");
    }
    static struct disk disk;
    disk.bytes = strtoull(arguments[2], NULL, 10);
    disk.seconds_between_writes = 1 / atof(arguments[3]);
    disk.latency_seconds = atof(arguments[4]) / 1e6;
    // Only the pages that are written take memory.
    disk.content = mmap(NULL, disk.bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (disk.content == MAP_FAILED) {
        err(1, "cannot reserve %s bytes", arguments[2]);
    }
    // After Ctrl-C, the script still needs the disk to unmount the file system on it.
    signal(SIGINT, SIG_IGN);
    prctl(PR_SET_PDEATHSIG, SIGKILL);

    disk.fuse = mount_over(arguments[1]);
    serve_until_unmounted(&disk);
    return 0;
}
