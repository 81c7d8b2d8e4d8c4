/* A pool of workers, four at a time, whose parent changes its memory in every way between one and the next. Each says what it has found there, and then
 * spoils it. On stderr it says where it has been. */
#define _GNU_SOURCE
#include <assert.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096, AREAS = 6, HEAP = 0, OF_FILE = 1, WIPED = 2, LARGE = 3 };
static struct { char *at; size_t pages; int closed; } areas[AREAS];
static char other_stack[1 << 16];
static volatile int caught;

static size_t chance(size_t below) {
    static uint64_t state = 1;
    state = state * 6364136223846793005u + 1442695040888963407u;
    return (state >> 33) % below;
}

static void *mapped(size_t pages, int fd) {
    void *at = mmap(0, pages * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0);
    assert(at != MAP_FAILED);
    return at;
}

static void set_closed(int n, int closed) {
    assert(!mprotect(areas[n].at, areas[n].pages * PAGE, closed ? PROT_READ : PROT_READ | PROT_WRITE));
    areas[n].closed = closed;
}

static void change(void) {
    int n = chance(AREAS);
    size_t pages = areas[n].pages, other = 1 + chance(40);
    char *page = areas[n].at + chance(pages) * PAGE;
    if (areas[n].closed) set_closed(n, 0);
    switch (chance(6)) {
    case 0: assert(!madvise(page, PAGE, MADV_DONTNEED)); break;
    case 1: memset(page, 0, PAGE); break;
    case 2:
        if (n == HEAP) assert(!brk(areas[n].at + other * PAGE));
        else if (n > LARGE) assert((areas[n].at = mremap(areas[n].at, pages * PAGE, other * PAGE, MREMAP_MAYMOVE)) != MAP_FAILED);
        else break;
        areas[n].pages = other;
        break;
    default: page[chance(PAGE)] = 1 + chance(255);
    }
    if (n > LARGE && !chance(4)) set_closed(n, 1);
}

static uint64_t sum(void) {
    uint64_t all = 0;
    for (int n = 0; n < AREAS; n++)
        for (size_t at = 0; at < areas[n].pages * PAGE / 8; at++) all = all * 31 + ((uint64_t *)areas[n].at)[at];
    return all;
}

static void handler(int signo) {
    char here;
    caught = &here > other_stack && &here < other_stack + sizeof other_stack ? signo : -1;
}

static void *nothing(void *given) { return given; }

static void work(int round) {
    int signo = round % 2 ? SIGUSR1 : SIGUSR2, status;
    struct sigaction action = {.sa_handler = handler, .sa_flags = SA_ONSTACK}, was;
    assert(!sigaction(signo, &action, 0));
    areas[WIPED].at[0] = 1;
    if (round % 16 == 15) assert(!mlock(areas[WIPED].at, PAGE));
    uint64_t first = sum();
    while (clock() < CLOCKS_PER_SEC / 12) assert(sum() == first);
    long where = syscall(SYS_open, "/proc/self/whereami", 0);
    assert(!raise(signo) && caught == signo);
    assert(!sigaction(SIGUSR1 + SIGUSR2 - signo, 0, &was) && was.sa_handler == SIG_DFL);
    if (!fork()) _exit(areas[WIPED].at[0]);
    assert(wait(&status) > 0 && status == 0);
    pthread_t thread;
    if (round % 16 == 7) assert(!pthread_create(&thread, 0, nothing, 0));
    assert(sbrk(0) == areas[HEAP].at + areas[HEAP].pages * PAGE && sbrk(PAGE) != (void *)-1);
    for (int n = 0; n < AREAS; n++) {
        size_t len = areas[n].pages * PAGE;
        set_closed(n, 0);
        memset(areas[n].at, round, len);
        assert(n <= LARGE || mremap(areas[n].at, len, 2 * len, MREMAP_MAYMOVE) != MAP_FAILED);
    }
    char line[64];
    assert(write(1, line, sprintf(line, "%d %lx\n", round, first)) > 0);
    assert(write(2, line, sprintf(line, "at %ld\n", where)) > 0);
    _exit(0);
}

int main(int count, char **words) {
    int rounds = atoi(words[count - 1]), status;
    assert(!sigaltstack(&(stack_t){.ss_sp = other_stack, .ss_size = sizeof other_stack}, 0));
    /* The C library has what it needs of the heap before that is ours. */
    void *volatile first = malloc(1000);
    assert(first);
    assert(sbrk(-(uintptr_t)sbrk(0) % PAGE) != (void *)-1);
    for (int n = 0; n < AREAS; n++) {
        areas[n].pages = n == LARGE ? 400 : 8;
        areas[n].at = n == HEAP ? sbrk(8 * PAGE) : mapped(areas[n].pages, n == OF_FILE ? open("/lib64/ld-linux-x86-64.so.2", O_RDONLY) : -1);
    }
    assert(!madvise(areas[WIPED].at, 8 * PAGE, MADV_WIPEONFORK));
    memset(areas[LARGE].at, 7, areas[LARGE].pages * PAGE);
    for (int round = 0; round < rounds; round++) {
        for (int more = chance(12); more > 0; more--) change();
        if (round == rounds / 2) assert(dlopen("libm.so.6", RTLD_NOW));
        if (round >= 4) assert(wait(&status) > 0 && status == 0);
        if (!fork()) work(round);
    }
    while (wait(&status) > 0) assert(status == 0);
}
