/* Cases of stale or unreleased copies that turns.c does not reach. Needs "ulimit -n 128". */
#include "../guests/t.h"
#include <sys/file.h>
#include <sys/prctl.h>

enum { PAGE = 4096, MANY = 150 };

static int node(void) { return open("/proc/self/whereami", O_CREAT, 0); }

static void store(const char *path, int flags, char byte) {
    int fd = open(path, O_WRONLY | O_CREAT | flags, 0600);
    CHECK(write(fd, &byte, 1) == 1 && !close(fd));
}

static char *map_fd(int fd, int prot, int flags) {
    char *at = mmap(NULL, PAGE, prot, flags, fd, 0);
    CHECK(at != MAP_FAILED);
    return at;
}

static char *map(const char *path, int mode, int flags) {
    int fd = open(path, mode);
    char *at = map_fd(fd, PROT_READ, flags);
    close(fd);
    return at;
}

/* Runs the statements in a child at home, when NOW is reached. */
#define LATER(...) \
    int go[2]; \
    CHECK(!pipe(go)); \
    pid_t child = fork(); \
    if (!child) { \
        close(go[1]); \
        CHECK(read(go[0], go, 1) == 1); \
        __VA_ARGS__; \
        _exit(0); \
    }
#define NOW CHECK(write(go[1], "", 1) == 1 && t_wait(child) == 0)

static void memfd_is_opened_through_proc(void) {
    char path[64];
    sprintf(path, "/proc/%d/fd/20", getpid());
    LATER(EQ(*map(path, O_RDONLY, MAP_SHARED), 2); store(path, 0, 3));
    CHECK(dup2(memfd_create("data", 0), 20) == 20 && !ftruncate(20, PAGE));
    char *at = map_fd(20, PROT_READ | PROT_WRITE, MAP_SHARED);
    t_migrate(2);
    *at = 2;
    NOW;
    CHECK(*at == 3 && node() == 2);
}

static void private_memfd_is_written(void) {
    t_migrate(2);
    int fd = memfd_create("data", 0);
    EQ(write(fd, "a", 1), 1);
    char *at = map_fd(fd, PROT_READ, MAP_PRIVATE);
    CHECK(pwrite(fd, "b", 1, 0) == 1 && *at == 'b');
}

static void mapping_becomes_writable(void) {
    char *writer = map("data", O_RDWR, MAP_SHARED);
    LATER(mprotect(writer, PAGE, PROT_WRITE); *writer = 2);
    munmap(writer, PAGE);
    t_migrate(2);
    char *at = map("data", O_RDONLY, MAP_SHARED);
    NOW;
    CHECK(*at == 2 && node() == 2);
}

/* On tmpfs, this store leaves the change time alone. */
static void file_changes_between_mappings(void) {
    LATER(volatile char *at = map_fd(open("data", O_RDWR), PROT_READ | PROT_WRITE, MAP_SHARED); *at = *at + 1);
    t_migrate(2);
    munmap(map("data", O_RDONLY, MAP_SHARED), PAGE);
    NOW;
    CHECK(*map("data", O_RDONLY, MAP_SHARED) == 2 && node() == 2);
}

static void deleted_file_migrates(void) {
    char *at = map("data", O_RDONLY, MAP_PRIVATE);
    unlink("data");
    t_migrate(2);
    EQ(*at, 1);
}

static void more_files_than_fds(void) {
    char name[16], *at[MANY];
    for (int i = 0; i < MANY; i++)
        sprintf(name, "%d", i), store(name, 0, 1);
    t_migrate(2);
    for (int i = 0; i < MANY; i++)
        sprintf(name, "%d", i), at[i] = map(name, O_RDONLY, MAP_SHARED);
    store(name, 0, 2);
    CHECK(*at[MANY - 1] == 2 && node() == 2);
    store("0", 0, 3);
    EQ(*at[0], 3);
}

static void chosen_address_is_unmapped(void) {
    t_migrate(2);
    int fd = open("data", O_RDONLY);
    void *at = (void *)(1L << 40);
    CHECK(!flock(fd, LOCK_SH) && mmap(at, PAGE, PROT_READ, MAP_PRIVATE, fd, 0) == at);
    CHECK(!close(fd) && !munmap(at, PAGE));
    CHECK(!flock(open("data", O_RDWR), LOCK_EX | LOCK_NB) && node() == 2);
}

/* The warden must know where it is in order to recall it. */
static void orphan_is_recalled(void) {
    int status;
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    if (fork()) {
        while (wait(&status) > 0)
            EQ(status, 0);
        return;
    }
    t_migrate(2);
    pid_t parent = getpid();
    if (fork())
        return;
    while (getppid() == parent)
        sched_yield();
    EQ(node(), 2);
    char *at = map("data", O_RDONLY, MAP_SHARED);
    store("data", 0, 2);
    EQ(*at, 2);
}

static void exits_with_a_lease(void) {
    t_migrate(2);
    CHECK(*map("data", O_RDONLY, MAP_PRIVATE) == 1 && node() == 2);
}

static void executes_with_a_lease(void) {
    exits_with_a_lease();
    CHECK(!execl("/proc/self/exe", "copies", "write", NULL));
}

static void writes_without_blocking(void) {
    t_migrate(2);
    char *at = map("data", O_RDONLY, MAP_PRIVATE);
    store("data", O_NONBLOCK, 2);
    EQ(*at, 2);
}

static void vfork_child_writes(void) {
    t_migrate(2);
    volatile char *at = map("data", O_RDONLY, MAP_PRIVATE);
    pid_t child = vfork();
    if (!child)
        store("data", O_NONBLOCK, 2), _exit(0);
    CHECK(t_wait(child) == 0 && *at == 2);
}

int main(int argc, char **argv) {
    void (*cases[])(void) = {
        exits_with_a_lease, executes_with_a_lease, memfd_is_opened_through_proc, private_memfd_is_written,
        mapping_becomes_writable, file_changes_between_mappings, deleted_file_migrates, more_files_than_fds,
        chosen_address_is_unmapped, orphan_is_recalled, writes_without_blocking, vfork_child_writes,
    };
    store("data", O_NONBLOCK, 1);
    for (int i = 0; argc == 1 && i < sizeof cases / sizeof *cases; i++) {
        pid_t child = fork();
        if (!child)
            cases[i](), _exit(0);
        EQ(t_wait(child), 0);
        store("data", O_NONBLOCK, 1);
    }
}
