// variants: static
// A thread's rseq area of a larger size, as new C libraries register it: the kernel alone writes what is its own there, wherever the program
// runs, and forks find it as it was.
#include "t.h"
#include <stdint.h>
#include <sys/auxv.h>
#include <sys/rseq.h>
#include <sys/syscall.h>
#include <sys/wait.h>

enum { LARGE = 64, FIRST = 32, UNREGISTER = 1 };

static union {
    struct {
        uint32_t cpu_id_start, cpu_id;
        uint64_t section;
    };
    char room[4096];
} area __attribute__((aligned(4096)));

static long seq(void *at, uint32_t size, int flags) { return syscall(SYS_rseq, at, size, flags, RSEQ_SIG); }

static void look(long processors) {
    uint32_t cpu = *(volatile uint32_t *)&area.cpu_id;
    CHECK(cpu < (uint32_t)processors);
    EQ(area.section, 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    long processors = 4096;
    if (__rseq_size)
        EQ(seq((char *)__builtin_thread_pointer() + __rseq_offset, FIRST, UNREGISTER), 0);
    uint32_t size = LARGE;
    if (seq(&area, size, 0) == -1) {
        // Kernels before 6.3 know one size only.
        EQ(errno, EINVAL);
        size = FIRST;
        EQ(seq(&area, size, 0), 0);
    }
    while (t_more()) {
        for (int i = 0; i < 4; i++) {
            look(processors);
            pid_t child = fork();
            if (child == 0) {
                look(processors);
                _exit(7);
            }
            CHECK(child > 0);
            int status;
            EQ(waitpid(child, &status, 0), child);
            EQ(status, 7 << 8);
            for (volatile int n = 0; n < 300000; n++)
                ;
        }
        // It is registered with the size that was given.
        EQ(seq(&area, size, 0), -1);
        EQ(errno, EBUSY);
    }
    t_ok(__FILE__);
}
