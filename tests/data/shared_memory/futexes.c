/* Futexes and mutexes in shared memory. */
#include "shm.h"

static struct {
    volatile int word, other, signals;
    pthread_mutex_t mutex;
} *shared;

static long wait_on(volatile int *word) { return futex(word, FUTEX_WAIT, *word, NULL, NULL, 0); }
static long wake(volatile int *word) { return futex(word, FUTEX_WAKE, 1, NULL, NULL, 0); }

static void timed(void) {
    migrate(2);
    shared->word = 1;
    FAILS(futex(&shared->word, FUTEX_WAIT, 0, NULL, NULL, 0), EAGAIN);
    struct timespec timeout = {0, 20000000};
    double start = t_now();
    FAILS(futex(&shared->word, FUTEX_WAIT, 1, &timeout, NULL, 0), ETIMEDOUT);
    CHECK(t_now() >= start + 0.019);
    for (int realtime = 0; realtime < 2; realtime++) {
        clockid_t clock = realtime ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        double end = t_clock(clock) + 0.02;
        timeout = (struct timespec){end, (end - (time_t)end) * 1e9};
        int operation = FUTEX_WAIT_BITSET | (realtime ? FUTEX_CLOCK_REALTIME : 0);
        FAILS(futex(&shared->word, operation, 1, &timeout, NULL, -1), ETIMEDOUT);
        CHECK(t_clock(clock) >= end - 0.001);
    }
    CHECK(stayed());
}

static void on_signal(int signal, siginfo_t *info, void *context) { shared->signals++; }

static void interrupted(void) {
    t_handle(SIGUSR1, on_signal, 0);
    t_handle(SIGUSR2, on_signal, SA_RESTART);
    pid_t child = spawn();
    if (!child) {
        for (int i = 0; i < 2; i++) {
            await_waiter(&shared->word);
            kill(getppid(), i ? SIGUSR2 : SIGUSR1);
            while (shared->signals == i)
                t_sleep(0.002);
        }
        await_waiter(&shared->word);
        exit(wake(&shared->word) != 1);
    }
    migrate(2);
    FAILS(wait_on(&shared->word), EINTR);
    EQ(wait_on(&shared->word), 0);
    EQ(shared->signals, 2);
    CHECK(stayed());
    EQ(t_wait(child), 0);
}

static void migrated(void) {
    pid_t child = spawn();
    if (!child) {
        for (const char **target = (const char *[]){"2", "home", "2", "3", NULL}; *target; target++) {
            char command[64];
            sprintf(command, "mosmigrate --wait %d %s", getppid(), *target);
            await_waiter(&shared->word);
            if (routed && system(command))
                break;
        }
        await_waiter(&shared->word);
        shared->other = 1;
        exit(wake(&shared->word) != 1);
    }
    EQ(futex(&shared->word, FUTEX_WAIT, 0, &(struct timespec){1000}, NULL, 0), 0);
    EQ(shared->other, 1);
    CHECK(!routed || node() == 3);
    EQ(t_wait(child), 0);
}

static void two_words(void) {
    pid_t child = spawn();
    migrate(child ? 2 : 3);
    if (!child) {
        EQ(wait_on(&shared->word), 0);
        EQ(shared->word, 5);
    } else {
        await_waiter(&shared->word);
        EQ(futex(&shared->word, FUTEX_CMP_REQUEUE, 0, (void *)1, &shared->other, 0), 1);
        EQ(futex(&shared->other, FUTEX_WAKE_OP, 1, NULL, &shared->word, FUTEX_OP(FUTEX_OP_SET, 5, FUTEX_OP_CMP_EQ, 1)), 1);
        EQ(t_wait(child), 0);
    }
    CHECK(stayed());
}

static void *wake_private(void *unused) {
    long woken;
    while (!(woken = futex(&shared->word, FUTEX_WAKE_PRIVATE, 1, NULL, NULL, 0)))
        t_sleep(0.002);
    EQ(woken, 1);
    return NULL;
}

static void private_flag(void) {
    pthread_t thread;
    migrate(2);
    EQ(pthread_create(&thread, NULL, wake_private, NULL), 0);
    EQ(futex(&shared->word, FUTEX_WAIT_PRIVATE, shared->word, NULL, NULL, 0), 0);
    EQ(pthread_join(thread, NULL), 0);
    CHECK(stayed());
}

/* futex_waitv() and futex_wake(), which may run on either node. */
static void futex2(void) {
    enum { WAITV = 449, WAKE = 454, SIZE_U32 = 2 };
    int available = syscall(WAKE, &shared->word, 1L, 1, SIZE_U32) == 0;
    pid_t child = spawn();
    migrate(child ? 2 : 3);
    uint64_t waiter[] = {shared->word, (uintptr_t)&shared->word, SIZE_U32};
    if (!available)
        puts("This kernel has no futex_wake().");
    else if (child)
        EQ(syscall(WAITV, waiter, 1, 0, NULL, 0), 0);
    else {
        await_waiter(&shared->word);
        EQ(syscall(WAKE, &shared->word, 1L, 1, SIZE_U32), 1);
    }
    if (child)
        EQ(t_wait(child), 0);
}

/* Starts a child that locks the mutex on node 2. It unlocks only a priority-inheritance mutex, once that has a waiter. */
static pid_t start_holder(int robustness, int protocol) {
    int locked[2];
    EQ(pipe(locked), 0);
    init_mutex(&shared->mutex, robustness, protocol);
    pid_t child = spawn();
    if (!child) {
        migrate(2);
        shared->other = 1;
        EQ(pthread_mutex_lock(&shared->mutex), 0);
        notify(locked);
        if (protocol == PTHREAD_PRIO_NONE)
            pause();
        while (!(*(volatile int *)&shared->mutex & FUTEX_WAITERS))
            t_sleep(0.002);
        shared->other = 2;
        EQ(pthread_mutex_unlock(&shared->mutex), 0);
        CHECK(went_home());
        exit(0);
    }
    close(locked[1]);
    await(locked);
    return child;
}

static void kill_holder(pid_t holder) {
    kill(holder, SIGKILL);
    EQ(t_wait(holder), SIGKILL);
    migrate(3);
    EQ(shared->other, 1);
}

static void killed_holder(void) {
    kill_holder(start_holder(PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE));
    EQ(pthread_mutex_trylock(&shared->mutex), EBUSY);
    CHECK(stayed());
}

static void robust(void) {
    kill_holder(start_holder(PTHREAD_MUTEX_ROBUST, PTHREAD_PRIO_NONE));
    EQ(pthread_mutex_trylock(&shared->mutex), EOWNERDEAD);
    CHECK(went_home());
    EQ(pthread_mutex_consistent(&shared->mutex), 0);
    EQ(pthread_mutex_unlock(&shared->mutex), 0);
}

/* The holder of a robust mutex may be refused migration, but its death must be noticed in any case. */
static void robust_held_at_migration(void) {
    init_mutex(&shared->mutex, PTHREAD_MUTEX_ROBUST, PTHREAD_PRIO_NONE);
    pid_t child = spawn();
    if (!child) {
        EQ(pthread_mutex_lock(&shared->mutex), 0);
        shared->other = 1;
        open("/proc/self/migrate", O_WRONLY | O_CREAT, 2);
        exit(wait_on(&shared->word));
    }
    await_waiter(&shared->word);
    kill_holder(child);
    EQ(pthread_mutex_trylock(&shared->mutex), EOWNERDEAD);
}

static void priority_inheritance(void) {
    pid_t holder = start_holder(PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_INHERIT);
    migrate(3);
    EQ(pthread_mutex_lock(&shared->mutex), 0);
    EQ(shared->other, 2);
    CHECK(went_home());
    EQ(pthread_mutex_unlock(&shared->mutex), 0);
    EQ(t_wait(holder), 0);
}

int main(int argc, char **argv) {
    shared = map_file(PAGE);
    CASE(timed);
    CASE(interrupted);
    CASE(migrated);
    CASE(two_words);
    CASE(private_flag);
    CASE(futex2);
    CASE(killed_holder);
    CASE(robust);
    CASE(robust_held_at_migration);
    CASE(priority_inheritance);
    NO_SUCH_CASE;
}
