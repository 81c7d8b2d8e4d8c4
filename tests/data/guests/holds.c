// Signals that a waiting call holds back: those that its mask blocks run their handlers when it is over and not before, and those that it waits
// for itself run none.
#include "t.h"
#include <poll.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/select.h>
#include <sys/syscall.h>
#include <ucontext.h>

enum { HELD = SIGUSR1, OTHER = SIGUSR2 };

static char said[16];
static int count;

static void caught(int sig, siginfo_t *info, void *context) {
    (void)info;
    sigset_t now, *before = &((ucontext_t *)context)->uc_sigmask;
    sigprocmask(SIG_BLOCK, NULL, &now);
    CHECK(sigismember(&now, HELD));
    CHECK(sigismember(&now, OTHER) == (sig == OTHER));
    CHECK(!sigismember(before, HELD) && !sigismember(before, OTHER));
    said[count++] = sig == HELD ? 'h' : 'o';
}

/* Until the parent waits in this call: an away process has a deputy that makes it. */
static void until_in(long call) {
    char path[64], text[256];
    snprintf(path, sizeof path, "/proc/%d/syscall", getppid());
    do {
        t_sleep(0.001);
        int fd = open(path, O_RDONLY);
        CHECK(fd != -1);
        ssize_t n = read(fd, text, sizeof text - 1);
        CHECK(n > 0);
        text[n] = 0;
        close(fd);
    } while (!(text[0] >= '0' && text[0] <= '9' && atol(text) == call));
}

static pid_t sender(long call, int signals, uint64_t *seed) {
    uint64_t pauses = t_random(seed);
    pid_t kid = fork();
    CHECK(kid != -1);
    if (kid != 0)
        return kid;
    pid_t parent = getppid();
    until_in(call);
    for (int i = 0; i < 3; i++) {
        t_spin((double)(pauses & 15) / 1000);
        pauses >>= 4;
        if (signals || i == 2)
            EQ(kill(parent, HELD), 0);
    }
    if (signals) {
        t_spin((double)(pauses & 7) / 1000);
        EQ(kill(parent, OTHER), 0);
    }
    _exit(0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    prctl(PR_SET_PTRACER, PR_SET_PTRACER_ANY);
    t_handle(HELD, caught, SA_RESTART);
    t_handle(OTHER, caught, 0);
    sigset_t held;
    sigemptyset(&held);
    sigaddset(&held, HELD);
    int ends[2], epoll = epoll_create1(EPOLL_CLOEXEC);
    EQ(pipe(ends), 0);
    struct epoll_event event = {.events = EPOLLIN};
    EQ(epoll_ctl(epoll, EPOLL_CTL_ADD, ends[0], &event), 0);
    uint64_t seed = 88172645463325252u;
    while (t_more()) {
        static const long calls[] = {SYS_rt_sigsuspend, SYS_ppoll, SYS_pselect6, SYS_epoll_pwait};
        for (int i = 0; i < 4; i++) {
            count = 0;
            pid_t kid = sender(calls[i], 1, &seed);
            struct pollfd fd = {.fd = ends[0], .events = POLLIN};
            fd_set set;
            FD_ZERO(&set);
            FD_SET(ends[0], &set);
            int result = i == 0   ? sigsuspend(&held)
                         : i == 1 ? ppoll(&fd, 1, NULL, &held)
                         : i == 2 ? pselect(ends[0] + 1, &set, NULL, NULL, NULL, &held)
                                  : epoll_pwait(epoll, &event, 1, -1, &held);
            EQ(result, -1);
            EQ(errno, EINTR);
            EQ(t_wait(kid), 0);
            said[count] = 0;
            if (strcmp(said, "oh") != 0)
                fprintf(stderr, "call %d: %s\n", i, said);
            EQ(strcmp(said, "oh"), 0);
        }
        count = 0;
        pid_t kid = sender(SYS_rt_sigtimedwait, 0, &seed);
        siginfo_t info;
        EQ(sigwaitinfo(&held, &info), HELD);
        EQ(info.si_pid, kid);
        EQ(t_wait(kid), 0);
        EQ(count, 0);
    }
    t_ok(__FILE__);
}
