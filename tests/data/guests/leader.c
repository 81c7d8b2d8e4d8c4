// libs: -lpthread
// variants: static musl
// A process whose first thread has ended while others run on: this one's does so at once, those of its children at some time later.
#include "t.h"
#include <pthread.h>
#include <signal.h>
#include <sys/syscall.h>
#include <time.h>

enum { WORKERS = 4, WORDS = 1 << 16 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static volatile sig_atomic_t caught;
static volatile int over;
static int steps, ended;
static uint64_t words[WORDS];
static pid_t self;

static void on_signal(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)context;
    caught += info->si_pid == getpid();
}

static pid_t number(void) { return (pid_t)syscall(SYS_gettid); }

/* Signals of the process are taken by threads that live, with the data that they were sent with. */
static void signals(void) {
    EQ(getpid(), self);
    CHECK(number() != self);
    int before = caught;
    EQ(kill(self, SIGUSR1), 0);
    for (int i = 0; caught == before; i++) {
        CHECK(i < 100000);
        t_sleep(0.0001);
    }
    EQ(syscall(SYS_tgkill, self, number(), SIGUSR1), 0);
    CHECK(caught > before + 1);
}

static void *worker(void *arg) {
    long me = (long)arg;
    pid_t tid = number();
    uint64_t *mine = words + me * (WORDS / WORKERS);
    for (uint64_t round = 1; !over; round++) {
        for (int i = 0; i < WORDS / WORKERS; i++)
            mine[i] = round * 3 + (uint64_t)i;
        for (int i = 0; i < WORDS / WORKERS; i++)
            EQ(mine[i], round * 3 + (uint64_t)i);
        EQ(number(), tid);
        EQ(getpid(), self);
        pthread_mutex_lock(&lock);
        steps++;
        pthread_cond_broadcast(&changed);
        struct timespec until;
        clock_gettime(CLOCK_REALTIME, &until);
        until.tv_nsec += 1000000;
        until.tv_sec += until.tv_nsec / 1000000000;
        until.tv_nsec %= 1000000000;
        pthread_cond_timedwait(&changed, &lock, &until);
        pthread_mutex_unlock(&lock);
    }
    pthread_mutex_lock(&lock);
    ended++;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return NULL;
}

/* Until all workers have made some steps more. */
static void await_steps(int more) {
    pthread_mutex_lock(&lock);
    for (int least = steps + more; steps < least;)
        pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
}

static void await_end(void) {
    over = 1;
    pthread_mutex_lock(&lock);
    while (ended < WORKERS)
        pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
}

static void start_workers(void) {
    pthread_attr_t detached;
    pthread_attr_init(&detached);
    pthread_attr_setdetachstate(&detached, PTHREAD_CREATE_DETACHED);
    for (long i = 0; i < WORKERS; i++) {
        pthread_t thread;
        EQ(pthread_create(&thread, &detached, worker, (void *)i), 0);
    }
}

/* What another thread does when the first one has ended, or is about to. */
static void *heir(void *how) {
    t_sleep(0.02);
    signals();
    await_steps(20);
    int pipes[2];
    EQ(pipe(pipes), 0);
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        EQ(number(), getpid());
        EQ(write(pipes[1], "x", 1), 1);
        _exit(3);
    }
    char byte;
    EQ(read(pipes[0], &byte, 1), 1);
    EQ(t_wait(child), 3 << 8);
    close(pipes[0]);
    close(pipes[1]);
    switch ((long)how) {
    case 0:
        exit(5);
    case 1:
        /* The last one to end ends the process. */
        await_end();
        return NULL;
    case 2:
        execl("/bin/sh", "sh", "-c", "exit 7", NULL);
        _exit(1);
    default:
        raise(SIGKILL);
    }
    return NULL;
}

static void child(long how) {
    pthread_t thread;
    start_workers();
    EQ(pthread_create(&thread, NULL, heir, (void *)how), 0);
    if (how % 2)
        await_steps(10);
    pthread_exit(NULL);
}

static void *all(void *program) {
    const int statuses[] = {5 << 8, 0, 7 << 8, SIGKILL};
    start_workers();
    while (t_more()) {
        for (long how = 0; how < 4; how++) {
            pid_t pid = fork();
            CHECK(pid >= 0);
            if (pid == 0) {
                /* Begun anew: what other threads had locked would stay so. */
                char digit[] = {(char)('0' + how), 0};
                execl(program, program, "child", digit, NULL);
                _exit(1);
            }
            EQ(t_wait(pid), statuses[how]);
        }
        signals();
        await_steps(20);
    }
    await_end();
    t_ok(__FILE__);
    return NULL;
}

int main(int argc, char **argv) {
    pthread_t thread;
    t_init(argc, argv);
    self = getpid();
    t_handle(SIGUSR1, on_signal, SA_RESTART);
    if (argc > 2)
        child(atol(argv[2]));
    EQ(pthread_create(&thread, NULL, all, argv[0]), 0);
    pthread_exit(NULL);
}
