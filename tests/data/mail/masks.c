// A process answers another one's messages, and waits for them with a signal mask. Now and then a signal comes with one.
//
// masks ppoll|pselect|epoll MESSAGES
//
// It prints which part of the bytes its process at home has read.
#include "../guests/t.h"
#include <poll.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>

enum { LEN = 4096, APART = 1000 };
static const char *how;
static int fd, list;
static sigset_t none;
static volatile sig_atomic_t handled, woken;

static int is_blocked(int signo) {
    sigset_t now;
    sigprocmask(SIG_BLOCK, NULL, &now);
    return sigismember(&now, signo);
}

// Whether their signal is otherwise blocked or not, handlers run under the mask of the wait.
static void handle(int signo) { handled = is_blocked(SIGUSR2) ? -1 : signo; }
static void wake(int signo) { woken |= is_blocked(SIGUSR2) ? 0 : signo; }

// Below zero seconds: for ever.
static int waits(int seconds) {
    struct timespec time = {seconds, 0}, *most = seconds < 0 ? NULL : &time;
    fd_set set;
    FD_ZERO(&set);
    FD_SET(fd, &set);
    if (!strcmp(how, "ppoll")) return ppoll(&(struct pollfd){fd, POLLIN}, 1, most, &none);
    if (!strcmp(how, "pselect")) return pselect(fd + 1, &set, NULL, NULL, most, &none);
    // With no time at all, this one looks for no signal.
    return epoll_pwait(list, &(struct epoll_event){0}, 1, seconds < 0 ? -1 : 1, &none);
}

static void asks(long messages) {
    char message[LEN] = {0}, answer;
    for (long at = 1; at <= messages; at++) {
        message[0] = at % APART ? 0 : SIGUSR1;
        if (message[0]) EQ(kill(getppid(), SIGUSR1), 0);
        EQ(write(fd, message, LEN), LEN);
        EQ(read(fd, &answer, 1), 1);
    }
}

// By a signal that is never blocked, and so may also come outside of the wait.
static void is_woken(void) {
    woken = 0;
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){{0, 5000}, {0, 5000}}, NULL), 0);
    FAILS(waits(-1), EINTR);
    CHECK(woken && is_blocked(SIGUSR1));
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL), 0);
}

static void answers(long messages) {
    char message[LEN];
    for (long at = 1; at <= messages; at++) {
        while (waits(-1) < 0) CHECK(errno == EINTR && handled == SIGUSR1);
        for (long got = 0, part; got < LEN; got += part) CHECK((part = read(fd, message + got, LEN - got)) > 0);
        if (message[0] && !handled) FAILS(waits(0), EINTR);
        EQ(handled, message[0]);
        handled = 0;
        if (at % APART == APART / 2) is_woken();
        if (at == messages) FAILS(syscall(SYS_ppoll, &(struct pollfd){fd, POLLOUT}, 1, NULL, &none, 4), EINVAL);
        EQ(write(fd, "", 1), 1);
    }
}

int main(int count, char **words) {
    int ends[2], status;
    long messages = atol(words[2]), at_home;
    sigset_t blocked = {0};
    CHECK(count == 3 && !socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    how = words[1];
    sigaddset(&blocked, SIGUSR1), sigaddset(&blocked, SIGUSR2);
    sigprocmask(SIG_BLOCK, &blocked, NULL);
    signal(SIGUSR1, handle), signal(SIGALRM, wake);
    pid_t child = fork();
    fd = ends[!child], close(ends[!!child]);
    if (!child) return asks(messages), 0;
    if (!strcmp(how, "epoll")) EQ(epoll_ctl(list = epoll_create1(0), EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN}), 0);
    answers(messages);
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    FILE *file = fopen("/proc/self/io", "r");
    CHECK(file && fscanf(file, "rchar: %ld", &at_home) == 1);
    printf("%ld\n", 100 * at_home / (messages * LEN));
}
