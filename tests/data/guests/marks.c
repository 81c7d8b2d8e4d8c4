// What the kernel keeps of memory besides its protection holds wherever the process is, and at home again: guards, keys, seals, and what
// a child gets.
#include "t.h"
#include <setjmp.h>
#include <sys/syscall.h>

#define PAGE 4096L
#define SYS_MSEAL 462
#define GUARD_INSTALL 102
#define GUARD_REMOVE 103
#define DROPPABLE 8

static sigjmp_buf back;
static volatile int code;

static void faulted(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)context;
    code = info->si_code;
    siglongjmp(back, 1);
}

/* Whether a write of this byte is a fault; its kind is in `code`. */
static int faults(volatile char *at) {
    code = 0;
    if (sigsetjmp(back, 1))
        return 1;
    *at = 7;
    return 0;
}

static char *area(long pages, int flags) {
    char *at = mmap(NULL, pages * PAGE, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0);
    if (flags == MAP_PRIVATE)
        CHECK(at != MAP_FAILED);
    return at;
}

/* Guards that were there before a move, that are made and taken away elsewhere, over what has contents and what has none. */
static void guards(void) {
    static char *at;
    static int which;
    if (!at) {
        at = area(64, MAP_PRIVATE);
        memset(at, 5, 32 * PAGE);
        if (madvise(at, 8 * PAGE, GUARD_INSTALL) != 0) {
            EQ(errno, EINVAL);
            munmap(at, 64 * PAGE);
            at = MAP_FAILED;
        }
    }
    if (at == MAP_FAILED)
        return;
    char *from = at + which * 8 * PAGE, *to = at + (which + 1) % 8 * 8 * PAGE;
    CHECK(faults(from) && faults(from + 8 * PAGE - 1));
    EQ(madvise(to, 8 * PAGE, GUARD_INSTALL), 0);
    CHECK(faults(to + PAGE) && faults(from + PAGE));
    EQ(madvise(from, 8 * PAGE, GUARD_REMOVE), 0);
    EQ(from[3 * PAGE], 0);
    CHECK(!faults(from + 3 * PAGE));
    t_spin(0.004);
    EQ(from[3 * PAGE], 7);
    CHECK(faults(to + 3 * PAGE));
    which = (which + 1) % 8;
}

static void keys(void) {
    static char *at;
    static int key;
    if (!at) {
        int first = pkey_alloc(0, 0);
        key = pkey_alloc(0, 0);
        if (key < 0) {
            at = MAP_FAILED;
            return;
        }
        at = area(4, MAP_PRIVATE);
        EQ(pkey_mprotect(at + PAGE, 2 * PAGE, PROT_READ | PROT_WRITE, key), 0);
        EQ(pkey_free(first), 0);
    }
    if (at == MAP_FAILED)
        return;
    pkey_set(key, PKEY_DISABLE_WRITE);
    CHECK(faults(at + PAGE) && code == SEGV_PKUERR);
    CHECK(!faults(at + 3 * PAGE));
    t_spin(0.004);
    CHECK(faults(at + 2 * PAGE) && code == SEGV_PKUERR);
    pkey_set(key, 0);
    CHECK(!faults(at + PAGE));
}

/* Keys that are given out and taken back wherever the process is. */
static void more_keys(void) {
    int key = pkey_alloc(0, PKEY_DISABLE_ACCESS);
    if (key < 0)
        return;
    char *at = area(1, MAP_PRIVATE);
    EQ(pkey_mprotect(at, PAGE, PROT_READ | PROT_WRITE, key), 0);
    CHECK(faults(at) && code == SEGV_PKUERR);
    t_spin(0.003);
    CHECK(faults(at) && code == SEGV_PKUERR);
    EQ(pkey_set(key, 0), 0);
    CHECK(!faults(at));
    EQ(munmap(at, PAGE), 0);
    EQ(pkey_free(key), 0);
    FAILS(pkey_free(key), EINVAL);
    FAILS(pkey_alloc(7, 0), EINVAL);
    t_spin(0.002);
    int again = pkey_alloc(0, 0);
    EQ(again, key);
    EQ(pkey_free(again), 0);
}

static void seals(void) {
    char *at = area(4, MAP_PRIVATE);
    *at = 3;
    long sealed = syscall(SYS_MSEAL, at, 2 * PAGE, 0);
    if (sealed != 0) {
        EQ(errno, ENOSYS);
        return;
    }
    t_spin(0.004);
    FAILS(munmap(at, PAGE), EPERM);
    FAILS(mprotect(at + PAGE, PAGE, PROT_NONE), EPERM);
    EQ(*at, 3);
    EQ(munmap(at + 2 * PAGE, 2 * PAGE), 0);
}

/* What a child has of its parent's memory: 1 all, 2 nothing mapped, 3 zeros. */
static int inherits(const char *at) {
    pid_t child = fork();
    CHECK(child >= 0);
    if (!child) {
        unsigned char there;
        if (mincore((void *)((long)at & -PAGE), PAGE, &there) != 0)
            _exit(2);
        _exit(*at ? 1 : 3);
    }
    return t_wait(child) >> 8;
}

static void children(void) {
    char *at = area(4, MAP_PRIVATE), *may_go = area(1, DROPPABLE);
    memset(at, 9, 4 * PAGE);
    EQ(madvise(at, PAGE, MADV_DONTFORK), 0);
    EQ(madvise(at + PAGE, PAGE, MADV_WIPEONFORK), 0);
    EQ(madvise(at + 2 * PAGE, 2 * PAGE, MADV_DONTDUMP), 0);
    if (may_go != MAP_FAILED)
        *may_go = 9;
    t_spin(0.004);
    EQ(inherits(at), 2);
    EQ(inherits(at + PAGE), 3);
    EQ(inherits(at + 2 * PAGE), 1);
    if (may_go != MAP_FAILED)
        EQ(inherits(may_go), 3);
    t_spin(0.004);
    EQ(madvise(at, PAGE, MADV_DOFORK), 0);
    EQ(madvise(at + PAGE, PAGE, MADV_KEEPONFORK), 0);
    EQ(madvise(at + 2 * PAGE, 2 * PAGE, MADV_DODUMP), 0);
    t_spin(0.004);
    EQ(inherits(at), 1);
    EQ(inherits(at + PAGE), 1);
    /* Others have taken its place: they are not marked. */
    EQ(madvise(at, 4 * PAGE, MADV_DONTFORK), 0);
    CHECK(mmap(at, 4 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == at);
    *at = 9;
    t_spin(0.002);
    EQ(inherits(at), 1);
    EQ(munmap(at, 4 * PAGE), 0);
    if (may_go != MAP_FAILED)
        EQ(munmap(may_go, PAGE), 0);
}

int main(int argc, char **argv) {
    struct sigaction action = {.sa_sigaction = faulted, .sa_flags = SA_SIGINFO};
    t_init(argc, argv);
    sigaction(SIGSEGV, &action, NULL);
    while (t_more()) {
        guards();
        keys();
        more_keys();
        seals();
        children();
    }
    t_ok(__FILE__);
}
