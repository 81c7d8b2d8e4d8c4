/* A forked child changes its mappings away from home, in the places of those that it has inherited. At home it can still move each as one. */
#define _GNU_SOURCE
#include <assert.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, LARGE = 20 << 20 };

static char *filled(char *at, size_t len, int with) {
    assert(mmap(at, len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == at);
    return memset(at, with, len);
}

static void go(long node) { assert(syscall(SYS_open, "/proc/self/migrate", 65, node) == 0); }

static void moves(char *at, size_t len, int first, int last) {
    char *now = mremap(at, len, 4 * len, MREMAP_MAYMOVE);
    assert(now != MAP_FAILED && now[0] == first && now[len - 1] == last);
}

int main(void) {
    char *grown = (char *)0x100000000000, *over = grown + 8 * LARGE, *across = over + LARGE;
    filled(grown, LARGE, 1);
    filled(over + 4 * PAGE, 4 * PAGE, 2);
    filled(across, 4 * PAGE, 3);
    int status;
    if (fork()) return wait(&status) < 0 || status != 0;
    filled(across + 4 * PAGE, 4 * PAGE, 4);
    go(2);
    assert(mremap(grown, LARGE, 2 * LARGE, 0) == grown);
    grown[2 * LARGE - 1] = 5;
    filled(over, 12 * PAGE, 6);
    assert(!mprotect(over, 12 * PAGE, PROT_READ));
    filled(across, 8 * PAGE, 7);
    go(1);
    moves(grown, 2 * LARGE, 1, 5);
    moves(over, 12 * PAGE, 6, 6);
    moves(across, 8 * PAGE, 7, 7);
}
