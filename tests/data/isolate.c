/* Usage: isolate COMMAND [ARGUMENT...]
 *
 * Runs a command in new pid, network, IPC and mount namespaces, with its own /proc and /dev/shm.
 * An ordinary user also gets a user namespace, in which the command has no capabilities.
 * SIGTERM is passed on. When the command ends, the kernel kills the remaining processes.
 *
 * If ISOLATE_PROC_STAT names a file, the command sees that file as /proc/stat. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <net/if.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(call) do { if ((call) < 0) err(125, "%s", #call); } while (0)

static void write_file(const char *path, const char *format, ...) {
    va_list values;
    va_start(values, format);
    int fd = open(path, O_WRONLY);
    if (fd < 0 || vdprintf(fd, format, values) < 0) err(125, "%s", path);
    va_end(values);
    close(fd);
}

static void enter_user_namespace(void) {
    unsigned uid = geteuid(), gid = getegid();
    CHECK(unshare(CLONE_NEWUSER));
    write_file("/proc/self/setgroups", "deny");
    write_file("/proc/self/uid_map", "%u %u 1", uid, uid);
    write_file("/proc/self/gid_map", "%u %u 1", gid, gid);
}

static void enable_loopback(void) {
    struct ifreq request = {.ifr_name = "lo", .ifr_flags = IFF_UP};
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    CHECK(ioctl(fd, SIOCSIFFLAGS, &request));
    close(fd);
}

static int is_in_shm(const char *path) { return path && !strncmp(path, "/dev/shm", 8); }

static void mount_filesystems(const char *program) {
    const char *stat = getenv("ISOLATE_PROC_STAT");
    CHECK(mount(NULL, "/", NULL, MS_REC | MS_SLAVE, NULL));
    CHECK(mount("proc", "/proc", "proc", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL));
    if (stat) CHECK(mount(stat, "/proc/stat", NULL, MS_BIND, NULL));
    /* The mount must not hide the build or the test's files. */
    if (!is_in_shm(program) && !is_in_shm(getenv("TMPDIR")))
        CHECK(mount("shm", "/dev/shm", "tmpfs", MS_NOSUID | MS_NODEV, NULL));
}

/* Returns in a child. The parent reaps orphans, and exits with the child's status as a shell does. */
static void fork_and_supervise(const sigset_t *blocked) {
    int child, pid, status;
    CHECK(child = fork());
    while (child) {
        if (sigwaitinfo(blocked, NULL) == SIGTERM) kill(child, SIGTERM);
        while ((pid = waitpid(-1, &status, WNOHANG)) > 0)
            if (pid == child) exit(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
    }
}

int main(int argc, char **argv) {
    if (argc < 2) errx(125, "no command");
    /* Tests name cgroups and keys after their pids, so consecutive runs start far apart. */
    int last_pid = 1000 + getpid() * 101 % 15000;
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGCHLD);
    sigaddset(&blocked, SIGTERM);
    sigprocmask(SIG_BLOCK, &blocked, NULL);

    if (geteuid() != 0) enter_user_namespace();
    CHECK(unshare(CLONE_NEWPID | CLONE_NEWNET | CLONE_NEWIPC | CLONE_NEWNS));
    fork_and_supervise(&blocked);

    CHECK(prctl(PR_SET_PDEATHSIG, SIGKILL));
    enable_loopback();
    mount_filesystems(argv[0]);
    write_file("/proc/sys/kernel/ns_last_pid", "%d", last_pid);
    fork_and_supervise(&blocked);

    CHECK(setsid());
    sigprocmask(SIG_UNBLOCK, &blocked, NULL);
    execvp(argv[1], argv + 1);
    err(127, "%s", argv[1]);
}
