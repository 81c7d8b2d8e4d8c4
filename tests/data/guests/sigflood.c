// libs: -lpthread
// variants: static musl
// Signals to a process of several threads, each sent as soon as the one before it is in its handler. Nothing is restarted.
#include "t.h"
#include <pthread.h>
#include <semaphore.h>

enum { KINDS = 2 };
static const int kinds[KINDS] = {SIGUSR1, SIGUSR2};

static sem_t handled[KINDS];
static volatile int over;
static volatile long taken[KINDS];
static __thread volatile int inside[KINDS];

static void hit(int sig, siginfo_t *si, void *context) {
    (void)si, (void)context;
    int kind = sig == kinds[1];
    // It blocks itself.
    CHECK(!inside[kind]);
    inside[kind] = 1;
    taken[kind]++;
    CHECK(sem_post(&handled[kind]) == 0);
    inside[kind] = 0;
}

static sigset_t both(void) {
    sigset_t set;
    sigemptyset(&set);
    for (int i = 0; i < KINDS; i++)
        sigaddset(&set, kinds[i]);
    return set;
}

static void *shoot(void *arg) {
    int kind = (int)(long)arg;
    sigset_t set = both();
    CHECK(pthread_sigmask(SIG_BLOCK, &set, NULL) == 0);
    while (!over) {
        CHECK(sem_wait(&handled[kind]) == 0);
        EQ(kill(getpid(), kinds[kind]), 0);
    }
    return NULL;
}

static void *target(void *arg) {
    (void)arg;
    while (!over)
        t_spin(0.001);
    return NULL;
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    pthread_t work, guns[KINDS];
    for (int i = 0; i < KINDS; i++) {
        t_handle(kinds[i], hit, 0);
        EQ(sem_init(&handled[i], 0, 1), 0);
    }
    EQ(pthread_create(&work, NULL, target, NULL), 0);
    sigset_t set = both();
    CHECK(pthread_sigmask(SIG_BLOCK, &set, NULL) == 0);
    for (long i = 0; i < KINDS; i++)
        EQ(pthread_create(&guns[i], NULL, shoot, (void *)i), 0);
    while (t_more() || taken[0] < 20 || taken[1] < 20)
        t_spin(0.01);
    over = 1;
    for (int i = 0; i < KINDS; i++) {
        sem_post(&handled[i]);
        EQ(pthread_join(guns[i], NULL), 0);
    }
    EQ(pthread_join(work, NULL), 0);
    t_ok(__FILE__);
}
