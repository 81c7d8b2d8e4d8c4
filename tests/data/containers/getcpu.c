/* Every source of the CPU number must agree with the affinity mask.
 * Usage: getcpu CASE NODE CPU CPU. It runs on NODE, or natively if that is 0. */
#include "../guests/t.h"
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <sys/mman.h>
#include <sys/rseq.h>
#include <sys/syscall.h>
#include <sys/time.h>

static int node, cpus[2];
static sem_t go, done;

static struct rseq *area(void) { return __builtin_thread_pointer() + __rseq_offset; }
static int query(const char *path) { return node ? open(path, O_CREAT, 0) : 0; }
static int migrations(void) { return query("/proc/self/nmigs"); }

static void migrate(int to) {
    if (node)
        t_migrate(to);
}

static void bind_to(pthread_t thread, int cpu) {
    cpu_set_t set = {0};
    CPU_SET(cpu, &set);
    EQ(pthread_setaffinity_np(thread, sizeof set, &set), 0);
}

static void check(void) {
    cpu_set_t set;
    unsigned vdso = -1, raw = -1, numa = -1;
    EQ(sched_getaffinity(0, sizeof set, &set), 0);
    CHECK(CPU_ISSET(sched_getcpu(), &set));
    CHECK(getcpu(&vdso, &numa) == 0 && CPU_ISSET(vdso, &set) && numa < 1024);
    CHECK(syscall(SYS_getcpu, &raw, 0, 0) == 0 && CPU_ISSET(raw, &set));
    EQ(getcpu(0, 0), 0);
    FAILS(syscall(SYS_getcpu, 8, 0, 0), EFAULT);
    if (__rseq_size) {
        CHECK(CPU_ISSET(area()->cpu_id, &set) && CPU_ISSET(area()->cpu_id_start, &set));
        FAILS(syscall(SYS_rseq, area(), 32, 0, RSEQ_SIG), EBUSY);
    }
}

static void rebind(void) {
    for (int round = 0; round < 6; round++) {
        bind_to(pthread_self(), cpus[round % 2]);
        check();
    }
    int status;
    if (fork() == 0) {
        check();
        bind_to(pthread_self(), cpus[0]);
        check();
        _exit(0);
    }
    CHECK(wait(&status) > 0 && status == 0);
}

static void *worker(void *unused) {
    for (;;) {
        check();
        sem_post(&done);
        EQ(sem_timedwait(&go, &(struct timespec){time(0) + 1000}), 0);
    }
}

static void check_both(void) {
    sem_post(&go);
    sem_wait(&done);
    check();
}

static void threads(void) {
    pthread_t other;
    EQ(pthread_create(&other, 0, worker, 0), 0);
    sem_wait(&done);
    for (int round = 0; round < 4; round++) {
        bind_to(other, cpus[round % 2]);
        check_both();
        bind_to(pthread_self(), cpus[1 - round % 2]);
        check_both();
    }
}

static void registration(void) {
    static struct rseq other;
    FAILS(syscall(SYS_rseq, &other, 32, 0, RSEQ_SIG), EINVAL);
    FAILS(syscall(SYS_rseq, area(), 32, RSEQ_FLAG_UNREGISTER, 1), EPERM);
    EQ(syscall(SYS_rseq, area(), 32, RSEQ_FLAG_UNREGISTER, RSEQ_SIG), 0);
    EQ((int)area()->cpu_id, RSEQ_CPU_ID_UNINITIALIZED);
    FAILS(syscall(SYS_rseq, area(), 32, RSEQ_FLAG_UNREGISTER, RSEQ_SIG), EINVAL);
    FAILS(syscall(SYS_rseq, (char *)&other + 8, 32, 0, RSEQ_SIG), EINVAL);
    EQ(syscall(SYS_rseq, area(), 32, 0, RSEQ_SIG), 0);
}

/* Spins in a critical section until that is aborted. */
static void await_abort(void) {
    static __thread struct rseq_cs section;
    asm volatile("lea 1f(%%rip), %%rax; mov %%rax, 8(%0); movq $2, 16(%0)\n"
                 "lea 2f(%%rip), %%rax; mov %%rax, 24(%0); mov %0, 8(%1)\n"
                 "1: jmp 1b; .long %c2; 2:"
                 :: "r"(&section), "r"(area()), "i"(RSEQ_SIG) : "rax", "memory");
}

static void on_alarm(int signo) {}

static void signalled(void) {
    signal(SIGALRM, on_alarm);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 50000}, {0, 50000}}, 0);
    await_abort();
    alarm(0);
}

/* Two threads on one CPU can leave their critical sections only by preempting each other. */
static void *compete(void *unused) {
    for (;;)
        await_abort();
}

static void preempted(void) {
    pthread_t other;
    sigset_t mask;
    sigfillset(&mask);
    sigprocmask(SIG_BLOCK, &mask, 0);
    EQ(pthread_create(&other, 0, compete, 0), 0);
    for (int round = 0; round < 3; round++)
        await_abort();
    sigprocmask(SIG_BLOCK, 0, &mask);
    CHECK(sigismember(&mask, SIGTRAP));
    EQ(query("/proc/self/whereami"), 0);
    exit(0);
}

static unsigned *result;
static volatile int destination;

static void on_fault(int signo) {
    EQ(mprotect(result, 1, PROT_READ | PROT_WRITE), 0);
    migrate(destination);
}

/* A handler interrupts the vDSO's getcpu, and migrates: first home, then away. */
static void interrupted(void) {
    result = mmap(0, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    for (int round = 0; round < 2; round++) {
        sysv_signal(SIGSEGV, on_fault);
        destination = round * node;
        EQ(getcpu(result, 0), 0);
        EQ(*result, cpus[0]);
        *result = -1;
        EQ(mprotect(result, 1, PROT_NONE), 0);
    }
    exit(0);
}

static void *alternate(void *unused) {
    for (int round = 0; migrations() < 40; round++) {
        bind_to(pthread_self(), cpus[round % 2]);
        for (int i = 0; i < 20; i++)
            check();
    }
    return 0;
}

/* For random migration. */
static void shaken(void) {
    pthread_t other;
    EQ(pthread_create(&other, 0, alternate, 0), 0);
    alternate(0);
    exit(pthread_join(other, 0));
}

/* Another process changes the mask. */
static void external(void) {
    char command[80];
    for (int i = 0; i < 2; i++) {
        sprintf(command, "taskset -pc %d %d >/dev/null", cpus[i], getpid());
        EQ(system(command), 0);
        while (sched_getcpu() != cpus[i])
            t_spin(0.002), usleep(50000);
    }
}

int main(int argc, char **argv) {
    EQ(argc, 5);
    node = atoi(argv[2]), cpus[0] = atoi(argv[3]), cpus[1] = atoi(argv[4]);
    if (!strcmp(argv[1], "shaken"))
        shaken();
    migrate(node);
    int before = migrations();
    check();
#define CASE(name) if (!strcmp(argv[1], #name)) name(); else
    CASE(check) CASE(rebind) CASE(threads) CASE(registration) CASE(signalled) CASE(preempted)
    CASE(external) CASE(interrupted) return 2;
    check();
    EQ(query("/proc/self/whereami"), node);
    EQ(migrations(), before);
    void (*recheck)(void) = strcmp(argv[1], "threads") ? check : check_both;
    migrate(0);
    recheck();
    rebind();
    migrate(node);
    recheck();
}
