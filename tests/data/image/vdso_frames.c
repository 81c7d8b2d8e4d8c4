/* Usage: vdso_frames return|leave|step
 *
 * Migrates in a signal handler that has interrupted clock_gettime in the vDSO. */
#include "../guests/t.h"
#include <dlfcn.h>
#include <elf.h>
#include <sys/auxv.h>
#include <sys/time.h>
#include <ucontext.h>

enum { TRAP_FLAG = 0x100 };

static int (*read_clock)(clockid_t, struct timespec *);
static uintptr_t vdso;
static volatile int steps_left, is_handled;

/* Other nodes then take the vDSO for that of another kernel, and use a patched copy. */
static void disguise_vdso(void) {
    int fd = open("/proc/self/mem", O_RDWR);
    EQ(pwrite(fd, "x", 1, vdso + EI_PAD), 1);
    close(fd);
}

static void expect_copy(void) { CHECK(!memcmp((char *)read_clock + 5, "\x0f\x05\xc3", 3)); }

static void check_clock(clockid_t clock) {
    struct timespec now = {0, -1};
    EQ(read_clock(clock, &now), 0);
    CHECK(now.tv_nsec >= 0);
}

static void on_alarm(int signo, siginfo_t *info, void *context) {
    EQ(info->si_signo, SIGALRM);
    t_migrate(0);
    is_handled = 1;
}

static void on_step(int signo, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    if (registers[REG_RIP] - vdso >= 0x4000 || steps_left-- > 0) return;
    registers[REG_EFL] &= ~TRAP_FLAG;
    t_migrate(2);
    expect_copy();
    is_handled = 1;
}

static void on_fault(int signo, siginfo_t *info, void *context) { abort(); }

static void on_remote_step(int signo, siginfo_t *info, void *context) {
    if (is_handled) ((ucontext_t *)context)->uc_mcontext.gregs[REG_EFL] &= ~TRAP_FLAG;
}

static void set_trap_flag(void) { __asm__ volatile("pushf; orw %0, (%%rsp); popf" : : "i"(TRAP_FLAG)); }

static void step_remotely(clockid_t clock) {
    t_migrate(2);
    t_handle(SIGTRAP, on_remote_step, 0);
    is_handled = 0;
    set_trap_flag();
    check_clock(clock);
    is_handled = 1;
    expect_copy();
}

static void return_in_handler(clockid_t clock) {
    t_migrate(2);
    expect_copy();
    is_handled = 0;
    setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, 5000}}, NULL);
    while (!is_handled) check_clock(clock);
}

static void leave_in_handler(int steps) {
    t_migrate(0);
    steps_left = steps, is_handled = 0;
    set_trap_flag();
    check_clock(CLOCK_MONOTONIC);
    CHECK(is_handled);
}

int main(int argc, char **argv) {
    vdso = getauxval(AT_SYSINFO_EHDR);
    CHECK(read_clock = dlsym(dlopen("linux-vdso.so.1", RTLD_NOW | RTLD_NOLOAD), "__vdso_clock_gettime"));
    disguise_vdso();
    t_handle(SIGALRM, on_alarm, 0);
    t_handle(SIGTRAP, on_step, 0);
    t_handle(SIGSEGV, on_fault, 0);
    for (int round = 0; round < 12; round++) {
        clockid_t clock = round % 2 ? CLOCK_PROCESS_CPUTIME_ID : CLOCK_MONOTONIC;
        if (!strcmp(argv[1], "leave")) leave_in_handler(round);
        else if (!strcmp(argv[1], "step")) step_remotely(clock);
        else return_in_handler(clock);
    }
}
