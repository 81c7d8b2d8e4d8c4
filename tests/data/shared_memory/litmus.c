/* Usage: litmus CASE ROUNDS
 * Memory ordering and atomicity between three processes: at home, on node 2 and on node 3. */
#include "shm.h"
#include <stdatomic.h>

enum { PROCESSES = 3 };

static struct {
    volatile long data[PROCESSES], flag[PROCESSES], turn, protected;
    volatile uint64_t pattern;
    volatile unsigned char bytes[64], saw[PROCESSES][PROCESSES];
    _Atomic long added, exchanged, total, finished;
    pthread_barrier_t barrier;
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    sem_t semaphores[PROCESSES];
} *shared;

static int me, next, rounds, pipes[PROCESSES][2];

static void barrier(void) { pthread_barrier_wait(&shared->barrier); }

/* Process 0 is much faster at home, so it runs in bursts until the others have finished. */
static int more(long done) {
    if (me == 0) {
        if (done % 256 == 0)
            t_sleep(0.0001);
        return shared->finished < PROCESSES - 1;
    }
    if (done == rounds)
        shared->finished++;
    return done < rounds;
}

static void message_passing(void) {
    long last[PROCESSES] = {0};
    for (long i = 0; more(i); i++) {
        shared->data[me] = i + 1;
        shared->flag[me] = i + 1;
        for (int other = next; other != me; other = (other + 1) % PROCESSES) {
            long flag = shared->flag[other], data = shared->data[other];
            CHECK(data >= flag);
            CHECK(flag >= last[other]);
            last[other] = flag;
        }
    }
    barrier();
    EQ(shared->flag[1] + shared->flag[2], 2 * rounds);
}

static void store_buffering(void) {
    uint64_t seed = me + 1;
    for (long i = 1; i <= rounds; i++) {
        t_sleep(t_random(&seed) % 500 / 1e6);
        shared->flag[me] = i;
        asm volatile("mfence" ::: "memory");
        for (int other = next; other != me; other = (other + 1) % PROCESSES)
            shared->saw[me][other] = shared->flag[other] == i;
        barrier();
        CHECK(shared->saw[me][next] || shared->saw[next][me]);
        barrier();
    }
}

static void counters(void) {
    long i;
    for (i = 0; more(i); i++) {
        shared->added++;
        /* Bounded at home too: a remote loop could otherwise fail forever. */
        for (long old = 0; i < rounds && !atomic_compare_exchange_strong(&shared->exchanged, &old, old + 1);)
            ;
    }
    shared->total += i;
    shared->data[me] = i < rounds ? i : rounds;
    barrier();
    EQ(shared->added, shared->total);
    EQ(shared->exchanged, shared->data[0] + 2 * rounds);
}

__attribute__((target("avx512bw"))) static void masked_store(int value) {
    asm volatile("kmovq %1, %%k1; vpbroadcastb %2, %%zmm0; vmovdqu8 %%zmm0, %0%{%%k1%}"
                 : "+m"(shared->bytes) : "r"(0x101L << me), "r"(value) : "k1", "xmm0");
}

/* An aligned store is indivisible, and no store rewrites the bytes next to it. */
static void tearing(void) {
    const uint64_t ones = 0x0101010101010101;
    for (long i = 0; more(i); i++) {
        EQ(shared->bytes[me], i % 256);
        if (i % 2 && __builtin_cpu_supports("avx512bw"))
            masked_store(i + 1);
        else
            shared->bytes[me] = i + 1;
        shared->pattern = i % 256 * ones;
        uint64_t pattern = shared->pattern;
        EQ(pattern, pattern % 256 * ones);
    }
}

/* A lost wake-up blocks all three processes. */
static void wakeups(void) {
    for (long i = me; i < rounds * PROCESSES; i += PROCESSES) {
        EQ(sem_wait(&shared->semaphores[me]), 0);
        EQ(shared->protected++, i);
        EQ(sem_post(&shared->semaphores[next]), 0);
    }
    for (long i = me; i < rounds * PROCESSES; i += PROCESSES) {
        EQ(pthread_mutex_lock(&shared->mutex), 0);
        while (shared->turn != i)
            EQ(pthread_cond_wait(&shared->changed, &shared->mutex), 0);
        shared->turn++;
        EQ(pthread_cond_broadcast(&shared->changed), 0);
        EQ(pthread_mutex_unlock(&shared->mutex), 0);
    }
}

/* A process that sees a store also sees the file and pipe I/O that preceded it. */
static void io_ordering(void) {
    int in = open("log", O_RDONLY), out = open("log", O_WRONLY | O_APPEND);
    for (long i = me, value; i < rounds * PROCESSES; i += PROCESSES) {
        struct stat status;
        /* Fills the guest's caches. The wait makes no syscall that would invalidate them. */
        EQ(stat("log", &status), 0);
        while (shared->turn != i)
            me ? sched_yield() : usleep(200);
        EQ(stat("log", &status), 0);
        EQ(status.st_size, i * sizeof i);
        if (i > 0) {
            EQ(pread(in, &value, sizeof i, (i - 1) * sizeof i), sizeof i);
            EQ(value, i - 1);
            EQ(read(pipes[me][0], &value, sizeof i), sizeof i);
            EQ(value, i - 1);
        }
        EQ(write(i % 2 ? out : pipes[next][1], &i, sizeof i), sizeof i);
        EQ(write(i % 2 ? pipes[next][1] : out, &i, sizeof i), sizeof i);
        shared->turn = i + 1;
    }
}

static int run_case(int argc, char **argv) {
    CASE(message_passing);
    CASE(store_buffering);
    CASE(counters);
    CASE(tearing);
    CASE(wakeups);
    CASE(io_ordering);
    NO_SUCH_CASE;
}

static void initialize(void) {
    shared = map_file(PAGE);
    close(new_file("log", 0));
    pthread_barrierattr_t barrier;
    pthread_barrierattr_init(&barrier);
    pthread_barrierattr_setpshared(&barrier, PTHREAD_PROCESS_SHARED);
    EQ(pthread_barrier_init(&shared->barrier, &barrier, PROCESSES), 0);
    pthread_condattr_t condition;
    pthread_condattr_init(&condition);
    pthread_condattr_setpshared(&condition, PTHREAD_PROCESS_SHARED);
    EQ(pthread_cond_init(&shared->changed, &condition), 0);
    init_mutex(&shared->mutex, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE);
    for (int i = 0; i < PROCESSES; i++) {
        EQ(sem_init(&shared->semaphores[i], 1, i == 0), 0);
        EQ(pipe2(pipes[i], O_NONBLOCK), 0);
    }
}

int main(int argc, char **argv) {
    EQ(argc, 3);
    rounds = atoi(argv[2]);
    initialize();
    for (me = 0; me < PROCESSES; me++)
        if (!spawn()) {
            next = (me + 1) % PROCESSES;
            migrate(me ? me + 1 : HOME);
            barrier();
            run_case(argc, argv);
            CHECK(stayed());
            return 0;
        }
    for (int status; wait(&status) > 0;)
        EQ(status, 0);
}
