// libs: -lpthread
// CPU time of threads, used anywhere: no thread's clock goes back, and together they show what the process's does.
#include "t.h"
#include <pthread.h>
#include <sys/resource.h>

static pthread_t first, second;
static volatile int over;

static double usage(void) {
    struct rusage used;
    EQ(getrusage(RUSAGE_THREAD, &used), 0);
    return (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) +
           (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6;
}

static double clock_of(pthread_t thread) {
    clockid_t clock;
    EQ(pthread_getcpuclockid(thread, &clock), 0);
    return t_clock(clock);
}

static void *worker(void *unused) {
    double last = 0;
    while (!over) {
        t_spin(0.005);
        double now = t_clock(CLOCK_THREAD_CPUTIME_ID);
        CHECK(now >= last);
        last = now;
        t_sleep(0.005);
    }
    return unused;
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    first = pthread_self();
    EQ(pthread_create(&second, NULL, worker, NULL), 0);
    double last = 0;
    while (t_more()) {
        t_spin(0.05);
        double begin = t_clock(CLOCK_PROCESS_CPUTIME_ID);
        double all = clock_of(first) + clock_of(second);
        double end = t_clock(CLOCK_PROCESS_CPUTIME_ID);
        CHECK(all >= begin - 0.05 && all <= end + 0.05);
        double same = clock_of(first), now = t_clock(CLOCK_THREAD_CPUTIME_ID);
        CHECK(now >= same && now <= same + 0.05);
        CHECK(now >= last && usage() >= now - 0.05 && usage() <= t_clock(CLOCK_THREAD_CPUTIME_ID) + 0.05);
        last = now;
    }
    over = 1;
    EQ(pthread_join(second, NULL), 0);
    t_ok(__FILE__);
}
