// variants: static musl
// Many signals that wait blocked are let in at once: none of them may come when a handler has begun.
#include "t.h"
#include <sys/syscall.h>

enum { MANY = 80, OTHERS = 3 };
static volatile int inside, many, others;

static void check(volatile int *count) {
    CHECK(inside == 0);
    inside = 1;
    (*count)++;
    // A while, and calls, in which another one could come.
    CHECK(getppid() > 0 && getpid() > 0);
    for (volatile int i = 0; i < 20000; i++)
        ;
    inside = 0;
}

static void often(int sig, siginfo_t *si, void *context) {
    (void)sig, (void)context;
    check(&many);
    EQ(si->si_value.sival_int, many);
}

static void once(int sig, siginfo_t *si, void *context) {
    (void)sig, (void)si, (void)context;
    check(&others);
}

/* To this thread: such signals come before those to the process. */
static void queue(int number) {
    siginfo_t info;
    memset(&info, 0, sizeof info);
    info.si_signo = SIGRTMIN + 3;
    info.si_code = SI_QUEUE;
    info.si_pid = getpid();
    info.si_uid = getuid();
    info.si_value.sival_int = number;
    EQ(syscall(SYS_rt_tgsigqueueinfo, getpid(), syscall(SYS_gettid), info.si_signo, &info), 0);
}

int main(int argc, char **argv) {
    static const int kinds[OTHERS] = {SIGUSR1, SIGUSR2, SIGCHLD};
    t_init(argc, argv);
    sigset_t all;
    sigfillset(&all);
    t_handle(SIGRTMIN + 3, often, 0);
    for (int i = 0; i < OTHERS; i++)
        t_handle(kinds[i], once, 0);
    while (t_more()) {
        many = others = 0;
        EQ(sigprocmask(SIG_SETMASK, &all, NULL), 0);
        for (int i = 1; i <= MANY; i++)
            queue(i);
        for (int i = 0; i < OTHERS; i++)
            EQ(kill(getpid(), kinds[i]), 0);
        t_spin(0.01);
        sigset_t none;
        sigemptyset(&none);
        EQ(sigprocmask(SIG_SETMASK, &none, NULL), 0);
        EQ(many, MANY);
        EQ(others, OTHERS);
    }
    t_ok(__FILE__);
}
