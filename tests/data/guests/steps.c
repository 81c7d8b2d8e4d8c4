// variants: static
// A program that has itself interrupted at each instruction, and one whose system calls go to a handler of its own.
#include "t.h"
#include <sys/prctl.h>

#ifndef PR_SET_SYSCALL_USER_DISPATCH
#define PR_SET_SYSCALL_USER_DISPATCH 59
#endif

#define TURNS 300

static volatile int traps, calls;
static volatile char blocked;

static void trap(int sig, siginfo_t *info, void *context) {
    (void)sig, (void)context;
    EQ(info->si_code, TRAP_TRACE);
    traps++;
}

static void call(int sig, siginfo_t *info, void *context) {
    (void)sig, (void)context;
    blocked = 0;
    EQ(info->si_signo, SIGSYS);
    calls++;
}

static void stepped(void) {
    int before = traps;
    __asm__ volatile("sub $128, %%rsp\n pushfq\n orl $0x100, (%%rsp)\n popfq\n"
                     "mov %0, %%ecx\n 1: dec %%ecx\n jnz 1b\n"
                     "pushfq\n andl $~0x100, (%%rsp)\n popfq\n add $128, %%rsp"
                     :
                     : "i"(TURNS)
                     : "ecx", "cc", "memory");
    EQ(traps - before, 2 * TURNS + 4);
}

static void dispatched(void) {
    int before = calls;
    EQ(prctl(PR_SET_SYSCALL_USER_DISPATCH, 1, 0L, 0L, &blocked), 0);
    for (int i = 0; i < 20; i++) {
        t_spin(0.0005);
        blocked = 1;
        getppid();
        EQ(blocked, 0);
    }
    EQ(prctl(PR_SET_SYSCALL_USER_DISPATCH, 0, 0L, 0L, 0L), 0);
    EQ(calls - before, 20);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGTRAP, trap, 0);
    t_handle(SIGSYS, call, 0);
    while (t_more()) {
        stepped();
        t_spin(0.003);
        dispatched();
        t_spin(0.003);
    }
    t_ok(__FILE__);
}
