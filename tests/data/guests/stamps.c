// libs: -lpthread
// variants: static
/* Threads that each write, drop, map anew, protect, move and hand to calls the pages of an area of their own, while the process forks now and
 * then. Each page holds its number and how often it was written: one that is older than it should be is told from one that was lost. */
#include "t.h"
#include <pthread.h>

enum { PAGE = 4096, PAGES = 640, THREADS = 4, STEP = 512, MOST = 24 };

struct area {
    pthread_t thread;
    unsigned char *pages, *aside;
    uint64_t seed;
    /* How often each was written; 0: it holds zeros. */
    uint32_t times[PAGES];
    uint32_t count;
    int number, pipe[2];
};

static struct area areas[THREADS];
static volatile int stop;
/* Whoever forks lets the others come to a point where what they know is true. */
static pthread_rwlock_t quiet = PTHREAD_RWLOCK_INITIALIZER;

static int below(struct area *a, int n) { return (int)(t_random(&a->seed) % (unsigned)n); }

static unsigned char *page_of(struct area *a, int p) { return a->pages + (size_t)p * PAGE; }

static uint64_t stamp(struct area *a, int p) {
    return a->times[p] ? (uint64_t)a->number << 56 | (uint64_t)p << 32 | a->times[p] : 0;
}

static void see(struct area *a, int p) {
    uint64_t wanted = stamp(a, p), there;
    for (int at = 0; at < PAGE; at += STEP) {
        memcpy(&there, page_of(a, p) + at, 8);
        if (there == wanted)
            continue;
        fprintf(stderr, "FAIL stamps: thread %d, page %d (%p + %d): %#llx instead of %#llx\n", a->number, p,
                (void *)page_of(a, p), at, (unsigned long long)there, (unsigned long long)wanted);
        _exit(1);
    }
}

static void put(struct area *a, int p) {
    see(a, p);
    a->times[p] = ++a->count;
    uint64_t value = stamp(a, p);
    for (int at = 0; at < PAGE; at += STEP)
        memcpy(page_of(a, p) + at, &value, 8);
}

static void see_all(struct area *a) {
    for (int i = 0; i < PAGES; i++)
        see(a, i * 171 % PAGES);
}

static void empty(struct area *a, int p, int count) { memset(a->times + p, 0, (size_t)count * sizeof *a->times); }

static void map_anew(struct area *a, int p, int count) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED;
    if (below(a, 2))
        EQ(munmap(page_of(a, p), (size_t)count * PAGE), 0);
    CHECK(mmap(page_of(a, p), (size_t)count * PAGE, PROT_READ | PROT_WRITE, flags, -1, 0) == page_of(a, p));
    empty(a, p, count);
}

static void protect(struct area *a, int p, int count) {
    EQ(mprotect(page_of(a, p), (size_t)count * PAGE, below(a, 2) ? PROT_NONE : PROT_READ), 0);
    for (int more = 0; more < 20; more++)
        put(a, (p + count + below(a, PAGES - count)) % PAGES);
    EQ(mprotect(page_of(a, p), (size_t)count * PAGE, PROT_READ | PROT_WRITE), 0);
    for (int i = 0; i < count; i++)
        see(a, p + i);
}

/* To a place that is its own, as other threads would find what is free, and back from there; by pages, as memory that was mapped in pieces
 * cannot be moved at once. */
static void move(struct area *a, int p, int count) {
    int fixed = MREMAP_MAYMOVE | MREMAP_FIXED;
    for (int i = p; i < p + count; i++) {
        CHECK(mremap(page_of(a, i), PAGE, PAGE, fixed, a->aside) == a->aside);
        CHECK(mremap(a->aside, PAGE, PAGE, fixed, page_of(a, i)) == page_of(a, i));
        see(a, i);
    }
}

static void by_call(struct area *a, int p, int q) {
    EQ(write(a->pipe[1], page_of(a, p), PAGE), PAGE);
    EQ(read(a->pipe[0], page_of(a, q), PAGE), PAGE);
    uint32_t was = a->times[q];
    uint64_t there;
    memcpy(&there, page_of(a, q), 8);
    EQ(there, stamp(a, p));
    a->times[q] = was;
    uint64_t value = stamp(a, q);
    for (int at = 0; at < PAGE; at += STEP)
        memcpy(page_of(a, q) + at, &value, 8);
}

static void step(struct area *a) {
    int p = below(a, PAGES - MOST), count = 1 + below(a, MOST);
    int what = below(a, 200);
    for (int i = 0; i < 12; i++)
        put(a, below(a, PAGES));
    for (int i = 0; i < 12; i++)
        see(a, below(a, PAGES));
    if (what < 10) {
        EQ(madvise(page_of(a, p), (size_t)count * PAGE, MADV_DONTNEED), 0);
        empty(a, p, count);
    } else if (what < 16) {
        map_anew(a, p, count);
    } else if (what < 22) {
        protect(a, p, count);
    } else if (what < 24) {
        move(a, p, count % 4);
    } else if (what < 34) {
        by_call(a, p, below(a, PAGES));
    }
    if (what == 199)
        see_all(a);
}

static void *work(void *given) {
    struct area *a = given;
    while (!stop) {
        EQ(pthread_rwlock_rdlock(&quiet), 0);
        step(a);
        EQ(pthread_rwlock_unlock(&quiet), 0);
    }
    see_all(a);
    return NULL;
}

static void by_fork(void) {
    EQ(pthread_rwlock_wrlock(&quiet), 0);
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        for (int n = 0; n < THREADS; n++) {
            see_all(&areas[n]);
            for (int p = 0; p < PAGES; p += 7)
                put(&areas[n], p);
        }
        _exit(0);
    }
    EQ(pthread_rwlock_unlock(&quiet), 0);
    EQ(t_wait(child), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    pthread_rwlockattr_t kind;
    pthread_rwlockattr_init(&kind);
    pthread_rwlockattr_setkind_np(&kind, PTHREAD_RWLOCK_PREFER_WRITER_NONRECURSIVE_NP);
    EQ(pthread_rwlock_init(&quiet, &kind), 0);
    for (int n = 0; n < THREADS; n++) {
        struct area *a = &areas[n];
        a->number = n + 1, a->seed = 88172645463325252u + (uint64_t)n;
        a->pages = mmap(NULL, (size_t)PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        a->aside = mmap(NULL, PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        CHECK(a->pages != MAP_FAILED && a->aside != MAP_FAILED);
        EQ(pipe(a->pipe), 0);
        for (int p = 0; p < PAGES; p++)
            put(a, p);
    }
    EQ(pthread_rwlock_wrlock(&quiet), 0);
    for (int n = 0; n < THREADS; n++)
        EQ(pthread_create(&areas[n].thread, NULL, work, &areas[n]), 0);
    EQ(pthread_rwlock_unlock(&quiet), 0);
    while (t_more()) {
        t_sleep(0.1);
        by_fork();
    }
    stop = 1;
    for (int n = 0; n < THREADS; n++)
        EQ(pthread_join(areas[n].thread, NULL), 0);
    t_ok(__FILE__);
}
