// A large file of which little is used: its contents are there when they are needed, wherever the process is, also for its kernel.
#include <setjmp.h>

#include "t.h"

#define PAGE 4096UL
#define SIZE (24UL << 20)
#define PAGES (SIZE / PAGE - 1)
/* The one behind them changes. */
#define LAST PAGES
/* What remains mapped at last is sent with the process. */
#define KEPT 1500UL

/* What a page begins with; the last bytes are the same. */
static uint64_t word(uint64_t page) { return page % 7 == 0 ? 0 : (page + 1) * 0x9e3779b97f4a7c15u; }

static int file(const char *name) {
    static uint64_t buffer[PAGE / 8];
    int fd = open(name, O_RDWR | O_CREAT | O_TRUNC, 0600);
    CHECK(fd >= 0);
    for (uint64_t page = 0; page <= LAST; page++) {
        buffer[0] = buffer[PAGE / 8 - 1] = word(page);
        CHECK(t_write_all(fd, buffer, PAGE));
    }
    EQ(close(fd), 0);
    fd = open(name, O_RDONLY);
    CHECK(fd >= 0);
    return fd;
}

static char *map(int fd, int prot) {
    char *got = mmap(NULL, SIZE, prot, MAP_PRIVATE, fd, 0);
    CHECK(got != MAP_FAILED);
    return got;
}

static void is(const char *at, uint64_t page) {
    EQ(*(const uint64_t *)(at + page * PAGE), word(page));
    EQ(*(const uint64_t *)(at + page * PAGE + PAGE - 8), word(page));
}

/* What is written at home is seen in the mapping, and moves with it. */
static void changes(const char *name, const char *at, uint64_t value) {
    int fd = open(name, O_WRONLY);
    EQ(pwrite(fd, &value, 8, LAST * PAGE), 8);
    EQ(close(fd), 0);
    // 0 is home; there is no such thing without mosrun.
    if (open("/proc/self/whereami", O_CREAT, 0) <= 0) {
        t_spin(0.002);
        EQ(*(const uint64_t *)(at + LAST * PAGE), value);
    }
}

static sigjmp_buf behind;
static volatile int expected;

static void bus(int signo, siginfo_t *info, void *context) {
    (void)context;
    if (!expected)
        t_fail(__FILE__, __LINE__, "a page of the file is not there");
    EQ(signo, SIGBUS);
    EQ(info->si_code, BUS_ADRERR);
    siglongjmp(behind, 1);
}

/* What a page begins with, or -1 where there is none. */
static uint64_t there(const char *at) {
    volatile uint64_t found = -1;
    expected = 1;
    if (sigsetjmp(behind, 1) == 0)
        found = *(volatile const uint64_t *)at;
    expected = 0;
    return found;
}

/* The file is shorter than its mapping from the beginning, or since it was cut. */
static void ends(int fd) {
    int copy = open("ends", O_RDWR | O_CREAT | O_TRUNC, 0600);
    CHECK(copy >= 0);
    for (off_t done = 0; done < (off_t)SIZE;)
        CHECK(sendfile(copy, fd, &done, SIZE - done) > 0);
    char *at = mmap(NULL, SIZE + 2 * PAGE, PROT_READ, MAP_PRIVATE, copy, 0);
    CHECK(at != MAP_FAILED);
    is(at, 5);
    EQ(there(at + SIZE + PAGE), -1);
    is(at, 9);
    EQ(ftruncate(copy, SIZE / 2), 0);
    t_spin(0.002);
    // Elsewhere it may have come before.
    uint64_t last = there(at + (LAST - 1) * PAGE);
    if (last != -1UL) {
        CHECK(open("/proc/self/whereami", O_CREAT, 0) >= 0);
        EQ(last, word(LAST - 1));
    }
    EQ(munmap(at, SIZE + 2 * PAGE) | close(copy) | unlink("ends"), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGBUS, bus, 0);
    // As much memory as makes a process move while it runs.
    static char large[9 << 20];
    memset(large, 1, sizeof large);
    int fd = file("needed"), pair[2];
    EQ(pipe(pair), 0);
    uint64_t seed = 5, got;
    while (t_more()) {
        ends(fd);
        char *at = map(fd, PROT_READ | PROT_WRITE), *other = map(fd, PROT_READ);
        for (int round = 0; round < 12; round++) {
            uint64_t page = t_random(&seed) % PAGES, changed = t_random(&seed) % PAGES;
            is(at, page);
            // A page that is written before it is read.
            *(uint64_t *)(at + changed * PAGE + 64) = changed;
            is(at, changed);
            t_spin(0.002);
            EQ(*(uint64_t *)(at + changed * PAGE + 64), changed);
            // The other mapping shows the file all the same.
            is(other, changed);
            EQ(*(uint64_t *)(other + changed * PAGE + 64), 0);
            // And one that only a call looks at.
            page = t_random(&seed) % PAGES;
            EQ(write(pair[1], other + page * PAGE, 8), 8);
            EQ(read(pair[0], &got, 8), 8);
            EQ(got, word(page));
            for (uint64_t next = page; next < page + 40 && next < PAGES; next++)
                is(other, next);
            changes("needed", other, round % 2 ? 0 : seed);
        }
        EQ(munmap(at, SIZE) | munmap(other + KEPT * PAGE, SIZE - KEPT * PAGE), 0);
        EQ(mprotect(other, KEPT / 2 * PAGE, PROT_NONE), 0);
        t_spin(0.02);
        EQ(mprotect(other, KEPT / 2 * PAGE, PROT_READ), 0);
        for (uint64_t page = 0; page < KEPT; page++)
            is(other, page);
        EQ(munmap(other, KEPT * PAGE), 0);
    }
    EQ(unlink("needed"), 0);
    t_ok(__FILE__);
}
