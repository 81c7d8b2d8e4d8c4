/* A fault's handler is told what the processor said: the trap's number, its error code, the address. */
#include "t.h"
#include <setjmp.h>
#include <ucontext.h>

/* Whether the page was there is the kernel's affair. */
enum { PRESENT = 1, WRITE = 2, USER = 4 };

static volatile int faults;
static volatile long trap, error, address;
static siginfo_t told;
static char *page;

static void caught(int sig, siginfo_t *si, void *context) {
    greg_t *regs = ((ucontext_t *)context)->uc_mcontext.gregs;
    (void)sig;
    told = *si;
    trap = regs[REG_TRAPNO], error = regs[REG_ERR], address = regs[REG_CR2];
    faults++;
    if (sig == SIGSEGV)
        EQ(mprotect(page, 4096, PROT_READ | PROT_WRITE), 0);
    else
        regs[REG_RIP] += sig == SIGILL || sig == SIGFPE ? 2 : 0;
}

static void was(const char *what, int number, long code) {
    if (faults != 1 || trap != number || (error & ~PRESENT) != code) {
        fprintf(stderr, "%s: %d faults, trap %ld, error %#lx, address %#lx, si_code %d, si_addr %p\n", what, faults, trap, error, address,
                told.si_code, told.si_addr);
        exit(1);
    }
    faults = 0;
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    for (int i = 0; i < 4; i++)
        t_handle((int[]){SIGSEGV, SIGILL, SIGFPE, SIGTRAP}[i], caught, 0);
    page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(page != MAP_FAILED);
    memset(page, 'x', 4096);
    while (t_more())
        for (int i = 0; i < 1000; i++) {
            EQ(mprotect(page, 4096, PROT_READ), 0);
            ((volatile char *)page)[i] = 'y';
            was("write", 14, USER | WRITE);
            CHECK(address == (long)(page + i) && told.si_addr == page + i);
            EQ(told.si_code, SEGV_ACCERR);
            EQ(mprotect(page, 4096, PROT_NONE), 0);
            (void)((volatile char *)page)[i];
            was("read", 14, USER);
            CHECK(address == (long)(page + i) && told.si_addr == page + i);
            __asm__ volatile("ud2");
            was("ud2", 6, 0);
            EQ(told.si_code, ILL_ILLOPN);
            __asm__ volatile("xor %%eax, %%eax; xor %%edx, %%edx; div %%eax" ::: "eax", "edx");
            was("div", 0, 0);
            EQ(told.si_code, FPE_INTDIV);
            __asm__ volatile("int3");
            was("int3", 3, 0);
            EQ(told.si_code, SI_KERNEL);
        }
    t_ok(__FILE__);
}
