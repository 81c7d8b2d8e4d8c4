/* A stack that may grow to more than before does so, whatever is mapped meanwhile. */
#include "t.h"
#include <sys/mman.h>
#include <sys/resource.h>

#define FRAME 4096
#define MORE (48 << 20)

/* Uses so much of the stack; the sum of what it has put there. */
static long descend(long left) {
    volatile char frame[FRAME];
    frame[0] = (char)left, frame[FRAME - 1] = 1;
    if (left <= 0)
        return frame[FRAME - 1];
    long below = descend(left - FRAME);
    EQ(frame[0], (char)left);
    return below + frame[FRAME - 1];
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    struct rlimit before, now, old;
    EQ(getrlimit(RLIMIT_STACK, &before), 0);
    for (int round = 0; t_more(); round++) {
        struct rlimit more = {(rlim_t)(MORE + (8 << 20)) + (rlim_t)(round % 3 << 20), before.rlim_max};
        if (round % 2)
            EQ(setrlimit(RLIMIT_STACK, &more), 0);
        else
            EQ(prlimit(0, RLIMIT_STACK, &more, &old), 0);
        void *other = mmap(NULL, 1 << 20, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        CHECK(other != MAP_FAILED);
        EQ(getrlimit(RLIMIT_STACK, &now), 0);
        EQ(now.rlim_cur, more.rlim_cur);
        EQ(descend(MORE / (round % 4 + 1)), MORE / (round % 4 + 1) / FRAME + 1);
        EQ(munmap(other, 1 << 20), 0);
        t_spin(0.02);
    }
    t_ok(__FILE__);
}
