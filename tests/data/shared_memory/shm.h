/* Common code of the shared memory tests. Each program takes the name of a case, creates files in the current directory,
 * and exits with status 0 if the case passes. Outside mosrun, or with SHAKEN set, it neither migrates itself nor checks
 * where it runs. */
#include "../guests/t.h"
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/syscall.h>

enum { HOME = 0, PAGE = 4096, RW = PROT_READ | PROT_WRITE };

static int routed, expected_node, expected_migrations;

static inline int query(const char *path) {
    int value;
    while ((value = open(path, O_CREAT, 0)) == -1 && errno == EINTR)
        ;
    return value;
}
static inline int node(void) { return query("/proc/self/whereami"); }
static inline int migrations(void) { return query("/proc/self/nmigs"); }

__attribute__((constructor)) static void detect_mosrun(void) { routed = node() >= 0 && !getenv("SHAKEN"); }

static inline void migrate(int target) {
    if (!routed)
        return;
    if (node() != target)
        t_migrate(target);
    expected_node = target;
    expected_migrations = migrations();
}

/* Both refer to the time since the last migrate(). The count reveals a return home that was followed by a departure. */
static inline int stayed(void) { return !routed || (node() == expected_node && migrations() == expected_migrations); }
static inline int went_home(void) { return !routed || node() == HOME || migrations() >= expected_migrations + 2; }

static inline int sized(int fd, size_t size) {
    CHECK(fd >= 0);
    EQ(ftruncate(fd, size), 0);
    return fd;
}

static inline int new_file(const char *path, size_t size) {
    unlink(path);
    return sized(open(path, O_RDWR | O_CREAT | O_EXCL, 0600), size);
}

/* The memory is anonymous if fd is -1. */
static inline void *map(int fd, size_t size, int protection) {
    void *memory = mmap(NULL, size, protection, MAP_SHARED | (fd == -1 ? MAP_ANONYMOUS : 0), fd, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

static int shared_fd;

/* Creates and maps the file "shared". */
static inline void *map_file(size_t size) { return map(shared_fd = new_file("shared", size), size, RW); }

/* Reads a byte of that file without using the mapping. */
static inline int file_byte(off_t offset) {
    unsigned char byte;
    EQ(pread(shared_fd, &byte, 1, offset), 1);
    return byte;
}

static inline pid_t spawn(void) {
    pid_t pid = fork();
    CHECK(pid >= 0);
    return pid;
}

static inline void notify(int pipe[2]) { CHECK(t_write_all(pipe[1], "", 1)); }
static inline void await(int pipe[2]) { CHECK(t_read_all(pipe[0], &(char){0}, 1)); }

static inline void await_file(const char *path) {
    while (access(path, F_OK))
        t_sleep(0.005);
}

static inline long futex(volatile int *word, int operation, int value, const void *timeout, volatile int *other, int third) {
    return syscall(SYS_futex, word, operation, value, timeout, other, third);
}

/* Requeuing a futex to itself counts its waiters without waking them. */
static inline void await_waiter(volatile int *word) {
    while (futex(word, FUTEX_REQUEUE, 0, (void *)1, word, 0) != 1)
        t_sleep(0.002);
}

static inline void init_mutex(pthread_mutex_t *mutex, int robustness, int protocol) {
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&attributes, robustness);
    pthread_mutexattr_setprotocol(&attributes, protocol);
    EQ(pthread_mutex_init(mutex, &attributes), 0);
}

/* In main(): runs the function and returns if the first argument names it. */
#define CASE(name) \
    if (argc > 1 && !strcmp(argv[1], #name)) \
    return name(), 0
#define NO_SUCH_CASE t_fail(__FILE__, __LINE__, "no such case")
