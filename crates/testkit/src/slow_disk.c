// An LD_PRELOAD library for `distance.rs`, under which each sync first takes 100 ms.
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) { return usleep(100000), syscall(SYS_fsync, fd); }
int fdatasync(int fd) { return usleep(100000), syscall(SYS_fdatasync, fd); }
