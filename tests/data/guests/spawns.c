// Children and programs as run-time systems make them: by several threads at once while others come and go, with descriptors of the children, without
// handlers, from a descriptor. With NODE in the environment, all of them must be on that node.
#include "t.h"
#include <linux/sched.h>
#include <pthread.h>
#include <spawn.h>
#include <stdatomic.h>
#include <sys/syscall.h>
#include <sys/time.h>

extern char **environ;
static char *again[] = {NULL, "again", NULL};
static atomic_int is_over;
static int sink;
static __thread volatile int caught;

static void is_there(void) {
    const char *node = getenv("NODE");
    if (node)
        EQ(syscall(SYS_open, "/proc/self/whereami", O_RDONLY), atoi(node));
}

static void count(int signal, siginfo_t *info, void *context) {
    (void)signal, (void)info, (void)context;
    caught++;
}

static void *nothing(void *given) { return given; }

static void by_a_thread(void *(*work)(void *)) {
    pthread_t thread;
    EQ(pthread_create(&thread, NULL, work, NULL), 0);
    EQ(pthread_join(thread, NULL), 0);
}

static void *comes_and_goes(void *given) {
    while (!is_over)
        by_a_thread(nothing);
    return given;
}

static void ends_with(pid_t kid, int code) {
    CHECK(kid > 0);
    EQ(t_wait(kid), code << 8);
}

/* The child is a process as any other: its one thread has the mask of the one that forked, and may catch signals and make more. */
static void *forks(void *is_grandchild) {
    pid_t kid = fork();
    if (kid == 0) {
        sigset_t mask;
        EQ(sigprocmask(SIG_SETMASK, NULL, &mask), 0);
        CHECK(sigismember(&mask, SIGUSR2) && !sigismember(&mask, SIGUSR1));
        EQ(gettid(), getpid());
        EQ(kill(getpid(), SIGUSR2), 0);
        EQ(kill(getpid(), SIGUSR1), 0);
        EQ(caught, 1);
        if (!is_grandchild) {
            pthread_t thread;
            EQ(pthread_create(&thread, NULL, forks, &mask), 0);
            EQ(pthread_join(thread, NULL), 0);
        }
        t_spin(0.004);
        is_there();
        _exit(3);
    }
    ends_with(kid, 3);
    return NULL;
}

/* As Python does it: all descriptors but one are closed, up to the highest number. */
static void closes_the_rest(void) {
    pid_t kid = fork();
    if (kid == 0) {
        int numbers[] = {3, 700, 701, 1010};
        for (int at = 0; at < 4; at++)
            EQ(dup2(2, numbers[at]), numbers[at]);
        FAILS(close_range(3, ~0U, 1 << 20), EINVAL);
        EQ(close_range(701, ~0U, CLOSE_RANGE_CLOEXEC), 0);
        for (int at = 0; at < 4; at++)
            EQ(fcntl(numbers[at], F_GETFD), at < 2 ? 0 : FD_CLOEXEC);
        EQ(close_range(3, 699, 0), 0);
        EQ(close_range(701, ~0U, CLOSE_RANGE_UNSHARE), 0);
        for (int at = 0; at < 4; at++)
            EQ(fcntl(numbers[at], F_GETFD), at == 1 ? 0 : -1);
        is_there();
        _exit(5);
    }
    ends_with(kid, 5);
}

static void spawns(void) {
    pid_t kid;
    EQ(posix_spawn(&kid, again[0], NULL, NULL, again, environ), 0);
    ends_with(kid, 4);
}

static void waits_by(int pidfd, pid_t kid, int code) {
    siginfo_t info;
    EQ(fcntl(pidfd, F_GETFD), FD_CLOEXEC);
    EQ(waitid((idtype_t)3 /* P_PIDFD */, (id_t)pidfd, &info, WEXITED | __WALL), 0);
    EQ(info.si_pid, kid);
    EQ(info.si_status, code);
    EQ(close(pidfd), 0);
}

static int becomes_another(void *given) {
    (void)given;
    return execve(again[0], again, environ);
}

/* As Go does it. */
static void lends_and_gets_a_descriptor(void) {
    _Alignas(16) char stack[64 << 10];
    int pidfd = -1, flags = CLONE_VM | CLONE_VFORK | CLONE_PIDFD | SIGCHLD;
    pid_t kid = clone(becomes_another, stack + sizeof stack, flags, NULL, &pidfd);
    CHECK(kid > 0);
    waits_by(pidfd, kid, 4);
    FAILS(clone(becomes_another, stack + sizeof stack, flags, NULL, NULL), EFAULT);
    FAILS(clone(becomes_another, stack + sizeof stack, flags | CLONE_PARENT_SETTID, NULL, &pidfd), EINVAL);
}

static void (*handler_of(int signal))(int) {
    struct sigaction action;
    EQ(sigaction(signal, NULL, &action), 0);
    return action.sa_handler;
}

/* As `posix_spawn` does it in newer C libraries. */
static void clears_handlers(int signal, int status) {
    int pidfd = -1;
    struct clone_args args = {.flags = CLONE_CLEAR_SIGHAND | CLONE_PIDFD, .pidfd = (uintptr_t)&pidfd, .exit_signal = SIGCHLD};
    pid_t kid = (pid_t)syscall(SYS_clone3, &args, sizeof args);
    if (kid == 0) {
        EQ(pidfd, -1);
        CHECK(handler_of(signal) == SIG_DFL && handler_of(SIGHUP) == SIG_IGN);
        is_there();
        EQ(kill(getpid(), SIGHUP), 0);
        EQ(kill(getpid(), signal), 0);
        _exit(0);
    }
    CHECK(kid > 0 && handler_of(signal) != SIG_DFL);
    EQ(t_told(kid, WUNTRACED), status);
    if (WIFSTOPPED(status)) {
        EQ(syscall(SYS_pidfd_send_signal, pidfd, SIGKILL, NULL, 0), 0);
        waits_by(pidfd, kid, SIGKILL);
    } else {
        EQ(close(pidfd), 0);
    }
}

static void *executes(void *given) {
    FAILS(execve("/dev/null", again, environ), EACCES);
    FAILS(syscall(SYS_execve, again[0], 1L, environ), EFAULT);
    becomes_another(given);
    return given;
}

static void writes(int signal, siginfo_t *info, void *context) {
    (void)signal, (void)info, (void)context;
    EQ(write(sink, "x", 1), 1);
}

/* It fails, and fails again, while a handler makes calls in between. */
static void tries_in_vain(void) {
    struct itimerval soon = {0}, never = {0};
    static char word[200 << 10];
    char *long_one[] = {memset(word, 'x', sizeof word - 1), NULL}, **unmapped = (char **)(1L << 33);
    sink = open("/dev/null", O_WRONLY);
    FAILS(execve(again[0], long_one, environ), E2BIG);
    EQ(write(sink, "x", 1), 1);
    FAILS(syscall(SYS_execve, again[0], unmapped, environ), EFAULT);
    EQ(write(sink, "x", 1), 1);
    t_handle(SIGALRM, writes, SA_RESTART);
    for (int time = 0; time < 8; time++) {
        soon.it_value.tv_usec = 30 + 40 * time;
        EQ(setitimer(ITIMER_REAL, &soon, NULL), 0);
        FAILS(syscall(SYS_execve, again[0], 1L, environ), EFAULT);
    }
    EQ(setitimer(ITIMER_REAL, &never, NULL), 0);
}

static void begins_programs(void) {
    for (int how = 0; how < 3; how++) {
        pid_t kid = fork();
        if (kid == 0) {
            if (how == 0)
                by_a_thread(executes);
            if (how == 1)
                tries_in_vain(), fexecve(open(again[0], O_RDONLY | O_CLOEXEC), again, environ);
            if (how == 2)
                syscall(SYS_execveat, open("/", O_PATH | O_CLOEXEC), again[0] + 1, again, environ, 0);
            _exit(1);
        }
        ends_with(kid, 4);
    }
}

static void *works(void *given) {
    sigset_t mask;
    sigemptyset(&mask);
    sigaddset(&mask, SIGUSR2);
    EQ(pthread_sigmask(SIG_SETMASK, &mask, NULL), 0);
    forks(NULL);
    closes_the_rest();
    spawns();
    lends_and_gets_a_descriptor();
    clears_handlers(SIGUSR1, SIGUSR1);
    clears_handlers(SIGTSTP, W_STOPCODE(SIGTSTP));
    begins_programs();
    is_there();
    return given;
}

/* In a group of its own, which is no orphan: else SIGTSTP would stop nobody. */
static void family(void) {
    EQ(setpgid(0, 0), 0);
    t_handle(SIGUSR1, count, SA_RESTART);
    t_handle(SIGTSTP, count, SA_RESTART);
    signal(SIGHUP, SIG_IGN);
    pthread_t other, second;
    EQ(pthread_create(&other, NULL, comes_and_goes, NULL), 0);
    while (t_more()) {
        EQ(pthread_create(&second, NULL, works, NULL), 0);
        works(NULL);
        EQ(pthread_join(second, NULL), 0);
    }
    is_over = 1;
    EQ(pthread_join(other, NULL), 0);
    _exit(0);
}

int main(int argc, char **argv) {
    if (argc > 1 && !strcmp(argv[1], again[1])) {
        is_there();
        return 4;
    }
    t_init(argc, argv);
    again[0] = realpath("/proc/self/exe", NULL);
    CHECK(again[0]);
    pid_t kid = fork();
    if (kid == 0)
        family();
    ends_with(kid, 0);
    t_ok(__FILE__);
}
