/* mask COMMAND...: runs a command without the features that Linux 5.14 lacks and 5.19 has.
   With MASK_TRACKING set, it also lacks the dirty tracking of 6.7, and with MASK_THREAD_PIDFD the pidfds of 6.9. */
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { WAIT_KILLABLE_RECV = 1 << 5, DONTNEED_LOCKED = 24, BUF_LOCK = 72, GUARD_INSTALL = 102, NONE = 0xffff };

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define REJECT(number, arg, test, value, error)                      \
    LOAD(nr), BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 3),     \
    LOAD(args[arg]), BPF_JUMP(BPF_JMP | test | BPF_K, value, 0, 1),  \
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error)

int main(int argc, char **argv) {
    const unsigned PAGEMAP_SCAN = 0xc0606610, UFFDIO_API = 0xc018aa3f;
    const char *lacks_tracking = getenv("MASK_TRACKING");
    struct sock_filter code[] = {
        REJECT(lacks_tracking ? SYS_ioctl : NONE, 1, BPF_JEQ, PAGEMAP_SCAN, ENOTTY),
        REJECT(lacks_tracking ? SYS_ioctl : NONE, 1, BPF_JEQ, UFFDIO_API, EINVAL),
        REJECT(lacks_tracking ? SYS_madvise : NONE, 2, BPF_JEQ, GUARD_INSTALL, EINVAL),
        REJECT(getenv("MASK_THREAD_PIDFD") ? SYS_pidfd_open : NONE, 1, BPF_JSET, O_EXCL, EINVAL),
        REJECT(SYS_seccomp, 1, BPF_JSET, WAIT_KILLABLE_RECV, EINVAL),
        REJECT(SYS_madvise, 2, BPF_JEQ, DONTNEED_LOCKED, EINVAL),
        REJECT(SYS_getsockopt, 2, BPF_JEQ, BUF_LOCK, ENOPROTOOPT),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof code / sizeof *code, code};
    int failed = prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
    if (failed && !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
        failed = prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
    if (!failed && argc > 1)
        execvp(argv[1], argv + 1);
    perror("mask");
    return 127;
}
