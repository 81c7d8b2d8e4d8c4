// variants: static
// Transfers that are to be whole: a blocking write, or a receive that waits for all, gives all that was asked for, unless a handler ran.
#include "t.h"
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/uio.h>

#define WHOLE 200000
#define PIECE 32768

enum how { WRITE, WRITEV, SENDMSG, HOWS };

static char data[WHOLE];
static volatile int handled;

static void tick(int sig) {
    (void)sig;
    handled++;
}

/* A few at a time. */
static pid_t reader(int fd, size_t whole) {
    pid_t kid = fork();
    if (kid != 0)
        return kid;
    static char got[WHOLE];
    for (size_t at = 0; at < whole;) {
        ssize_t part = read(fd, got + at, whole - at < PIECE ? whole - at : PIECE);
        CHECK(part > 0);
        at += (size_t)part;
        usleep(1500);
    }
    EQ(memcmp(got, data, whole), 0);
    _exit(0);
}

static ssize_t transfer(enum how how, int fd, char *from, size_t len) {
    size_t third = len / 3;
    struct iovec parts[3] = {{from, third}, {from + third, third}, {from + 2 * third, len - 2 * third}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 3};
    switch (how) {
    case WRITE:
        return write(fd, from, len);
    case WRITEV:
        return writev(fd, parts, 3);
    default:
        return sendmsg(fd, &message, 0);
    }
}

static void out(enum how how, int restart, unsigned microseconds) {
    int ends[2];
    EQ(how == SENDMSG ? socketpair(AF_UNIX, SOCK_STREAM, 0, ends) : pipe(ends), 0);
    if (how == SENDMSG) {
        int small = 20000;
        EQ(setsockopt(ends[1], SOL_SOCKET, SO_SNDBUF, &small, sizeof small), 0);
    }
    pid_t kid = reader(ends[0], WHOLE);
    t_handle(SIGALRM, (void (*)(int, siginfo_t *, void *))(void *)tick, restart ? SA_RESTART : 0);
    /* One signal for each call, so that calls get on however slow all is. */
    struct itimerval time = {{0, 0}, {0, microseconds}}, none = {0};
    handled = 0;
    for (size_t at = 0; at < WHOLE;) {
        int before = handled;
        EQ(setitimer(ITIMER_REAL, &time, NULL), 0);
        ssize_t made = transfer(how, ends[1], data + at, WHOLE - at);
        if (made == -1 && errno == EINTR && !restart && handled > before)
            continue;
        CHECK(made > 0);
        at += (size_t)made;
        if (at < WHOLE)
            CHECK(handled > before);
    }
    EQ(setitimer(ITIMER_REAL, &none, NULL), 0);
    EQ(t_wait(kid), 0);
    close(ends[0]), close(ends[1]);
}

static void in(int message) {
    static char got[WHOLE];
    int ends[2];
    EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    pid_t kid = fork();
    if (kid == 0) {
        for (size_t at = 0; at < WHOLE; at += PIECE / 2) {
            size_t len = WHOLE - at < PIECE / 2 ? WHOLE - at : PIECE / 2;
            CHECK(t_write_all(ends[1], data + at, len));
            usleep(500);
        }
        _exit(0);
    }
    memset(got, 0, sizeof got);
    struct iovec parts[2] = {{got, WHOLE / 2}, {got + WHOLE / 2, WHOLE / 2}};
    struct msghdr header = {.msg_iov = parts, .msg_iovlen = 2};
    EQ(message ? recvmsg(ends[0], &header, MSG_WAITALL) : recv(ends[0], got, WHOLE, MSG_WAITALL), WHOLE);
    EQ(memcmp(got, data, WHOLE), 0);
    EQ(t_wait(kid), 0);
    close(ends[0]), close(ends[1]);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    for (size_t i = 0; i < WHOLE; i++)
        data[i] = (char)(i * 7 + (i >> 8));
    while (t_more()) {
        for (enum how how = WRITE; how < HOWS; how++)
            out(how, 0, 0);
        in(0), in(1);
        for (enum how how = WRITE; how < HOWS; how++)
            for (int restart = 0; restart < 2; restart++)
                out(how, restart, 11000);
    }
    t_ok(__FILE__);
}
