// An LD_PRELOAD library for `broken_files.rs`. While the symbolic link $BROKEN_FILES/Refused or
// $BROKEN_FILES/Hanging exists, `quorate up` cannot open, create, rename or delete any path that begins
// with the link's target. Its children are not affected.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *links;

__attribute__((constructor)) static void begin(int count, char **arguments) {
    if (count > 1 && !strcmp(arguments[1], "up")) links = getenv("BROKEN_FILES");
}

static int is_named(const char *fault, const char *path) {
    char link[PATH_MAX], prefix[PATH_MAX];
    snprintf(link, sizeof link, "%s/%s", links, fault);
    ssize_t length = readlink(link, prefix, sizeof prefix);
    return length > 0 && !strncmp(path, prefix, length);
}

static int fails(const char *path) {
    if (!links) return 0;
    while (is_named("Hanging", path)) usleep(20000);
    if (!is_named("Refused", path)) return 0;
    errno = EIO;
    return 1;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return fails(path) ? -1 : syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

DIR *opendir(const char *path) {
    DIR *(*next)(const char *) = dlsym(RTLD_NEXT, "opendir");
    return fails(path) ? NULL : next(path);
}

int rename(const char *from, const char *to) { return fails(to) ? -1 : syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0); }
int mkdir(const char *path, mode_t mode) { return fails(path) ? -1 : syscall(SYS_mkdirat, AT_FDCWD, path, mode); }
int unlink(const char *path) { return fails(path) ? -1 : syscall(SYS_unlinkat, AT_FDCWD, path, 0); }
