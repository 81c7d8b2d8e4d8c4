/* Checks that syscalls and requests take effect exactly once while signals arrive.
 *
 *   once ROUNDS NODE...   that many rounds on each node (0 is home), or anywhere without nodes
 *   once checkpoint       requests three checkpoints, and prints their numbers */
#include "../guests/t.h"
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <sys/time.h>

static volatile sig_atomic_t handled;
static int rounds;

static void on_alarm(int signal, siginfo_t *info, void *context) { handled = 1; }

/* The timer does not repeat, so that a slow machine makes progress. */
static void alarm_in(long microseconds) {
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, microseconds}}, NULL), 0);
}

static long request(const char *path, int flags, long value) {
    return TEMP_FAILURE_RETRY(syscall(SYS_open, path, flags, value));
}

static void check_mask(void) {
    sigset_t mask;
    EQ(sigprocmask(SIG_BLOCK, NULL, &mask), 0);
    CHECK(sigismember(&mask, SIGUSR1) && !sigismember(&mask, SIGALRM));
}

static void *count_writes(void *unused) {
    int counter = eventfd(0, EFD_NONBLOCK);
    eventfd_t total;
    for (int round = 0; round < rounds; round++) {
        alarm_in(1 + round * 37 % 300);
        EQ(eventfd_write(counter, 1), 0);
    }
    EQ(eventfd_read(counter, &total), 0);
    EQ(total, rounds);
    EQ(close(counter), 0);
    return NULL;
}

static void check_requests(void) {
    int lowest = dup(1);
    EQ(close(lowest), 0);
    EQ(request("/proc/self/decayrate", O_WRONLY | O_CREAT, 0), 0);
    for (int round = 0; round < rounds; round++) {
        t_handle(SIGALRM, on_alarm, round % 2 ? SA_RESTART : 0);
        alarm_in(1 + round * 37 % 300);
        EQ(request("/proc/self/decayrate", O_RDWR | O_CREAT, round + 1), round);
        if (round % 8 == 0) {
            alarm_in(1 + round * 37 % 2000);
            EQ(request("/proc/self/cantmove", O_RDONLY, 0), lowest);
            EQ(close(lowest), 0);
        }
    }
}

static void run_rounds(void) {
    pthread_t other;
    check_requests();
    EQ(pthread_create(&other, NULL, count_writes, NULL), 0);
    count_writes(NULL);
    EQ(pthread_join(other, NULL), 0);
    check_mask();
}

/* A locked page that was discarded remotely must be empty at home too. */
static void migrate(int node) {
    static char page[4096] __attribute__((aligned(4096)));
    page[0] = 1;
    if (node == 0)
        EQ(munlock(page, sizeof page) | madvise(page, sizeof page, MADV_DONTNEED), 0);
    else
        EQ(mlock(page, sizeof page), 0);
    alarm_in(2000);
    EQ(request("/proc/self/migrate", O_WRONLY | O_CREAT, node), 0);
    EQ(request("/proc/self/whereami", O_RDONLY, 0), node);
    EQ(*(volatile char *)page, node != 0);
}

int main(int argc, char **argv) {
    sighold(SIGUSR1);
    t_handle(SIGALRM, on_alarm, 0);
    rounds = atoi(argv[1]);
    for (int taken = 0; !strcmp(argv[1], "checkpoint") && taken < 3; taken++) {
        alarm_in(1000 << taken);
        dprintf(1, "%ld ", request("/proc/self/checkpoint", O_RDWR | O_CREAT, 1));
        check_mask();
    }
    if (rounds && argc == 2)
        run_rounds();
    for (int at = 2; at < argc; at++) {
        migrate(atoi(argv[at]));
        run_rounds();
    }
    CHECK(handled || !rounds);
    t_ok(__FILE__);
}
