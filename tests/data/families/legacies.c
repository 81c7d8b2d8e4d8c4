/* Children that end too soon for their warden to hear of them. Whatever their parent does next, all that they have used is counted, once. */
#include "../guests/t.h"
#include <pthread.h>
#include <sys/resource.h>

enum { ENDS, EXECUTES, EXECUTES_AT_HOME, GOES_HOME, MAKES_THREAD, ASKS, WAITS_AT_HOME, WAITS_BY_ID, WAYS };
#define KIDS 9

static int told[2];

static double seconds(const struct rusage *usage) {
    return (double)(usage->ru_utime.tv_sec + usage->ru_stime.tv_sec) + (double)(usage->ru_utime.tv_usec + usage->ru_stime.tv_usec) / 1e6;
}

static void tells(void) {
    double used = t_clock(CLOCK_PROCESS_CPUTIME_ID);
    CHECK(t_write_all(told[1], &used, sizeof used));
}

static pid_t child(void) {
    pid_t kid = fork();
    if (kid == 0) {
        for (double end = t_clock(CLOCK_PROCESS_CPUTIME_ID) + 0.006; t_clock(CLOCK_PROCESS_CPUTIME_ID) < end;)
            t_spin(0.0005);
        tells();
        _exit(0);
    }
    return kid;
}

static void *nothing(void *given) { return given; }
static void go_home(void) { EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, 0), 0); }

static void parent(int way) {
    siginfo_t info;
    struct rusage usage;
    pthread_t thread;
    for (int kid = 1; kid < KIDS; kid++)
        EQ(t_wait(child()), 0);
    // The last one is over before its parent waits for it.
    int ends[2];
    EQ(pipe(ends), 0);
    pid_t last = child();
    EQ(close(ends[1]), 0);
    CHECK(!t_read_all(ends[0], &info, 1));
    if (way == WAITS_AT_HOME)
        go_home();
    EQ(way == WAITS_BY_ID ? waitid(P_PID, (id_t)last, &info, WEXITED) : t_wait(last), 0);
    if (way == GOES_HOME)
        go_home();
    if (way == MAKES_THREAD)
        CHECK(!pthread_create(&thread, NULL, nothing, NULL) && !pthread_join(thread, NULL));
    if (way == ASKS)
        CHECK(!getrusage(RUSAGE_CHILDREN, &usage) && seconds(&usage) >= KIDS * 0.006);
    tells();
    if (way == EXECUTES)
        execl("/bin/true", "true", NULL);
    // It has rights of its own.
    if (way == EXECUTES_AT_HOME)
        EQ(execl("./set-user", "true", NULL), 0);
    _exit(0);
}

int main(void) {
    EQ(pipe(told), 0);
    for (int way = 0; way < WAYS; way++) {
        // Others may take a process's time when it ends, but not each time.
        double least = 100;
        for (int turn = 0; turn < 3 || (least > 1.7 && turn < 30); turn++) {
            if (fork() == 0)
                parent(way);
            struct rusage usage;
            int status;
            double sum = 0, one;
            CHECK(wait4(-1, &status, 0, &usage) > 0 && status == 0);
            for (int kid = 0; kid <= KIDS; kid++, sum += one)
                CHECK(t_read_all(told[0], &one, sizeof one));
            if (seconds(&usage) < sum - 0.0005)
                fprintf(stderr, "way %d: %f s of %f\n", way, seconds(&usage), sum), exit(1);
            least = seconds(&usage) / sum < least ? seconds(&usage) / sum : least;
        }
        CHECK(least <= 1.7);
    }
    t_ok(__FILE__);
}
