// libs: -lpthread
// variants: static
/* Memory that may come only when it is used: every way in which a program, and the kernel for it, can be the first to touch a page. All
 * pages hold what can be told from their numbers and a stamp. */
#include "t.h"
#include <limits.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>

enum { PAGE = 4096, PAGES = 400, OWN = 96, WRITERS = 3, DEEP = 40 };

static unsigned char *pages;
static uint32_t stamps[PAGES];
static uint64_t seed = 88172645463325252u;
static uint32_t stamp;

static int below(int n) { return (int)(t_random(&seed) % (unsigned)n); }

/* A page that was dropped has stamp 0 and is zeros. */
static void put(unsigned char *page, uint32_t value) {
    for (int at = 0; at < PAGE; at += 512)
        memcpy(page + at, &value, 4);
}

static void see(const unsigned char *page, uint32_t value) {
    for (int at = 0; at < PAGE; at += 512) {
        uint32_t there;
        memcpy(&there, page + at, 4);
        EQ(there, value);
    }
}

static unsigned char *page_of(int p) { return pages + (size_t)p * PAGE; }

static void renew(int p) {
    stamps[p] = ++stamp;
    put(page_of(p), stamp);
}

static void see_all(void) {
    /* Backwards, and by leaps, so that nobody guesses what is next. */
    for (int i = PAGES - 1; i >= 0; i--) {
        int p = i * 171 % PAGES;
        see(page_of(p), stamps[p]);
    }
}

static void drop(int p, int count) {
    if (p + count > PAGES)
        count = PAGES - p;
    EQ(madvise(page_of(p), (size_t)count * PAGE, MADV_DONTNEED), 0);
    memset(stamps + p, 0, (size_t)count * 4);
}

static void map_anew(int p, int count) {
    if (p + count > PAGES)
        count = PAGES - p;
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED;
    if (below(2))
        EQ(munmap(page_of(p), (size_t)count * PAGE), 0);
    CHECK(mmap(page_of(p), (size_t)count * PAGE, PROT_READ | PROT_WRITE, flags, -1, 0) == page_of(p));
    memset(stamps + p, 0, (size_t)count * 4);
}

/* Calls that go home take their data from pages, and bring some to others. */
static void by_calls(int fds[2]) {
    int from = below(PAGES), to = below(PAGES);
    EQ(write(fds[1], page_of(from), PAGE), PAGE);
    EQ(read(fds[0], page_of(to), PAGE), PAGE);
    stamps[to] = stamps[from];
    see(page_of(to), stamps[to]);
    /* The vector itself is in a page, too. */
    int a = below(PAGES - 8), table = PAGES - 1 - below(2);
    struct iovec *vector = (void *)(page_of(table) + 8);
    for (int i = 0; i < 4; i++)
        vector[i] = (struct iovec){page_of(a + i), PAGE};
    EQ(writev(fds[1], vector, 4), 4 * PAGE);
    for (int i = 0; i < 4; i++)
        vector[i].iov_base = page_of(a + 3 - i);
    uint32_t was[4];
    memcpy(was, stamps + a, sizeof was);
    EQ(readv(fds[0], vector, 4), 4 * PAGE);
    for (int i = 0; i < 4; i++)
        stamps[a + 3 - i] = was[i];
    renew(table);
}

/* Calls that the kernel under the guest makes itself, with results in pages. */
static void by_local_calls(void) {
    int p = below(PAGES);
    struct timespec *time = (void *)(page_of(p) + 64);
    EQ(syscall(SYS_clock_gettime, CLOCK_MONOTONIC, time), 0);
    CHECK(time->tv_sec > 0 || time->tv_nsec > 0);
    renew(p);
    p = below(PAGES);
    uint64_t *mask = (void *)(page_of(p) + 128);
    mask[0] = 1ull << (SIGUSR2 - 1);
    EQ(syscall(SYS_rt_sigprocmask, SIG_BLOCK, mask, mask + 1, 8), 0);
    EQ(syscall(SYS_rt_sigprocmask, SIG_UNBLOCK, mask, NULL, 8), 0);
    renew(p);
    p = below(PAGES);
    int *word = (void *)(page_of(p) + 256);
    *word = 5;
    EQ(syscall(SYS_futex, word, FUTEX_WAKE | FUTEX_PRIVATE_FLAG, 1, NULL, NULL, 0), 0);
    EQ(syscall(SYS_futex, word, FUTEX_WAIT | FUTEX_PRIVATE_FLAG, 6, NULL, NULL, 0), -1);
    EQ(errno, EAGAIN);
    /* The kernel changes a word in a page that nobody need have touched. */
    p = below(PAGES), word = (void *)(page_of(p) + 300);
    int set = FUTEX_OP(FUTEX_OP_SET, 7, FUTEX_OP_CMP_EQ, 7);
    CHECK(syscall(SYS_futex, &stamp, FUTEX_WAKE_OP | FUTEX_PRIVATE_FLAG, 1, 1, word, set) >= 0);
    EQ(*word, 7);
    p = below(PAGES), word = (void *)(page_of(p) + 304);
    EQ(syscall(SYS_futex, word, FUTEX_LOCK_PI | FUTEX_PRIVATE_FLAG, 0, NULL, NULL, 0), 0);
    EQ(*word, syscall(SYS_gettid));
    EQ(syscall(SYS_futex, word, FUTEX_UNLOCK_PI | FUTEX_PRIVATE_FLAG, 0, NULL, NULL, 0), 0);
    EQ(*word, 0);
    unsigned char core[1];
    EQ(mincore(page_of(p), PAGE, core), 0);
    renew(p);
}

static volatile int handled;

static void handler(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)info, (void)context;
    char frame[3 * PAGE];
    memset(frame, 7, sizeof frame);
    handled += frame[below(2) * PAGE] == 7;
}

/* The frame of a handler goes to a stack that nobody has used for a while. */
static void by_signals(void) {
    int before = handled;
    EQ(raise(SIGUSR1), 0);
    EQ(kill(getpid(), SIGUSR1), 0);
    EQ(handled, before + 2);
}

static uint64_t deep(int depth, uint64_t value) {
    volatile uint64_t own[PAGE / 8];
    for (int i = 0; i < PAGE / 8; i += 32)
        own[i] = value + (uint64_t)i;
    if (depth == 0)
        t_spin(0.004);
    uint64_t below_us = depth ? deep(depth - 1, value * 3 + 1) : 1;
    for (int i = 0; i < PAGE / 8; i += 32)
        EQ(own[i], value + (uint64_t)i);
    return below_us + own[0];
}

/* Code in a page of its own: mov eax, imm32; ret. */
static void by_code(unsigned char *code, int n) {
    uint32_t number = (uint32_t)n * 2654435761u;
    unsigned char text[] = {0xb8, 0, 0, 0, 0, 0xc3};
    memcpy(text + 1, &number, 4);
    uint32_t (*last)(void);
    memcpy(&last, &(void *){code + (n % 8) * PAGE}, sizeof last);
    memcpy(code + (n % 8) * PAGE, text, sizeof text);
    EQ(last(), number);
}

static pthread_mutex_t *robust;

static void *dies_with_it(void *unused) {
    (void)unused;
    EQ(pthread_mutex_lock(robust), 0);
    return NULL;
}

/* The kernel marks a lock in a page when its owner ends, and clears the word by which that is waited for. */
static void by_ends_of_threads(void) {
    pthread_t thread;
    EQ(pthread_create(&thread, NULL, dies_with_it, NULL), 0);
    EQ(pthread_join(thread, NULL), 0);
    EQ(pthread_mutex_lock(robust), EOWNERDEAD);
    EQ(pthread_mutex_consistent(robust), 0);
    EQ(pthread_mutex_unlock(robust), 0);
}

static void by_fork(void) {
    fflush(stdout);
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        see_all();
        for (int p = 0; p < PAGES; p += 3)
            renew(p);
        see_all();
        _exit(0);
    }
    EQ(t_wait(child), 0);
}

/* A large piece moves as a whole, and grows. */
static void by_moving(void) {
    int count = 40;
    unsigned char *at = mmap(NULL, (size_t)count * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(at != MAP_FAILED);
    for (int p = 0; p < count; p++)
        put(at + p * PAGE, (uint32_t)p + 1);
    t_spin(0.003);
    at = mremap(at, (size_t)count * PAGE, (size_t)count * 3 * PAGE, MREMAP_MAYMOVE);
    CHECK(at != MAP_FAILED);
    for (int p = 3 * count - 1; p >= 0; p--)
        see(at + p * PAGE, p < count ? (uint32_t)p + 1 : 0);
    EQ(munmap(at, (size_t)count * 3 * PAGE), 0);
}

static volatile int stop;

static void *writer(void *own) {
    unsigned char *mine = own;
    uint64_t ours = (uintptr_t)own;
    uint32_t value[OWN] = {0};
    while (!stop) {
        int p = (int)(t_random(&ours) % OWN);
        see(mine + p * PAGE, value[p]);
        if (t_random(&ours) % 16 == 0) {
            EQ(madvise(mine + p * PAGE, PAGE, MADV_DONTNEED), 0);
            value[p] = 0;
        } else {
            put(mine + p * PAGE, ++value[p]);
        }
    }
    for (int p = 0; p < OWN; p++)
        see(mine + p * PAGE, value[p]);
    return NULL;
}

/* A wait during which the registers of its other arguments hold anything but addresses. */
static void by_odd_registers(int ep) {
    struct epoll_event event;
    long result;
    register long r10 __asm__("r10") = 80, r8 __asm__("r8") = -1;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(SYS_epoll_wait), "D"((long)ep), "S"(&event), "d"(1L), "r"(r10), "r"(r8)
                     : "rcx", "r11", "memory");
    CHECK(result == 0 || result == -EINTR);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    int ep = epoll_create1(0);
    CHECK(ep != -1);
    int flags = MAP_PRIVATE | MAP_ANONYMOUS, rw = PROT_READ | PROT_WRITE;
    pages = mmap(NULL, (size_t)PAGES * PAGE, rw, flags, -1, 0);
    unsigned char *code = mmap(NULL, 8 * PAGE, rw | PROT_EXEC, flags, -1, 0);
    robust = mmap(NULL, PAGE, rw, flags, -1, 0);
    stack_t stack = {.ss_sp = mmap(NULL, 16 * PAGE, rw, flags, -1, 0), .ss_size = 16 * PAGE};
    CHECK(pages != MAP_FAILED && code != MAP_FAILED && (void *)robust != MAP_FAILED && stack.ss_sp != MAP_FAILED);
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind);
    pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST);
    EQ(pthread_mutex_init(robust, &kind), 0);
    EQ(sigaltstack(&stack, NULL), 0);
    struct sigaction action = {.sa_sigaction = handler, .sa_flags = SA_SIGINFO | SA_ONSTACK};
    EQ(sigaction(SIGUSR1, &action, NULL), 0);
    int fds[2];
    EQ(pipe(fds), 0);
    pthread_t threads[WRITERS];
    for (int w = 0; w < WRITERS; w++) {
        void *own = mmap(NULL, OWN * PAGE, rw, flags, -1, 0);
        CHECK(own != MAP_FAILED);
        EQ(pthread_create(&threads[w], NULL, writer, own), 0);
    }
    for (int n = 0; t_more(); n++) {
        for (int i = 0; i < 60; i++) {
            renew(below(PAGES));
            drop(below(PAGES), 1 + below(12));
            map_anew(below(PAGES), 1 + below(6));
            for (int more = 0; more < 30; more++)
                renew(below(PAGES));
            by_calls(fds);
            by_local_calls();
            by_code(code, n + i);
            if (i % 10 == 0)
                by_signals();
        }
        by_moving();
        by_odd_registers(ep);
        by_ends_of_threads();
        deep(DEEP, (uint64_t)n);
        see_all();
        if (n % 4 == 0)
            by_fork();
    }
    see_all();
    stop = 1;
    for (int w = 0; w < WRITERS; w++)
        EQ(pthread_join(threads[w], NULL), 0);
    t_ok(__FILE__);
}
