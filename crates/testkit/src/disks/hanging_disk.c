// An LD_PRELOAD library for `hanging_disk.rs`. While the symbolic link $HANGING_DISKS/NAME exists,
// the node NAME cannot write or sync any file below the link's target.
//
// etcd makes its system calls without libc, so they are caught by a seccomp filter, which it inherits
// from its `quorate node`. A thread of that process lets each call continue, or keeps it waiting
// (seccomp_unotify(2)). This needs Linux 5.5, but no privilege.
#define _GNU_SOURCE
#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// A thread makes one call at a time, and no node has this many threads.
#define MAX_WAITING 1024
#define RECHECK_MILLIS 20

static char link_path[PATH_MAX];
static int listener;

static int read_link(const char *path, char target[PATH_MAX]) {
    ssize_t length = readlink(path, target, PATH_MAX - 1);
    if (length > 0) target[length] = 0;
    return length > 0;
}

static int must_wait(const struct seccomp_notif *call) {
    char hung[PATH_MAX], file[PATH_MAX], descriptor[64];
    if (!read_link(link_path, hung)) return 0;
    snprintf(descriptor, sizeof descriptor, "/proc/%u/fd/%d", call->pid, (int)call->data.args[0]);
    size_t length = strlen(hung);
    return read_link(descriptor, file) && !strncmp(file, hung, length) && (!file[length] || file[length] == '/');
}

static void *supervise(void *unused) {
    static struct seccomp_notif waiting[MAX_WAITING];
    for (int count = 0;;) {
        struct pollfd ready = {listener, POLLIN, 0};
        if (poll(&ready, 1, count ? RECHECK_MILLIS : -1) > 0) {
            if (count == MAX_WAITING) abort();
            memset(&waiting[count], 0, sizeof *waiting);
            if (!ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &waiting[count])) count++;
        }
        for (int at = count - 1; at >= 0; at--) {
            // A call that a signal has interrupted is made again under another ID.
            int is_valid = !ioctl(listener, SECCOMP_IOCTL_NOTIF_ID_VALID, &waiting[at].id);
            if (is_valid && must_wait(&waiting[at])) continue;
            struct seccomp_notif_resp answer = {waiting[at].id, 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
            waiting[at] = waiting[--count];
        }
    }
    return unused;
}

#define CATCH(call) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)

__attribute__((constructor)) static void begin(void) {
    const char *links = getenv("HANGING_DISKS"), *data = getenv("ETCD_DATA_DIR");
    if (!links || !data) return;
    char home[PATH_MAX];
    snprintf(home, sizeof home, "%s", data);
    snprintf(link_path, sizeof link_path, "%s/%s", links, basename(dirname(home)));

    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        CATCH(SYS_write), CATCH(SYS_pwrite64), CATCH(SYS_fsync), CATCH(SYS_fdatasync),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    // This is a child of the node, and has its filter already.
    if (listener < 0 && errno == EBUSY) return;

    // The node's signals are for its own threads.
    sigset_t all, before;
    pthread_t thread;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    if (listener < 0 || pthread_create(&thread, NULL, supervise, NULL)) {
        perror("hanging_disk.c");
        abort();
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}
