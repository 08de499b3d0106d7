// An LD_PRELOAD library for `slow_reads.rs`, under which a process reads at most 20 MiB a second.
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NANOS_PER_SECOND 1000000000LL
#define BYTES_PER_SECOND (20 << 20)

// All threads share one disk, so reading in parallel is no faster.
static pthread_mutex_t disk = PTHREAD_MUTEX_INITIALIZER;

ssize_t pread64(int fd, void *bytes, size_t n, off64_t offset) {
    ssize_t count = syscall(SYS_pread64, fd, bytes, n, offset);
    if (count <= 0) return count;
    long long nanos = count * NANOS_PER_SECOND / BYTES_PER_SECOND;
    struct timespec left = {nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND};
    pthread_mutex_lock(&disk);
    while (nanosleep(&left, &left) && errno == EINTR) continue;
    pthread_mutex_unlock(&disk);
    return count;
}
