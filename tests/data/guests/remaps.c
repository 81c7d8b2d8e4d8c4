// libs: -lpthread
/* What one call has mapped stays one area, whenever its process is looked at on its way: `mremap` of it never fails. Areas of changing sizes
 * take each other's places all the time, in a process that is large enough to be sent while it runs on. Other threads wait meanwhile,
 * and notice none of the stops by which new areas come to be watched. */
#include "t.h"
#include <pthread.h>
#include <sys/epoll.h>

enum { PAGE = 4096, BALLAST = 12 << 20, LARGE = 1 << 20, OWN = MAP_PRIVATE | MAP_ANONYMOUS, OPEN = PROT_READ | PROT_WRITE };

static volatile int stop;
static int ends[2];
static char bytes[1 << 18];

static void *waiter(void *unused) {
    int epoll = epoll_create1(0);
    struct epoll_event event;
    while (!stop) {
        struct t_begin begin = t_begins();
        EQ(epoll_wait(epoll, &event, 1, 30), 0);
        CHECK(t_has_passed(begin, 0.03));
    }
    return unused;
}

/* It is in the middle of a transfer nearly always. */
static void *writer(void *unused) {
    while (!stop)
        EQ(write(ends[1], bytes, sizeof bytes), sizeof bytes);
    close(ends[1]);
    return unused;
}

/* Between pages that nobody may touch, so that it becomes one with no neighbour. */
static char *map_in(char *room, size_t len, int value) {
    char *at = mmap(room + PAGE, len, OPEN, OWN | MAP_FIXED, -1, 0);
    CHECK(at != MAP_FAILED);
    at[0] = at[len - 1] = (char)value;
    return at;
}

static void grow_and_drop(char *at, size_t len, int value) {
    char *grown = mremap(at, len, 2 * len, MREMAP_MAYMOVE | MREMAP_FIXED, at + 2 * LARGE);
    CHECK(grown != MAP_FAILED);
    EQ(grown[0], value);
    EQ(grown[len - 1], value);
    CHECK(mmap(at, 4 * LARGE, PROT_NONE, OWN | MAP_FIXED, -1, 0) == at);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    char *ballast = mmap(NULL, BALLAST, OPEN, OWN, -1, 0);
    char *room = mmap(NULL, 10 * LARGE, PROT_NONE, OWN, -1, 0);
    CHECK(ballast != MAP_FAILED && room != MAP_FAILED);
    memset(ballast, 1, BALLAST);
    EQ(pipe(ends), 0);
    pthread_t threads[2];
    EQ(pthread_create(&threads[0], NULL, waiter, NULL), 0);
    EQ(pthread_create(&threads[1], NULL, writer, NULL), 0);
    uint64_t seed = 88172645463325252u;
    static char part[1 << 16];
    while (t_more()) {
        int value = 1 + (int)(t_random(&seed) % 100);
        char *large = memset(map_in(room + 5 * LARGE, LARGE, value), value, LARGE);
        for (int i = 0; i < 200; i++) {
            size_t len = (1 + t_random(&seed) % 64) * PAGE;
            grow_and_drop(map_in(room, len, value), len, value);
        }
        for (size_t at = 0; at < LARGE; at += PAGE)
            EQ(large[at], value);
        grow_and_drop(large, LARGE, value);
        CHECK(read(ends[0], part, sizeof part) > 0);
    }
    stop = 1;
    while (read(ends[0], part, sizeof part) > 0)
        ;
    for (int t = 0; t < 2; t++)
        EQ(pthread_join(threads[t], NULL), 0);
    t_ok(__FILE__);
}
