/* Writes 100 MiB to a private file by the instruction with which a host makes calls in its guest, and computes from then on. */
#include "../guests/t.h"
#include <sys/syscall.h>

/* `syscall; int3` at the first of `sys::stub::layout::PLACES`. */
#define GADGET 0x550000000000UL

static char block[100 << 20];

static void trapped(int signo) {
    (void)signo;
    for (;;)
        t_spin(1);
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    int fd = open(argv[1], O_RDWR | O_CREAT, 0600);
    /* By now it is here. */
    for (int i = 0; i < 10; i++)
        EQ(write(fd, block, 1), 1);
    signal(SIGTRAP, trapped);
    __asm__ volatile("jmp *%0" : : "b"(GADGET), "a"(SYS_write), "D"(fd), "S"(block), "d"(sizeof block) : "memory");
}
