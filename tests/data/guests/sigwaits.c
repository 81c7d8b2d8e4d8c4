// Signals that wait blocked: those whose default is to do nothing stay, whatever was set, and timers count what they could not send.
#include "t.h"
#include <sys/signalfd.h>

static sigset_t only(int sig) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, sig);
    return set;
}

static int waits(int sig) {
    sigset_t now;
    EQ(sigpending(&now), 0);
    return sigismember(&now, sig);
}

static void stays(int sig, void (*action)(int)) {
    sigset_t set = only(sig);
    CHECK(signal(sig, action) != SIG_ERR);
    EQ(sigprocmask(SIG_BLOCK, &set, NULL), 0);
    raise(sig);
    t_spin(0.06);
    CHECK(waits(sig));
    struct timespec none = {0, 0};
    siginfo_t si;
    EQ(sigtimedwait(&set, &si, &none), sig);
    EQ(si.si_pid, getpid());
    // Setting it throws away what waits.
    raise(sig);
    CHECK(waits(sig));
    CHECK(signal(sig, SIG_DFL) != SIG_ERR);
    CHECK(!waits(sig) || sig == SIGUSR1);
    sigtimedwait(&set, NULL, &none);
    EQ(sigprocmask(SIG_UNBLOCK, &set, NULL), 0);
}

/* The end of a child, found by a descriptor, as servers do. */
static void child(void) {
    sigset_t set = only(SIGCHLD);
    EQ(sigprocmask(SIG_BLOCK, &set, NULL), 0);
    int fd = signalfd(-1, &set, SFD_CLOEXEC);
    CHECK(fd != -1);
    pid_t kid = fork();
    if (kid == 0)
        _exit(9);
    t_spin(0.06);
    struct signalfd_siginfo si;
    EQ(read(fd, &si, sizeof si), sizeof si);
    EQ(si.ssi_pid, kid);
    EQ(WEXITSTATUS(t_wait(kid)), 9);
    close(fd);
    EQ(sigprocmask(SIG_UNBLOCK, &set, NULL), 0);
}

static void overruns(int sig) {
    sigset_t set = only(sig);
    CHECK(signal(sig, SIG_DFL) != SIG_ERR);
    EQ(sigprocmask(SIG_BLOCK, &set, NULL), 0);
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = sig};
    timer_t timer;
    EQ(timer_create(CLOCK_MONOTONIC, &event, &timer), 0);
    struct itimerspec every = {{0, 10000000}, {0, 10000000}};
    EQ(timer_settime(timer, 0, &every, NULL), 0);
    t_spin(0.06);
    siginfo_t si;
    EQ(sigwaitinfo(&set, &si), sig);
    EQ(si.si_code, SI_TIMER);
    CHECK(timer_getoverrun(timer) >= 3);
    EQ(timer_delete(timer), 0);
    struct timespec none = {0, 0};
    sigtimedwait(&set, NULL, &none);
    EQ(sigprocmask(SIG_UNBLOCK, &set, NULL), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    while (t_more()) {
        stays(SIGCONT, SIG_DFL);
        stays(SIGURG, SIG_DFL);
        stays(SIGWINCH, SIG_IGN);
        stays(SIGUSR1, SIG_IGN);
        child();
        overruns(SIGURG);
        overruns(SIGUSR1);
    }
    t_ok(__FILE__);
}
