/* Counts and delays a server's disk reads. slow_reads.rs compiles this file, and loads it with LD_PRELOAD. */

#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* The layout of the control file, which the benchmark reads and writes while the server runs. */
struct control {
    uint64_t latency_ns;
    uint64_t reads;
    uint64_t bytes;
};

static struct control *control;
/* The file system of the control file, which also holds the server's data. */
static dev_t device;

__attribute__((constructor)) static void attach(void) {
    const char *path = getenv("SLOW_READS_CONTROL");
    int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    struct stat status;
    /* A server that ran without the delay would give wrong results. */
    if (fd < 0 || fstat(fd, &status) != 0) abort();
    void *mapped = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) abort();
    close(fd);
    device = status.st_dev;
    control = mapped;
}

/* Sleeps in the calling thread and takes no lock, so the delays of concurrent reads overlap. */
static ssize_t delayed(int fd, ssize_t result) {
    if (result <= 0 || !control) return result;
    int saved_errno = errno;
    struct stat status;
    if (fstat(fd, &status) == 0 && S_ISREG(status.st_mode) && status.st_dev == device) {
        __atomic_fetch_add(&control->reads, 1, __ATOMIC_RELAXED);
        __atomic_fetch_add(&control->bytes, (uint64_t)result, __ATOMIC_RELAXED);
        uint64_t ns = __atomic_load_n(&control->latency_ns, __ATOMIC_RELAXED);
        struct timespec left = {.tv_sec = ns / 1000000000, .tv_nsec = ns % 1000000000};
        while (ns > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {}
    }
    errno = saved_errno;
    return result;
}

_Static_assert(sizeof(long) == 8, "these system calls pass a file offset in one register");

ssize_t read(int fd, void *buffer, size_t count) {
    return delayed(fd, syscall(SYS_read, fd, buffer, count));
}

ssize_t readv(int fd, const struct iovec *parts, int count) {
    return delayed(fd, syscall(SYS_readv, fd, parts, count));
}

ssize_t pread(int fd, void *buffer, size_t count, off_t offset) {
    return delayed(fd, syscall(SYS_pread64, fd, buffer, count, offset));
}

ssize_t preadv(int fd, const struct iovec *parts, int count, off_t offset) {
    return delayed(fd, syscall(SYS_preadv, fd, parts, count, offset, 0L));
}

ssize_t pread64(int, void *, size_t, off_t) __attribute__((alias("pread")));
ssize_t preadv64(int, const struct iovec *, int, off_t) __attribute__((alias("preadv")));
