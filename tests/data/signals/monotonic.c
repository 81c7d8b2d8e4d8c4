// Reads the monotonic clock between signals until the file "stop" exists, and then waits for a deadline.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

static double now(clockid_t clock) {
    struct timespec time;
    assert(clock_gettime(clock, &time) == 0);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void on_alarm(int signo) { (void)signo; }

int main(void) {
    dprintf(1, "%d\n", open("/proc/self/whereami", O_CREAT, 0));
    double last = now(CLOCK_MONOTONIC), boot = now(CLOCK_BOOTTIME);
    signal(SIGALRM, on_alarm);
    ualarm(20000, 20000);
    while (access("stop", F_OK)) {
        for (int i = 0; i < 100; i++) {
            double time = now(CLOCK_MONOTONIC);
            // The nodes' own clocks differ by a day.
            assert(time >= last && time < last + 3600);
            last = time;
        }
        assert(now(CLOCK_BOOTTIME) >= boot && now(CLOCK_BOOTTIME) < boot + 3600);
    }
    signal(SIGALRM, SIG_IGN);
    sem_t never;
    sem_init(&never, 0, 0);
    struct timespec deadline = {(time_t)(now(CLOCK_MONOTONIC) + 1.2), 0};
    assert(sem_clockwait(&never, CLOCK_MONOTONIC, &deadline) == -1 && errno == ETIMEDOUT);
    assert(now(CLOCK_MONOTONIC) >= deadline.tv_sec);
}
