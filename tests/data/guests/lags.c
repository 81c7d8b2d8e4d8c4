// Calls that are answered before home has made them: descriptors, positions, signal actions and masks, users. Nobody can tell.
// libs: -pthread
#include "t.h"
#include <pthread.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#define FIRST 3
#define NUMBERS 7

static void limit(rlim_t files) {
    struct rlimit now;
    EQ(getrlimit(RLIMIT_NOFILE, &now), 0);
    now.rlim_cur = files;
    EQ(setrlimit(RLIMIT_NOFILE, &now), 0);
}

/* One call by chance; what it has given. */
static long by_chance(uint64_t *state) {
    int fd = FIRST + (int)(t_random(state) % NUMBERS), other = FIRST + (int)(t_random(state) % NUMBERS), ends[2];
    long some = (long)(t_random(state) % 300);
    unsigned char byte;
    struct stat facts;
    switch (t_random(state) % 16) {
    case 0: return open("file", O_RDONLY | (some & 1 ? O_CLOEXEC : 0));
    case 1: return pipe2(ends, O_NONBLOCK | (some & 1 ? O_CLOEXEC : 0)) ? -1 : ends[0] * 64 + ends[1];
    case 2: case 3: return close(fd);
    case 4: case 5: return dup2(fd, other);
    case 6: return fcntl(fd, some & 1 ? F_DUPFD : F_DUPFD_CLOEXEC, other);
    case 7: case 8: return fcntl(fd, F_GETFD);
    case 9: return fcntl(fd, F_SETFD, (int)some);
    case 10: return some % 3 ? ioctl(fd, some & 1 ? FIOCLEX : FIONCLEX) : syscall(SYS_close_range, fd, other, 4);
    case 11: case 12: return lseek(fd, some - 9, some % 5 ? SEEK_SET : SEEK_CUR);
    case 13: return read(fd, &byte, 1) == 1 ? 1000 + byte : -errno;
    case 14: return fstat(fd, &facts) ? -1 : (long)(facts.st_mode & S_IFMT);
    default:
        if (some < 30)
            limit((rlim_t)(some < 10 ? other : FIRST + NUMBERS));
        return 0;
    }
}

/* What so many have given, in one number. */
static uint64_t descriptors(uint64_t seed) {
    int told[2];
    EQ(pipe(told), 0);
    pid_t kid = fork();
    if (kid == 0) {
        uint64_t all[2] = {0};
        EQ(dup2(told[1], 1), 1);
        EQ(syscall(SYS_close_range, FIRST, ~0u, 0), 0);
        limit(FIRST + NUMBERS);
        for (int step = 0; step < 600; step++) {
            errno = 0;
            long result = by_chance(&seed);
            all[1] = (uint64_t)(result < 0 ? -errno : result);
            all[0] = t_hash(all, sizeof all);
        }
        _exit(!t_write_all(1, all, sizeof all[0]));
    }
    uint64_t all;
    EQ(t_wait(kid), 0);
    CHECK(t_read_all(told[0], &all, sizeof all));
    close(told[0]), close(told[1]);
    return all;
}

static volatile sig_atomic_t caught;
static void counts(int signal, siginfo_t *info, void *context) { (void)signal, (void)info, (void)context, caught++; }

static void block(int how, int signal) {
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, signal);
    EQ(sigprocmask(how, &one, NULL), 0);
}

/* Who learns by a call what the program has done finds all of it done. */
static void told_by_a_call(void) {
    int go[2];
    char byte;
    EQ(pipe(go), 0);
    pid_t parent = getpid(), kid = fork();
    if (kid == 0)
        _exit(!t_read_all(go[0], &byte, 1) || kill(parent, SIGTERM) || kill(parent, SIGHUP) || kill(parent, SIGUSR2));
    caught = 0;
    block(SIG_BLOCK, SIGTERM);
    t_handle(SIGHUP, counts, 0);
    signal(SIGUSR2, SIG_IGN);
    CHECK(t_write_all(go[1], "x", 1));
    EQ(t_wait(kid), 0);
    EQ(caught, 1);
    t_handle(SIGTERM, counts, 0);
    block(SIG_UNBLOCK, SIGTERM);
    EQ(caught, 2);
    // What waits is thrown away, however short the time in which it is ignored.
    block(SIG_BLOCK, SIGTERM);
    EQ(kill(parent, SIGTERM), 0);
    signal(SIGTERM, SIG_IGN);
    t_handle(SIGTERM, counts, 0);
    block(SIG_UNBLOCK, SIGTERM);
    EQ(caught, 2);
    signal(SIGTERM, SIG_DFL), signal(SIGHUP, SIG_DFL), signal(SIGUSR2, SIG_DFL);
    close(go[0]), close(go[1]);
}

/* Nor need it make another one. */
static void without_another_call(void) {
    int ends[2];
    char byte;
    EQ(pipe(ends), 0);
    pid_t parent = getpid(), kid = fork();
    if (kid == 0)
        _exit(close(ends[1]) || t_read_all(ends[0], &byte, 1) || kill(parent, SIGUSR2) || kill(parent, SIGUSR1));
    caught = 0;
    t_handle(SIGUSR1, counts, 0);
    block(SIG_BLOCK, SIGUSR2);
    EQ(close(ends[1]), 0);
    while (!caught)
        ;
    EQ(t_wait(kid), 0);
    signal(SIGUSR2, SIG_IGN);
    block(SIG_UNBLOCK, SIGUSR2);
    signal(SIGUSR1, SIG_DFL), signal(SIGUSR2, SIG_DFL);
    close(ends[0]);
}

static void *keeps_open(void *fd) { return (void *)(long)fcntl(*(int *)fd, F_SETFD, 0); }

static void changed_by_a_thread(void) {
    int ends[2];
    pthread_t thread;
    EQ(pipe2(ends, O_CLOEXEC), 0);
    CHECK(!pthread_create(&thread, NULL, keeps_open, ends) && !pthread_join(thread, NULL));
    EQ(fcntl(ends[0], F_GETFD), 0);
    close(ends[0]), close(ends[1]);
}

static void other_group(void) {
    gid_t before = getegid();
    if (setegid(before + 1) == 0) {
        EQ(getegid(), before + 1);
        EQ(setegid(before), 0);
    }
    EQ(getegid(), before);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    unsigned char bytes[256];
    for (int at = 0; at < 256; at++)
        bytes[at] = (unsigned char)at;
    int file = open("file", O_WRONLY | O_CREAT | O_TRUNC, 0600);
    CHECK(t_write_all(file, bytes, sizeof bytes) && close(file) == 0);
    uint64_t given[3];
    for (int round = 0; t_more(); round++) {
        uint64_t all = descriptors(88172645463325252u + (uint64_t)(round % 3));
        if (round < 3)
            printf("%016llx\n", (unsigned long long)(given[round] = all));
        fflush(stdout);
        CHECK(all == given[round % 3]);
        told_by_a_call();
        without_another_call();
    }
    changed_by_a_thread();
    other_group();
    t_ok(__FILE__);
}
