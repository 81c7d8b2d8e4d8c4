// Reads the monotonic clock and waits for deadlines on it, between signals, until the file "stop" exists.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static double now(clockid_t clock) {
    struct timespec time;
    assert(clock_gettime(clock, &time) == 0);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void on_alarm(int signo) { (void)signo; }

static void wait_for_deadline(void) {
    double end = now(CLOCK_MONOTONIC) + 0.03;
    struct timespec deadline = {end, (end - (time_t)end) * 1e9};
    long word = 0, result;
    do {
        register void *timeout __asm__("r10") = &deadline;
        register long bits __asm__("r9") = FUTEX_BITSET_MATCH_ANY;
        __asm__ volatile("syscall"
                         : "=a"(result), "+r"(timeout)
                         : "a"(SYS_futex), "D"(&word), "S"(FUTEX_WAIT_BITSET_PRIVATE), "d"(0), "r"(bits)
                         : "rcx", "r11", "memory");
        assert(timeout == &deadline);
    } while (result == -EINTR);
    assert(result == -ETIMEDOUT && now(CLOCK_MONOTONIC) > end - 0.001);
}

static void *wait_for_deadlines(void *unused) {
    while (access("stop", F_OK)) wait_for_deadline();
    return unused;
}

int main(void) {
    pthread_t waiter;
    assert(pthread_create(&waiter, NULL, wait_for_deadlines, NULL) == 0);
    dprintf(1, "%d\n", open("/proc/self/whereami", O_CREAT, 0));
    double last = now(CLOCK_MONOTONIC), boot = now(CLOCK_BOOTTIME);
    signal(SIGALRM, on_alarm);
    while (access("stop", F_OK)) {
        ualarm(2000, 0);
        for (int i = 0; i < 100; i++) {
            double time = now(CLOCK_MONOTONIC);
            // The nodes' own clocks differ by a day.
            assert(time >= last && time < last + 3600);
            last = time;
        }
        assert(now(CLOCK_BOOTTIME) >= boot && now(CLOCK_BOOTTIME) < boot + 3600);
    }
    pthread_join(waiter, NULL);
    signal(SIGALRM, SIG_IGN);
    int migrations = open("/proc/self/nmigs", O_CREAT, 0);
    wait_for_deadline();
    assert(open("/proc/self/nmigs", O_CREAT, 0) == migrations);
}
