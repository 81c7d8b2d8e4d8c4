// A handler is much slower than its timer. The expirations must arrive as overruns.
#include "../guests/t.h"

enum { EXPIRATIONS = 200 };
static timer_t timer;
static volatile int calls, expirations;

static void tick(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)context;
    if (expirations >= EXPIRATIONS)
        return;
    calls++;
    expirations += 1 + info->si_overrun;
    t_spin(0.02);
    if (expirations >= EXPIRATIONS) {
        EQ(timer_getoverrun(timer), info->si_overrun);
        EQ(timer_delete(timer), 0);
    }
}

int main(void) {
    t_handle(SIGRTMIN, tick, SA_RESTART);
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGRTMIN};
    EQ(timer_create(CLOCK_MONOTONIC, &event, &timer), 0);
    EQ(timer_settime(timer, 0, &(struct itimerspec){{0, 1000000}, {0, 1000000}}, NULL), 0);
    while (expirations < EXPIRATIONS)
        ;
    CHECK(calls < EXPIRATIONS / 4);
    FAILS(timer_getoverrun(timer), EINVAL);
    printf("node %d\n", open("/proc/self/whereami", O_RDONLY));
}
