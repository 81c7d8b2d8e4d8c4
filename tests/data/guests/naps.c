// libs: -lpthread
// variants: static musl
// Sleeps that timers interrupt, in one thread or several: each ends when it is over or with EINTR, and what is left of it is true.
#include "t.h"
#include <pthread.h>
#include <sys/time.h>

static void tick(int sig, siginfo_t *si, void *context) { (void)sig, (void)si, (void)context; }

static double seconds(const struct timespec *time) { return (double)time->tv_sec + (double)time->tv_nsec / 1e9; }

static void nap(clockid_t clock) {
    struct timespec left = {0, 2500000};
    double want = seconds(&left), begin = t_clock(clock);
    for (;;) {
        struct timespec wanted = left;
        int result = clock_nanosleep(clock, 0, &wanted, &left);
        if (result == 0)
            break;
        EQ(result, EINTR);
        // The kernel counts its timer's slack as well.
        CHECK(seconds(&left) <= seconds(&wanted) + 0.001);
    }
    // The clock of a node may be set while it is slept there.
    CHECK(clock != CLOCK_MONOTONIC || t_clock(clock) - begin >= want);
}

static void nap_until(void) {
    struct timespec until;
    EQ(clock_gettime(CLOCK_MONOTONIC, &until), 0);
    until.tv_nsec += 1500000;
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    int result;
    while ((result = clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL)))
        EQ(result, EINTR);
    CHECK(t_now() >= seconds(&until));
}

static void *naps(void *none) {
    while (t_more()) {
        nap(CLOCK_REALTIME);
        nap(CLOCK_MONOTONIC);
        nap_until();
        struct timespec short_time = {0, 700000};
        CHECK(nanosleep(&short_time, NULL) == 0 || errno == EINTR);
    }
    return none;
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGALRM, tick, 0);
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){{0, 1900}, {0, 1900}}, NULL), 0);
    naps(NULL);
    t_rounds = 0;
    t_start = t_now();
    pthread_t other;
    EQ(pthread_create(&other, NULL, naps, NULL), 0);
    naps(NULL);
    EQ(pthread_join(other, NULL), 0);
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL), 0);
    t_ok(__FILE__);
}
