// libs: -lpthread
// variants: static musl
// The ways in which a program can ask for its own CPU time agree, wherever it is and has been, and a child begins with none.
#include "t.h"
#include <pthread.h>
#include <sys/resource.h>
#include <sys/syscall.h>

/* What home uses meanwhile is told with some delay. */
#define SOON 0.03

static double called(clockid_t clock) {
    struct timespec now;
    EQ(syscall(SYS_clock_gettime, clock, &now), 0);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static double usage(int who) {
    struct rusage used;
    EQ(getrusage(who, &used), 0);
    return (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) +
           (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6;
}

/* Each is asked between two looks at the clock. */
static void agree(clockid_t clock, int who) {
    double (*const ask[])(clockid_t) = {t_clock, called};
    for (int way = 0; way < 3; way++) {
        double before = t_clock(clock), now = way < 2 ? ask[way](clock) : usage(who), after = t_clock(clock);
        if (now < before - SOON || now > after + SOON)
            fprintf(stderr, "clock %d, way %d: %f, %f, %f\n", (int)clock, way, before, now, after);
        CHECK(after >= before && now >= before - SOON && now <= after + SOON);
    }
}

static void *worker(void *unused) {
    t_spin(0.01);
    agree(CLOCK_THREAD_CPUTIME_ID, RUSAGE_THREAD);
    return unused;
}

static void child(void) {
    double mine = t_clock(CLOCK_PROCESS_CPUTIME_ID);
    pid_t kid = fork();
    if (kid == 0) {
        /* Its parent has used more by far. */
        CHECK(t_clock(CLOCK_PROCESS_CPUTIME_ID) < mine / 2 && t_clock(CLOCK_THREAD_CPUTIME_ID) < mine / 2);
        agree(CLOCK_PROCESS_CPUTIME_ID, RUSAGE_SELF);
        _exit(0);
    }
    EQ(t_wait(kid), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    while (t_clock(CLOCK_PROCESS_CPUTIME_ID) < 0.2)
        t_spin(0.01);
    double last = 0;
    while (t_more()) {
        for (int round = 0; round < 20; round++) {
            t_spin(0.002);
            agree(CLOCK_PROCESS_CPUTIME_ID, RUSAGE_SELF);
            agree(CLOCK_THREAD_CPUTIME_ID, RUSAGE_THREAD);
            double now = (double)clock() / CLOCKS_PER_SEC;
            CHECK(now >= last);
            last = now;
        }
        pthread_t other;
        EQ(pthread_create(&other, NULL, worker, NULL), 0);
        EQ(pthread_join(other, NULL), 0);
        child();
    }
    t_ok(__FILE__);
}
