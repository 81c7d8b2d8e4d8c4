/* A forwarded access raises the signals of a native access, and no others. */
#include "shm.h"
#include <setjmp.h>
#include <sys/time.h>

static volatile char *memory;
static sigjmp_buf recovery;
static siginfo_t received;

static void on_fault(int signal, siginfo_t *info, void *context) {
    received = *info;
    siglongjmp(recovery, 1);
}

#define RAISES(access, signal, code, address) \
    do { \
        if (!sigsetjmp(recovery, 1)) { \
            access; \
            CHECK(!"a signal from " #access); \
        } \
        EQ(received.si_signo, signal); \
        EQ(received.si_code, code); \
        EQ(received.si_addr, address); \
    } while (0)

static void access_without_signal(void) {
    if (sigsetjmp(recovery, 1))
        EQ(received.si_signo, 0);
    unsigned char value = ++memory[0];
    EQ(file_byte(0), value);
    CHECK(stayed());
}

static void handled(void) {
    access_without_signal();
    volatile char *guard = mmap(NULL, PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    RAISES(*guard, SIGSEGV, SEGV_ACCERR, guard);
    access_without_signal();
}

static void blocked(void) {
    sigset_t mask, old;
    sigfillset(&mask);
    EQ(sigprocmask(SIG_BLOCK, &mask, &old), 0);
    access_without_signal();
    EQ(sigprocmask(SIG_SETMASK, &old, &mask), 0);
    CHECK(sigismember(&mask, SIGSEGV) && sigismember(&mask, SIGTRAP));
    handled();
}

static void ignored(void) {
    signal(SIGSEGV, SIG_IGN);
    access_without_signal();
    raise(SIGSEGV);
    CHECK(signal(SIGSEGV, SIG_DFL) == SIG_IGN);
}

static void truncated(void) {
    access_without_signal();
    sized(shared_fd, PAGE);
    RAISES(memory[PAGE + 1], SIGBUS, BUS_ADRERR, memory + PAGE + 1);
    migrate(2);
    RAISES(memory[PAGE] = 1, SIGBUS, BUS_ADRERR, memory + PAGE);
    migrate(2);
    RAISES(__sync_fetch_and_add(memory + PAGE, 1), SIGBUS, BUS_ADRERR, memory + PAGE);
    migrate(2);
    FAILS(pread(shared_fd, (char *)memory + PAGE, 1, 0), EFAULT);
    access_without_signal();
}

static void read_only(void) {
    volatile char *view = map(open("shared", O_RDONLY), PAGE, PROT_READ);
    access_without_signal();
    EQ(view[0], 1);
    FAILS(mprotect((char *)view, PAGE, RW), EACCES);
    CHECK(stayed());
    RAISES(view[0] = 9, SIGSEGV, SEGV_ACCERR, view);
    migrate(2);
    /* A compare-and-exchange needs write permission even if the comparison fails. */
    RAISES(__sync_val_compare_and_swap(view, 8, 9), SIGSEGV, SEGV_ACCERR, view);
    EQ(file_byte(0), 1);
}

static void division(void) {
    extern char divide[];
    RAISES(asm volatile("divide: divb %0" : : "m"(*memory) : "rax"), SIGFPE, FPE_INTDIV, divide);
    migrate(2);
    access_without_signal();
}

static volatile int ticks, unblocked;

static void on_tick(int signal, siginfo_t *info, void *context) {
    sigset_t mask;
    __sync_fetch_and_add((int *)memory, 1);
    sigprocmask(SIG_BLOCK, NULL, &mask);
    unblocked |= !sigismember(&mask, SIGSEGV);
    if (++ticks < 20)
        ualarm(2000, 0);
}

/* The handler interrupts accesses, and makes its own with all signals blocked. */
static void asynchronous(void) {
    struct sigaction action = {.sa_sigaction = on_tick, .sa_flags = SA_SIGINFO};
    sigfillset(&action.sa_mask);
    EQ(sigaction(SIGALRM, &action, NULL), 0);
    ualarm(2000, 0);
    int count = 0;
    for (; ticks < 20; count++)
        __sync_fetch_and_add((int *)memory, 1);
    EQ(*(volatile int *)memory, count + ticks);
    CHECK(!unblocked);
    handled();
}

int main(int argc, char **argv) {
    memory = map_file(2 * PAGE);
    for (const int *signal = (int[]){SIGSEGV, SIGBUS, SIGFPE, SIGTRAP, 0}; *signal; signal++)
        t_handle(*signal, on_fault, 0);
    migrate(2);
    if (sigsetjmp(recovery, 1))
        EQ(received.si_signo, 0);
    CASE(handled);
    CASE(blocked);
    CASE(ignored);
    CASE(truncated);
    CASE(read_only);
    CASE(division);
    CASE(asynchronous);
    NO_SUCH_CASE;
}
