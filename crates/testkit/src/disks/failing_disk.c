// An LD_PRELOAD library for `failing_disk.rs`. While the file $FAILING_DISK exists, files whose path
// contains $FAILING_FILES cannot be synced, and their second page cannot be read.
#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define PAGE 4096

static int fails(int fd) {
    const char *marker = getenv("FAILING_DISK"), *part = getenv("FAILING_FILES");
    char descriptor[64], path[PATH_MAX] = {0};
    snprintf(descriptor, sizeof descriptor, "/proc/self/fd/%d", fd);
    if (!marker || !part || access(marker, F_OK) || readlink(descriptor, path, PATH_MAX - 1) < 0) return 0;
    errno = EIO;
    return strstr(path, part) != NULL;
}

ssize_t pread64(int fd, void *bytes, size_t n, off64_t offset) {
    if (offset < 2 * PAGE && offset + n > PAGE && fails(fd)) return -1;
    return syscall(SYS_pread64, fd, bytes, n, offset);
}

int fsync(int fd) { return fails(fd) ? -1 : syscall(SYS_fsync, fd); }
int fdatasync(int fd) { return fails(fd) ? -1 : syscall(SYS_fdatasync, fd); }
