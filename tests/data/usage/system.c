/* Remote system time is reported as system time, and no CPU time ever decreases. Starts at home. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define CHECK(ok) ((ok) ? (void)0 : (printf("%s: line %d: %s\n", step, __LINE__, #ok), exit(1)))

/* Microseconds: the system time that burn() adds, a clock tick, and what rounding can lose. */
enum { BURN = 100000, TICK = 10000, ROUNDING = 2 * TICK };
static const char *step = "start";

static long micros(struct timeval time) { return time.tv_sec * 1000000 + time.tv_usec; }

static long system_time(int who) {
    static struct rusage last[3];
    static pid_t owner[3];
    struct rusage now, *before = &last[who + 1];
    CHECK(getrusage(who, &now) == 0);
    if (owner[who + 1] == getpid()) {
        CHECK(micros(now.ru_utime) >= micros(before->ru_utime));
        CHECK(micros(now.ru_stime) >= micros(before->ru_stime));
    }
    owner[who + 1] = getpid();
    *before = now;
    return micros(now.ru_stime);
}

static void move(int node) {
    CHECK(open("/proc/self/migrate", O_WRONLY | O_CREAT, node) == 0);
    CHECK(open("/proc/self/whereami", 0) == node);
}

/* Uses system time on a remote node, where these syscalls do not involve the deputy. */
static void burn(void) {
    CHECK(open("/proc/self/whereami", 0) > 0);
    long goal = system_time(RUSAGE_SELF) + BURN, limit = clock() + 50 * BURN;
    size_t size = 16 << 20;
    while (system_time(RUSAGE_SELF) < goal) {
        munmap(mmap(0, size, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0), size);
        CHECK(clock() < limit);
    }
}

static void check_all(void) {
    long own = system_time(RUSAGE_SELF), children = system_time(RUSAGE_CHILDREN), stime, cstime;
    struct tms ticks;
    CHECK(system_time(RUSAGE_THREAD) >= BURN / 2);
    times(&ticks);
    CHECK(ticks.tms_stime * TICK >= own - ROUNDING && ticks.tms_cstime * TICK >= children - ROUNDING);
    if (open("/proc/self/whereami", 0) == 0) return;
    FILE *stat = fopen("/proc/self/stat", "r");
    CHECK(fscanf(stat, "%*[^)]) %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %ld %*s %ld", &stime, &cstime) == 2);
    fclose(stat);
    CHECK(stime * TICK >= own - ROUNDING && cstime * TICK >= children - ROUNDING);
}

enum ending { EXITS, EXECUTES, KILLED };

static void check_child(enum ending ending) {
    long before = system_time(RUSAGE_CHILDREN);
    struct rusage used;
    int status;
    pid_t child = fork();
    if (child == 0) {
        move(3);
        burn();
        if (ending == EXECUTES) execlp("true", "true", NULL);
        if (ending == KILLED) kill(getpid(), SIGKILL);
        _exit(0);
    }
    CHECK(wait4(child, &status, 0, &used) == child && status == (ending == KILLED ? SIGKILL : 0));
    CHECK(micros(used.ru_stime) >= BURN - ROUNDING);
    CHECK(system_time(RUSAGE_CHILDREN) - before >= BURN - ROUNDING);
}

int main(void) {
    step = "first node", move(2), burn(), check_all();
    step = "second node", move(3), check_all(), burn(), check_all();
    step = "remote parent", check_child(EXITS), check_all();
    step = "home", move(0), check_all();
    step = "child executes", check_child(EXECUTES);
    step = "child is killed", check_child(KILLED);
    step = "remote again", move(2), check_all();
}
