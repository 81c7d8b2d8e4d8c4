// libs: -lpthread
// A program that allows no memory to become executable: it moves all the same, and that holds wherever it is.
#include "t.h"
#include <pthread.h>
#include <sys/prctl.h>
#include <sys/time.h>

#define PAGE 4096L
#define SET_MDWE 65
#define GET_MDWE 66

static const unsigned char seven[] = {0xb8, 7, 0, 0, 0, 0xc3};

static void *count(void *word) {
    t_spin(0.002);
    ++*(int *)word;
    return NULL;
}

static volatile int signals;

/* One that came while the process was stopped is still here when it is stopped again. */
static void on_alarm(int signal, siginfo_t *info, void *context) {
    (void)signal, (void)info, (void)context;
    signals++;
    t_spin(0.003);
}

static void refuses(void) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS;
    FAILS((long)mmap(NULL, PAGE, PROT_READ | PROT_WRITE | PROT_EXEC, flags, -1, 0), EACCES);
    char *at = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, flags, -1, 0);
    CHECK(at != MAP_FAILED);
    memcpy(at, seven, sizeof seven);
    t_spin(0.003);
    FAILS(mprotect(at, PAGE, PROT_READ | PROT_EXEC), EACCES);
    EQ(munmap(at, PAGE), 0);
}

static void threads(void) {
    pthread_t thread[3];
    int words[3] = {0};
    for (int i = 0; i < 3; i++)
        EQ(pthread_create(&thread[i], NULL, count, &words[i]), 0);
    for (int i = 0; i < 3; i++)
        EQ(pthread_join(thread[i], NULL), 0);
    EQ(words[0] + words[1] + words[2], 3);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    /* Code that was made before stays. */
    char *made = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(made != MAP_FAILED);
    memcpy(made, seven, sizeof seven);
    EQ(mprotect(made, PAGE, PROT_READ | PROT_EXEC), 0);
    t_handle(SIGALRM, on_alarm, SA_RESTART);
    int knows = prctl(SET_MDWE, 1, 0, 0, 0) == 0;
    while (t_more()) {
        /* One a round: a fork begins anew with each signal. */
        struct itimerval soon = {{0, 0}, {0, 5000}};
        EQ(setitimer(ITIMER_REAL, &soon, NULL), 0);
        if (knows) {
            refuses();
            EQ(prctl(GET_MDWE, 0, 0, 0, 0), 1);
        }
        threads();
        EQ(((int (*)(void))(uintptr_t)made)(), 7);
        pid_t child = fork();
        if (child == 0)
            _exit(knows ? prctl(GET_MDWE, 0, 0, 0, 0) : 1);
        EQ(t_wait(child) >> 8, 1);
        t_spin(0.003);
    }
    CHECK(signals > 0);
    t_ok(__FILE__);
}
