// Counts as counter.c does, but is in a call that waits for most of the time; a third argument: with so many threads that do nothing else.
// libs: -pthread
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile sig_atomic_t ticks;

static void tick(int signo) { (void)signo, ticks++; }

static int pipe_ends[2], events;

// 0 if each wait ended as it may.
static int wait_in(int which) {
    struct timespec short_time = {0, 700000};
    char byte;
    switch (which) {
    case 0:
        return nanosleep(&short_time, NULL) != 0 && errno != EINTR;
    case 1:
        return poll(NULL, 0, 1) != 0 && errno != EINTR;
    case 2:
        return epoll_wait(events, &(struct epoll_event){0}, 1, 1) != 0 && errno != EINTR;
    case 3:
        return (errno = clock_nanosleep(CLOCK_MONOTONIC, 0, &short_time, NULL)) & ~EINTR;
    default: // Nobody writes: only a tick ends it.
        return read(pipe_ends[0], &byte, 1) != -1 || errno != EINTR;
    }
}

static void *waits(void *none) {
    for (int step = 0;; step++)
        if (wait_in(step % 4))
            _exit(9);
    return none;
}

int main(int argc, char **argv) {
    if (argc < 3 || pipe(pipe_ends) || (events = epoll_create1(0)) < 0)
        return 2;
    sigset_t alarm;
    sigemptyset(&alarm);
    sigaddset(&alarm, SIGALRM);
    pthread_sigmask(SIG_BLOCK, &alarm, NULL);
    for (int n = argc > 3 ? atoi(argv[3]) : 0; n > 0; n--)
        if (pthread_create(&(pthread_t){0}, NULL, waits, NULL))
            return 3;
    pthread_sigmask(SIG_UNBLOCK, &alarm, NULL);
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = tick}, NULL);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 3000}, {0, 3000}}, NULL);
    int out = open(argv[1], O_WRONLY | O_CREAT | O_APPEND, 0644);
    char line[32];
    for (unsigned step = 1;; step++) {
        if (wait_in(step % 5))
            return fprintf(stderr, "wait %u: %m\n", step % 5), 4;
        int len = snprintf(line, sizeof line, "%u\n", step);
        if (write(out, line, len) != len)
            return 5;
        if (access(argv[2], F_OK) == 0)
            return 7;
    }
}
