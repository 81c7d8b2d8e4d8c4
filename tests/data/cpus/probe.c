/* Usage: probe STEP...
 *
 * Performs the steps, and prints the node after each migration (0 is home) or "refused".
 *   N           migrates to node N
 *   ymm, zmm    keeps values in these registers during the following steps, and checks them
 *   signal      performs the following steps in a handler; altstack: on the alternate stack
 *   small       sets the smallest alternate stack
 *   forced      makes a syscall that only home can execute
 *   checkpoint  takes one
 *   wait        prints "waiting", and reads from standard input
 *   bind        calls a function for the first time (up to four times)
 *   vvar        checks that nothing can be mapped directly below the vDSO
 *   sse4a       executes such an instruction, with a SIGILL handler
 *   twice       performs the following steps in two children, one after the other
 *   ./FILE      loads a library */
#include "../guests/t.h"
#include <dlfcn.h>
#include <math.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>

static char **step;
static int width = 16;
static void run(int signo);

#define SYSCALL_WITH(move, low, high, after)                                                    \
    __asm__ volatile(move " (%4), %%" low "; " move " 64(%4), %%" high "; syscall; "            \
                     move " %%" low ", (%5); " move " %%" high ", 64(%5); " after               \
                     : "+a"(nr) : "D"(a), "S"(b), "d"(c), "r"(in), "r"(out)                     \
                     : "rcx", "r11", "xmm3", "xmm14", "memory")

static long with_registers(long nr, long a, long b, long c) {
    static unsigned char next;
    unsigned char in[128], out[128];
    int bytes = width;
    for (int i = 0; i < 128; i++)
        in[i] = next + i;
    next++;
    if (bytes == 64)
        SYSCALL_WITH("vmovdqu64", "zmm3", "zmm29", "vzeroupper");
    else if (bytes == 32)
        SYSCALL_WITH("vmovdqu", "ymm3", "ymm14", "vzeroupper");
    else
        SYSCALL_WITH("movdqu", "xmm3", "xmm14", "");
    EQ(memcmp(in, out, bytes), 0);
    EQ(memcmp(in + 64, out + 64, bytes), 0);
    return nr;
}

static void print_node(void) { dprintf(1, "%d ", open("/proc/self/whereami", 0)); }

static void handle(int signo, int flags) {
    struct sigaction action = {.sa_handler = run, .sa_flags = flags};
    EQ(sigaction(signo, &action, NULL), 0);
    EQ(with_registers(SYS_kill, getpid(), signo, 0), 0);
    CHECK(!*step);
}

static void set_stack(size_t size) {
    EQ(sigaltstack(&(stack_t){.ss_sp = malloc(size), .ss_size = size}, NULL), 0);
}

static void bind_next(void) {
    static int count;
    volatile double x = 8, y = 3;
    count++;
    CHECK(count == 1 ? fdim(x, y) == 5 : count == 2 ? fmax(x, y) == 8 : count == 3 ? fmin(x, y) == 3 : pow(x, y) == 512);
}

static void run(int signo) {
    while (*step) {
        char *name = *step++, byte;
        if (!strcmp(name, "ymm") || !strcmp(name, "zmm")) {
            width = *name == 'y' ? 32 : 64;
        } else if (!strcmp(name, "signal")) {
            handle(SIGUSR1, 0);
        } else if (!strcmp(name, "altstack")) {
            set_stack(1 << 17);
            handle(SIGUSR2, SA_ONSTACK);
        } else if (!strcmp(name, "small")) {
            set_stack(2048);
        } else if (!strcmp(name, "forced")) {
            with_registers(SYS_arch_prctl, 0x1012, 1, 0); /* ARCH_SET_CPUID */
            print_node();
        } else if (!strcmp(name, "checkpoint")) {
            CHECK(with_registers(SYS_open, (long)"/proc/self/checkpoint", O_WRONLY | O_CREAT, 1) >= 0);
        } else if (!strcmp(name, "wait")) {
            dprintf(1, "waiting ");
            EQ(with_registers(SYS_read, 0, (long)&byte, 1), 1);
            print_node();
        } else if (!strcmp(name, "bind")) {
            bind_next();
            print_node();
        } else if (!strcmp(name, "vvar")) {
            char *page = (char *)getauxval(AT_SYSINFO_EHDR) - 4096;
            CHECK(mmap(page, 4096, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) != page);
        } else if (!strcmp(name, "sse4a")) {
            double value = 0;
            signal(SIGILL, _exit);
            __asm__ volatile("movntsd %1, %0" : "=m"(value) : "x"(2.5));
            CHECK(value == 2.5);
            print_node();
        } else if (!strcmp(name, "twice")) {
            int status, count = 0;
            while (fork()) {
                CHECK(wait(&status) > 0 && status == 0);
                if (++count == 2)
                    exit(0);
            }
        } else if (*name == '.') {
            CHECK(dlopen(name, RTLD_NOW));
            print_node();
        } else if (with_registers(SYS_open, (long)"/proc/self/migrate", O_WRONLY | O_CREAT, atoi(name)) == 0) {
            print_node();
        } else {
            dprintf(1, "refused ");
        }
    }
}

int main(int argc, char **argv) {
    step = argv + 1;
    run(0);
    dprintf(1, "ok;");
}
