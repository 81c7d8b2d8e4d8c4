// Two processes that share memory and a pipe, without any library: `version-3` is a checkpoint of them.
//
// Its node had all features of the processor in /etc/mosix/hidefeatures, so that it goes on everywhere.
//
// gcc -Os -static -nostdlib -fno-stack-protector -fno-asynchronous-unwind-tables -Wl,--build-id=none -o pair pair.c
// cd / && mosrun --tree -C /tmp/version /tmp/pair
static long call(long nr, long a, long b, long c, long d, long e, long f) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
    long result;
    __asm__ volatile("syscall" : "=a"(result) : "a"(nr), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return result;
}

enum { READ = 0, WRITE = 1, OPEN = 2, MMAP = 9, PIPE = 22, FORK = 57, EXIT = 60, WAIT = 61 };

void _start(void) {
    int ends[2], status = 0;
    char byte = 0;
    volatile int *shared = (int *)call(MMAP, 0, 4096, 3, 0x21, -1, 0);
    call(PIPE, (long)ends, 0, 0, 0, 0, 0);
    *shared = 3;
    if (!call(FORK, 0, 0, 0, 0, 0, 0)) {
        call(READ, ends[0], (long)&byte, 1, 0, 0, 0);
        call(WRITE, 1, (long)"goes on\n", 8, 0, 0, 0);
        call(EXIT, *shared, 0, 0, 0, 0, 0);
    }
    call(OPEN, (long)"/proc/self/checkpoint", 0101, 1, 0, 0, 0);
    *shared += 4;
    call(WRITE, ends[1], (long)&byte, 1, 0, 0, 0);
    call(WAIT, -1, (long)&status, 0, 0, 0, 0);
    call(EXIT, status >> 8, 0, 0, 0, 0, 0);
}
