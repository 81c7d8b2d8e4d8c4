// Copies to shared memory with a vector loop, which carries a register from one iteration to the next.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { SIZE = 1 << 20 };

int main(void) {
    int fd = open("shared", O_RDWR | O_CREAT, 0600);
    unsigned *source = malloc(SIZE + 16);
    char *target = ftruncate(fd, SIZE) ? 0 : mmap(0, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    for (unsigned index = 0; index < SIZE / 4; index++) source[index] = index;
    open("/proc/self/migrate", O_WRONLY | O_CREAT, 2);

    char *to = target, *from = (char *)source;
    long left = SIZE;
    __asm__ volatile("movdqu (%1), %%xmm1\n"
                     "1: movdqu %%xmm1, (%0)\n"
                     "movdqu 16(%1), %%xmm1\n"
                     "add $16, %0\n"
                     "add $16, %1\n"
                     "sub $16, %2\n"
                     "jnz 1b"
                     : "+r"(to), "+r"(from), "+r"(left)
                     :
                     : "xmm1", "memory", "cc");
    puts(memcmp(target, source, SIZE) ? "wrong" : "ok");
}
