// Sets attributes of its own and looks at them, by the names that the table of attributes has.
//
//   probe             lists the names
//   probe NAME home   sets it at home, and looks at it there, at node 2, and back
//   probe NAME away   sets it at node 2, and looks at it there, back at home, and there again
//   probe NAME hold   sets it at home, says "ready", and waits
//
// What it sees goes to standard output, and is the same in a native run. On standard error it says where it came: "went" or "stayed"
// for each move after it was set; "untried" if this machine does not have the attribute.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <setjmp.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <unistd.h>

#define CALL(...) ((long)syscall(__VA_ARGS__))

static sigjmp_buf back;
static volatile char blocked;
static volatile int handled;

static void fault(int sig) { siglongjmp(back, sig); }

static void counts(int sig) {
    (void)sig;
    blocked = 0;
    handled = 1;
}

static void say(const char *what, long value) { printf("%s %ld\n", what, value); }

/* Whether an instruction raises a signal. */
static int faults(void (*instruction)(void)) {
    signal(SIGSEGV, fault);
    int signo = sigsetjmp(back, 1);
    if (signo == 0)
        instruction();
    return signo;
}

/* Set and look. To set gives 0, and -1 where the machine does not have it. */
static int registers_set(void) {
    unsigned sse = 0x7f80;
    unsigned short x87 = 0x0f7f;
    __asm__ volatile("ldmxcsr %0\n fldcw %1" : : "m"(sse), "m"(x87));
    return 0;
}
static void registers_look(void) {
    unsigned sse;
    unsigned short x87;
    __asm__ volatile("stmxcsr %0\n fnstcw %1" : "=m"(sse), "=m"(x87));
    say("sse", sse & 0xffc0), say("x87", x87);
}

static int actions_set(void) {
    sigset_t set;
    sigemptyset(&set), sigaddset(&set, SIGUSR2);
    signal(SIGUSR1, counts);
    return sigprocmask(SIG_BLOCK, &set, NULL);
}
static void actions_look(void) {
    sigset_t set;
    handled = 0;
    raise(SIGUSR1);
    sigprocmask(SIG_BLOCK, NULL, &set);
    say("handled", handled), say("blocked", sigismember(&set, SIGUSR2));
}

static char stack[1 << 16];
static int altstack_set(void) {
    stack_t other = {stack, 0, sizeof stack};
    return sigaltstack(&other, NULL);
}
static void altstack_look(void) {
    stack_t now;
    sigaltstack(NULL, &now);
    say("there", now.ss_sp == stack), say("size", (long)now.ss_size);
}

static struct { uint32_t words[8]; } area __attribute__((aligned(32)));
static int rseq_set(void) { return CALL(SYS_rseq, &area, 32, 0, 0x53053053) == 0 || errno == EINVAL || errno == EBUSY ? 0 : -1; }
/* Whether a second registration is refused. */
static void rseq_look(void) { say("registered", CALL(SYS_rseq, &area, 32, 0, 0x53053053) == -1); }

static struct { void *next; long offset; void *pending; } futexes = {&futexes, 0, NULL};
static int ends;
static int robust_set(void) {
    CALL(SYS_set_tid_address, &ends);
    return (int)CALL(SYS_set_robust_list, &futexes, sizeof futexes);
}
static void robust_look(void) {
    void *head = NULL;
    size_t len = 0;
    CALL(SYS_get_robust_list, 0, &head, &len);
    say("there", head == &futexes), say("size", (long)len);
}

static int barriers_set(void) { return (int)CALL(SYS_membarrier, 16, 0, 0); }
static void barriers_look(void) { say("barrier", CALL(SYS_membarrier, 8, 0, 0)); }

static int nice_set(void) {
    struct sched_param none = {0};
    setpriority(PRIO_PROCESS, 0, 7);
    return sched_setscheduler(0, SCHED_BATCH, &none);
}
static void nice_look(void) { say("nice", getpriority(PRIO_PROCESS, 0)), say("policy", sched_getscheduler(0)); }

static struct { uint32_t size, policy; uint64_t flags; int32_t nice; uint32_t priority; uint64_t times[3]; uint32_t clamps[2]; } turn;
static int turns_set(void) {
    turn.size = 48, turn.nice = 1, turn.times[0] = 7000000;
    return (int)CALL(SYS_sched_setattr, 0, &turn, 0);
}
static void turns_look(void) {
    turn.size = 0;
    CALL(SYS_sched_getattr, 0, &turn, sizeof turn, 0);
    say("turn", (long)turn.times[0]);
}

static int slack_set(void) { return prctl(PR_SET_TIMERSLACK, 123456, 0, 0, 0); }
static void slack_look(void) { say("slack", prctl(PR_GET_TIMERSLACK, 0, 0, 0, 0)); }

static void rdtsc(void) { __asm__ volatile("rdtsc" : : : "rax", "rdx"); }
static int tsc_set(void) { return prctl(PR_SET_TSC, PR_TSC_SIGSEGV, 0, 0, 0); }
static void tsc_look(void) { say("signal", faults(rdtsc)); }

static void cpuid(void) { __asm__ volatile("cpuid" : : "a"(0) : "rbx", "rcx", "rdx"); }
static int cpuid_set(void) { return (int)CALL(SYS_arch_prctl, 0x1012, 0); }
static void cpuid_look(void) { say("signal", faults(cpuid)); }

static int speculation_set(void) { return prctl(53, 0, 4, 0, 0); }
static void speculation_look(void) { say("bypass", prctl(52, 0, 0, 0, 0)), say("branch", prctl(52, 1, 0, 0, 0)); }

static int errors_set(void) { return prctl(PR_MCE_KILL, PR_MCE_KILL_SET, PR_MCE_KILL_EARLY, 0, 0); }
static void errors_look(void) { say("early", prctl(PR_MCE_KILL_GET, 0, 0, 0, 0)); }

static int small_set(void) { return prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0); }
static void small_look(void) { say("off", prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0)); }

static int merge_set(void) { return prctl(67, 1, 0, 0, 0); }
static void merge_look(void) { say("merged", prctl(68, 0, 0, 0, 0)); }

static char *code;
static void runs(void) { ((void (*)(void))code)(); }
static int persona_set(void) { return (int)CALL(SYS_personality, 0x0400000) < 0 ? -1 : 0; }
static void persona_look(void) {
    code = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    *code = (char)0xc3;
    say("personality", CALL(SYS_personality, 0xffffffff)), say("signal", faults(runs));
    munmap(code, 4096);
}

static int fixed_set(void) { return prctl(65, 1, 0, 0, 0); }
static void fixed_look(void) {
    void *both = mmap(NULL, 4096, PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    say("fixed", prctl(66, 0, 0, 0, 0)), say("refused", both == MAP_FAILED);
}

static int amx_set(void) { return (int)CALL(SYS_arch_prctl, 0x1023, 18); }
static void amx_look(void) {
    uint64_t may = 0;
    CALL(SYS_arch_prctl, 0x1022, &may);
    say("tiles", may >> 18 & 1);
}

static int space_set(void) {
    struct rlimit limit = {1 << 30, 2 << 30};
    return setrlimit(RLIMIT_AS, &limit);
}
static void space_look(void) {
    void *much = mmap(NULL, 1 << 30, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    say("refused", much == MAP_FAILED);
    if (much != MAP_FAILED)
        munmap(much, 1 << 30);
}

static int limit_set(int which, rlim_t soft) {
    struct rlimit limit;
    getrlimit(which, &limit);
    limit.rlim_cur = soft;
    return setrlimit(which, &limit);
}
static void limit_look(int which) {
    struct rlimit limit;
    getrlimit(which, &limit);
    say("limit", (long)limit.rlim_cur);
}
static int time_set(void) { return limit_set(RLIMIT_CPU, 1000); }
static void time_look(void) { limit_look(RLIMIT_CPU); }
static int files_set(void) { return limit_set(RLIMIT_FSIZE, 5000); }
static void files_look(void) { limit_look(RLIMIT_FSIZE); }

static int rights_set(void) { return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); }
static void rights_look(void) { say("none", prctl(PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0)), say("user", getuid()), say("group", getegid()); }

static int keys_set(void) { return CALL(SYS_add_key, "user", "probe", "x", 1, -2) < 0 ? -1 : 0; }
static void keys_look(void) { say("found", CALL(SYS_keyctl, 10, -2, "user", "probe", 0) > 0); }

static int places_set(void) { return umask(027), chdir("/usr"); }
static void places_look(void) {
    char where[100] = "";
    mode_t mask = umask(0);
    umask(mask);
    printf("%s %o\n", getcwd(where, sizeof where), mask);
}

static int session_set(void) { return setsid() == -1 && setpgid(0, 0) == -1 ? -1 : 0; }
static void session_look(void) { say("leads", getpgid(0) == getpid()); }

static int parent_set(void) { return prctl(PR_SET_PDEATHSIG, SIGUSR1), prctl(PR_SET_CHILD_SUBREAPER, 1); }
static void parent_look(void) {
    int signo = 0, reaps = 0;
    prctl(PR_GET_PDEATHSIG, &signo), prctl(PR_GET_CHILD_SUBREAPER, &reaps);
    say("signal", signo), say("reaps", reaps);
}

/* A process that nobody may look into cannot be moved by an ordinary user's mover. */
static int dumps_set(void) { return geteuid() == 0 ? prctl(PR_SET_DUMPABLE, 0) : -1; }
static void dumps_look(void) { say("dumps", prctl(PR_GET_DUMPABLE)); }

static int timers_set(void) { return alarm(1000) == 0 ? 0 : -1; }
static void timers_look(void) {
    struct itimerval left;
    getitimer(ITIMER_REAL, &left);
    say("runs", left.it_value.tv_sec > 900);
}

static int processors_set(void) {
    cpu_set_t set;
    CPU_ZERO(&set);
    CPU_SET(0, &set);
    return sched_setaffinity(0, sizeof set, &set);
}
static void processors_look(void) {
    cpu_set_t set;
    sched_getaffinity(0, sizeof set, &set);
    say("processors", CPU_COUNT(&set));
}

static int io_set(void) { return (int)CALL(SYS_ioprio_set, 1, 0, 2 << 13 | 6); }
static void io_look(void) { say("priority", CALL(SYS_ioprio_get, 1, 0)); }

static int lack_set(void) {
    int fd = open("/proc/self/oom_score_adj", O_WRONLY);
    int put = (int)write(fd, "321", 3);
    close(fd);
    return put == 3 ? 0 : -1;
}
static void lack_look(void) {
    char text[10] = "";
    int fd = open("/proc/self/oom_score_adj", O_RDONLY);
    say("read", read(fd, text, 9) > 0), say("score", atol(text));
    close(fd);
}

static int name_set(void) { return prctl(PR_SET_NAME, "a probe"); }
static void name_look(void) {
    char name[17] = "";
    prctl(PR_GET_NAME, name);
    puts(name);
}

static void port(void) { __asm__ volatile("inb $0x80, %%al" : : : "rax"); }
static int iopl_set(void) { return (int)CALL(SYS_iopl, 3); }
static void iopl_look(void) { signal(SIGSEGV, SIG_DFL), port(), say("may", 1); }

/* What follows keeps its process at home. */
static int dispatch_set(void) { return signal(SIGSYS, counts), prctl(59, 1, 0L, 0L, &blocked); }
static void dispatch_look(void) { handled = 0, blocked = 1, getppid(), say("handled", handled); }

static int trap_set(void) {
    signal(SIGTRAP, counts);
    __asm__ volatile("sub $128, %%rsp\n pushfq\n orl $0x100, (%%rsp)\n popfq\n add $128, %%rsp" : : : "memory", "cc");
    return 0;
}
static void trap_look(void) { handled = 0, getppid(), say("handled", handled); }

static void go(int node);
static volatile int watched;
static int breakpoint_set(void) {
    int status = -1;
    /* A tracer that does not let it go on finds only what is at home. */
    go(0);
    pid_t parent = getpid(), kid = fork();
    if (kid == 0) {
        size_t at = offsetof(struct user, u_debugreg);
        int failed = ptrace(PTRACE_ATTACH, parent, 0, 0) == -1 || waitpid(parent, &status, __WALL) != parent;
        // One that stops at each write of four bytes there.
        failed |= ptrace(PTRACE_POKEUSER, parent, at, &watched) == -1;
        failed |= ptrace(PTRACE_POKEUSER, parent, at + 7 * 8, 0xd0001) == -1;
        ptrace(PTRACE_DETACH, parent, 0, 0);
        _exit(failed);
    }
    signal(SIGTRAP, counts);
    while (waitpid(kid, &status, 0) == -1 && errno == EINTR)
        ;
    return status == 0 ? 0 : -1;
}
static void breakpoint_look(void) { handled = 0, watched = 1, say("handled", handled); }

static int ports_set(void) { return (int)CALL(SYS_ioperm, 0x80, 1, 1); }
static void ports_look(void) { signal(SIGSEGV, SIG_DFL), port(), say("may", 1); }

static int segments_set(void) {
    struct { uint32_t entry, base, limit, flags; } segment = {0, 0x1000, 0xfff, 0x51};
    return (int)CALL(SYS_modify_ldt, 1, &segment, sizeof segment);
}
static void segments_look(void) {
    uint64_t entry = 0;
    say("bytes", CALL(SYS_modify_ldt, 0, &entry, 8)), say("there", entry != 0);
}

static int filter_set(void) {
    struct sock_filter refuse[] = {{BPF_LD | BPF_W | BPF_ABS, 0, 0, 0},
                                   {BPF_JMP | BPF_JEQ, 0, 1, SYS_getppid},
                                   {BPF_RET, 0, 0, SECCOMP_RET_ERRNO | 77},
                                   {BPF_RET, 0, 0, SECCOMP_RET_ALLOW}};
    struct sock_fprog program = {4, refuse};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    return prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
}
static void filter_look(void) { errno = 0, CALL(SYS_getppid), say("error", errno); }

static int tags_set(void) { return (int)CALL(SYS_arch_prctl, 0x4002, 6); }
static void tags_look(void) {
    volatile int word = 5;
    say("word", *(volatile int *)((uintptr_t)&word | 1ull << 57));
}

static int real_time_set(void) {
    struct sched_param first = {1};
    return sched_setscheduler(0, SCHED_RR, &first);
}
static void real_time_look(void) { say("policy", sched_getscheduler(0)); }

static int cores_set(void) { return prctl(62, 1, 0, 1, 0); }
static void cores_look(void) {
    uint64_t cookie = 0;
    prctl(62, 0, 0, 0, &cookie), say("chosen", cookie != 0);
}

static int cpu_timer_set(void) {
    struct itimerval long_time = {{0, 0}, {1000, 0}};
    return setitimer(ITIMER_PROF, &long_time, NULL);
}
static void cpu_timer_look(void) {
    struct itimerval left;
    getitimer(ITIMER_PROF, &left);
    say("runs", left.it_value.tv_sec > 900);
}

/* A child is in the new namespace, and goes on. */
static int born_in(int kind) {
    int status;
    if (unshare(kind) == -1)
        return -1;
    fflush(stdout);
    pid_t kid = fork();
    if (kid == 0)
        return 0;
    while (waitpid(kid, &status, 0) == -1 && errno == EINTR)
        ;
    _exit(WIFEXITED(status) ? WEXITSTATUS(status) : 99);
}
static int network_set(void) { return unshare(CLONE_NEWNET); }
static void network_look(void) { say("devices", access("/sys/class/net/lo", F_OK)); }
static int pids_set(void) { return born_in(CLONE_NEWPID); }
static void pids_look(void) { say("pid", getpid()), say("parent", getppid()); }
static int clocks_set(void) { return born_in(0x80); }
static void clocks_look(void) { say("parent", getppid() > 0); }

static const struct {
    const char *name;
    int (*set)(void);
    void (*look)(void);
} probes[] = {
    {"registers", registers_set, registers_look},
    {"signal actions and masks", actions_set, actions_look},
    {"alternate signal stack", altstack_set, altstack_look},
    {"restartable sequences", rseq_set, rseq_look},
    {"robust futexes, clear_child_tid", robust_set, robust_look},
    {"memory barriers", barriers_set, barriers_look},
    {"nice value, policy", nice_set, nice_look},
    {"time slice, utilization clamps", turns_set, turns_look},
    {"timer slack", slack_set, slack_look},
    {"RDTSC faulting", tsc_set, tsc_look},
    {"CPUID faulting", cpuid_set, cpuid_look},
    {"speculation control", speculation_set, speculation_look},
    {"machine check policy", errors_set, errors_look},
    {"transparent huge pages disabled", small_set, small_look},
    {"same-page merging (KSM)", merge_set, merge_look},
    {"personality", persona_set, persona_look},
    {"memory-deny-write-execute", fixed_set, fixed_look},
    {"AMX permission", amx_set, amx_look},
    {"memory limits", space_set, space_look},
    {"CPU time limit", time_set, time_look},
    {"other limits", files_set, files_look},
    {"users, groups, capabilities", rights_set, rights_look},
    {"Landlock rules, keyrings", keys_set, keys_look},
    {"working and root directory, umask", places_set, places_look},
    {"session, group, terminal", session_set, session_look},
    {"parent-death signal, subreaper", parent_set, parent_look},
    {"core dumps, tracers", dumps_set, dumps_look},
    {"timers", timers_set, timers_look},
    {"processors", processors_set, processors_look},
    {"I/O priority", io_set, io_look},
    {"OOM score", lack_set, lack_look},
    {"name", name_set, name_look},
    {"I/O privilege level", iopl_set, iopl_look},
    {"syscall user dispatch", dispatch_set, dispatch_look},
    {"trap flag", trap_set, trap_look},
    {"breakpoints", breakpoint_set, breakpoint_look},
    {"I/O ports", ports_set, ports_look},
    {"segments", segments_set, segments_look},
    {"seccomp filter", filter_set, filter_look},
    // A program has it from its beginning, if it was built for it.
    {"shadow stack", NULL, NULL},
    {"tagged addresses", tags_set, tags_look},
    {"real-time policy", real_time_set, real_time_look},
    {"core scheduling", cores_set, cores_look},
    {"CPU-time timers", cpu_timer_set, cpu_timer_look},
    {"network namespace", network_set, network_look},
    {"pid namespace", pids_set, pids_look},
    {"time namespace", clocks_set, clocks_look},
};
#define PROBES (sizeof probes / sizeof probes[0])

static int is_native, is_set;

static void go(int node) {
    if (is_native)
        return;
    int went = open("/proc/self/migrate", O_WRONLY | O_CREAT, node) == 0;
    if (is_set && node != 0)
        dprintf(2, went ? "went\n" : "stayed\n");
}

static void set(unsigned at) {
    if (probes[at].set == NULL || probes[at].set() != 0) {
        dprintf(2, "untried\n");
        exit(0);
    }
    is_set = 1;
}

int main(int argc, char **argv) {
    unsigned at = 0;
    if (argc < 3) {
        for (; at < PROBES; at++)
            puts(probes[at].name);
        return 0;
    }
    while (at < PROBES && strcmp(probes[at].name, argv[1]) != 0)
        at++;
    if (at == PROBES)
        return 2;
    is_native = open("/proc/self/whereami", O_CREAT, 0) < 0;
    if (strcmp(argv[2], "away") == 0)
        go(2);
    set(at);
    if (strcmp(argv[2], "hold") == 0) {
        puts("ready");
        fflush(stdout);
        for (;;)
            pause();
    }
    for (int turn = 0; turn < 2; turn++) {
        probes[at].look();
        go(turn == 0 && strcmp(argv[2], "away") != 0 ? 2 : 0);
        probes[at].look();
        go(2);
    }
    probes[at].look();
    fflush(stdout);
    _exit(0);
}
