// variants: static
// Memory with contents that the program has closed since, to writing or altogether, is the same after each move, and so is code that was changed.
#include "t.h"
#include <sys/mman.h>
#include <sys/wait.h>

enum { PAGES = 40, PAGE = 4096 };

static const char constant[2 * PAGE] __attribute__((aligned(PAGE))) = {1};

static unsigned char *area(int prot, int seed) {
    unsigned char *at = mmap(NULL, PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(at != MAP_FAILED);
    for (int i = 0; i < PAGES * PAGE; i++)
        at[i] = (unsigned char)(i / 7 + seed);
    EQ(mprotect(at, PAGES * PAGE, prot), 0);
    return at;
}

static void same(unsigned char *at, int seed) {
    for (int i = 0; i < PAGES * PAGE; i++)
        if (at[i] != (unsigned char)(i / 7 + seed))
            EQ(i, -1);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    unsigned char *readable = area(PROT_READ, 1), *closed = area(PROT_NONE, 2);
    // A private page of the program's file that was written and closed again.
    char *file = (char *)constant + PAGE;
    EQ(mprotect(file, PAGE, PROT_READ | PROT_WRITE), 0);
    *(volatile char *)(file + 5) = 55;
    EQ(mprotect(file, PAGE, PROT_READ), 0);
    int seed = 3;
    while (t_more()) {
        // Written anew each time, so that it is the last contents that travel.
        EQ(mprotect(readable, PAGES * PAGE, PROT_READ | PROT_WRITE), 0);
        for (int i = 0; i < PAGES * PAGE; i++)
            readable[i] = (unsigned char)(i / 7 + seed);
        EQ(mprotect(readable, PAGES * PAGE, PROT_READ), 0);
        for (volatile int n = 0; n < 3000000; n++)
            ;
        pid_t child = fork();
        if (child == 0) {
            same(readable, seed);
            EQ(mprotect(closed, PAGES * PAGE, PROT_READ), 0);
            same(closed, 2);
            _exit(0);
        }
        int status;
        EQ(waitpid(child, &status, 0), child);
        EQ(status, 0);
        same(readable, seed);
        EQ(*(volatile char *)(file + 5), 55);
        seed++;
    }
    EQ(mprotect(closed, PAGES * PAGE, PROT_READ), 0);
    same(closed, 2);
    t_ok(__FILE__);
}
