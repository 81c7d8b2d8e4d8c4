/* What every test guest shares. A guest exercises one area, prints only what does not depend on timing or on numbers that
 * the kernel picks, and ends with the line `ok NAME`; anything unexpected is told on standard error and ends with status 1.
 *
 * The first argument says how many rounds a guest runs:
 *   SECONDS  for that time (1 by default), at least three; with T_UNTIL_MIGRATED set, also until it has been migrated
 *   /PATH    until that file exists, at least three
 *   twice    two
 *   route    two, and it migrates itself: it starts on node 2, runs one round on node 3 and one at home, and ends on node 2 */
#ifndef T_H
#define T_H
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition) \
    ((condition) ? (void)0 : t_fail(__FILE__, __LINE__, #condition))
/* Two integers must be equal; both are shown if not. */
#define EQ(left, right) t_equal(__FILE__, __LINE__, #left " == " #right, (long long)(left), (long long)(right))
/* A call must fail with this errno. */
#define FAILS(call, code) (errno = 0, EQ((call), -1), EQ(errno, (code)))

static inline const char *t_base(const char *path) {
    const char *slash = strrchr(path, '/');
    return slash ? slash + 1 : path;
}

/* The location shows whether a rare failure arose at home (node 0) or remotely. Natively, both numbers are -1. */
__attribute__((noreturn)) static inline void t_exit_failed(void) {
    fflush(stdout);
    fprintf(stderr, "on node %d after %d migrations\n", open("/proc/self/whereami", O_CREAT, 0),
            open("/proc/self/nmigs", O_CREAT, 0));
    _exit(1);
}

__attribute__((noreturn)) static inline void t_fail(const char *file, int line, const char *what) {
    fprintf(stderr, "FAIL %s:%d: %s (errno %d %s)\n", t_base(file), line, what, errno, strerror(errno));
    t_exit_failed();
}

static inline void t_equal(const char *file, int line, const char *what, long long left, long long right) {
    if (left == right)
        return;
    fprintf(stderr, "FAIL %s:%d: %s: %lld and %lld (errno %d %s)\n", t_base(file), line, what, left, right, errno,
            strerror(errno));
    t_exit_failed();
}

static double t_limit = 1, t_start;
static const char *t_end;
static int t_rounds, t_min_rounds = 3, t_routed, t_until_migrated;

static inline double t_clock(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static inline double t_now(void) { return t_clock(CLOCK_MONOTONIC); }

/* When something began. The kernel counts a socket's time-out in ticks: those that a busy host held back come all at once, and the
 * time-out is over early by any clock but that of the ticks. */
struct t_begin {
    double now, ticks;
};
static inline struct t_begin t_begins(void) { return (struct t_begin){t_now(), t_clock(CLOCK_MONOTONIC_COARSE)}; }
static inline int t_has_passed(struct t_begin begin, double seconds) {
    return t_now() - begin.now >= seconds || t_clock(CLOCK_MONOTONIC_COARSE) - begin.ticks >= seconds - 0.0001;
}

/* Migrates to a node; 0 is home. */
static inline void t_migrate(int node) {
    int result;
    while ((result = open("/proc/self/migrate", O_WRONLY | O_CREAT, node)) == -1 && errno == EINTR)
        ;
    EQ(result, 0);
}

static inline void t_init(int argc, char **argv) {
    t_until_migrated = getenv("T_UNTIL_MIGRATED") != NULL;
    t_routed = argc > 1 && !strcmp(argv[1], "route");
    if (t_routed || (argc > 1 && !strcmp(argv[1], "twice")))
        t_min_rounds = 2;
    if (t_routed)
        t_migrate(2);
    if (argc > 1 && argv[1][0] == '/')
        t_end = argv[1];
    else if (argc > 1)
        t_limit = atof(argv[1]);
    t_start = t_now();
}

/* Whether to run another round. */
static inline int t_more(void) {
    static const int route[] = {3, 0, 2};
    int round = t_rounds++;
    if (t_routed) {
        t_migrate(route[round]);
        t_routed = round < t_min_rounds;
    }
    if (round < t_min_rounds)
        return 1;
    if (t_end)
        return access(t_end, F_OK) == -1;
    return t_now() - t_start < t_limit || (t_until_migrated && open("/proc/self/nmigs", O_CREAT, 0) == 0);
}

/* Uses this many seconds of wall time, computing. */
static inline void t_spin(double seconds) {
    double end = t_now() + seconds;
    volatile uint64_t word = 1;
    while (t_now() < end)
        for (int i = 0; i < 1000; i++)
            word = word * 6364136223846793005u + 1442695040888963407u;
}

static inline void t_sleep(double seconds) {
    struct timespec left = {(time_t)seconds, (long)((seconds - (double)(time_t)seconds) * 1e9)};
    while (nanosleep(&left, &left) == -1 && errno == EINTR)
        ;
}

/* A cheap, good enough stream of numbers, the same in every run. */
static inline uint64_t t_random(uint64_t *state) {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    return *state;
}

static inline uint64_t t_hash(const void *data, size_t length) {
    const unsigned char *byte = data;
    uint64_t hash = 14695981039346656037u;
    while (length--)
        hash = (hash ^ *byte++) * 1099511628211u;
    return hash;
}

/* Reads or writes all of it. */
static inline int t_read_all(int fd, void *data, size_t length) {
    for (size_t got = 0; got < length;) {
        ssize_t n = read(fd, (char *)data + got, length - got);
        if (n == 0 || (n < 0 && errno != EINTR))
            return 0;
        if (n > 0)
            got += (size_t)n;
    }
    return 1;
}

static inline int t_write_all(int fd, const void *data, size_t length) {
    for (size_t put = 0; put < length;) {
        ssize_t n = write(fd, (const char *)data + put, length - put);
        if (n < 0 && errno != EINTR)
            return 0;
        if (n > 0)
            put += (size_t)n;
    }
    return 1;
}

/* Waits until this child has something to tell (waitpid's options) and gives its raw status. */
static inline int t_told(pid_t pid, int options) {
    int status = -1;
    pid_t got;
    while ((got = waitpid(pid, &status, options)) == -1 && errno == EINTR)
        ;
    EQ(got, pid);
    return status;
}
/* The same, of its end. */
static inline int t_wait(pid_t pid) { return t_told(pid, 0); }

static inline void t_handle(int signal, void (*handler)(int, siginfo_t *, void *), int flags) {
    struct sigaction action;
    memset(&action, 0, sizeof action);
    action.sa_sigaction = handler;
    action.sa_flags = SA_SIGINFO | flags;
    EQ(sigaction(signal, &action, NULL), 0);
}

static inline void t_ok(const char *file) {
    const char *name = t_base(file);
    printf("ok %.*s\n", (int)(strlen(name) - 2), name);
    exit(0);
}
#endif
