/* deny PROFILE COMMAND...: runs a command under a seccomp filter like that of a container.
 *   docker  denies what Docker's default profile does, as far as mos uses it
 *   ptrace  the same with --cap-add SYS_PTRACE
 *   kill    like docker, but kills the caller, as systemd's SystemCallFilter= does */
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define RULE(call, action) BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_##call, 0, 1), BPF_STMT(BPF_RET, action)

int main(int argc, char **argv) {
    unsigned deny = strcmp(argv[1], "kill") ? SECCOMP_RET_ERRNO | EPERM : SECCOMP_RET_KILL_PROCESS;
    unsigned trace = strcmp(argv[1], "ptrace") ? deny : SECCOMP_RET_ALLOW;
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
        RULE(pidfd_getfd, trace), RULE(kcmp, trace), RULE(process_madvise, trace),
        RULE(unshare, deny), RULE(setns, deny), RULE(mount, deny), RULE(pivot_root, deny),
        RULE(userfaultfd, deny), RULE(fanotify_init, deny), RULE(keyctl, deny),
        RULE(clone3, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW)};
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter))
        return 2;
    return execvp(argv[2], argv + 2);
}
