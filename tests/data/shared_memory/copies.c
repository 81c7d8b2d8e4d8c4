/* Loops of vector stores, which the host interprets. */
#include "shm.h"

enum { SIZE = 600000, ROOM = SIZE + 2 * PAGE };

static unsigned char source[ROOM] __attribute__((aligned(PAGE))), expected[ROOM], found[ROOM];

static unsigned char *start(void) {
    for (unsigned i = 0; i < ROOM; i++)
        source[i] = i * 2654435761u >> 24;
    unsigned char *shared = map_file(ROOM);
    migrate(2);
    return shared;
}

static void compare(void) {
    EQ(pread(shared_fd, found, ROOM, 0), ROOM);
    CHECK(!memcmp(found, expected, ROOM));
    CHECK(stayed());
}

/* glibc copies backwards if both have nearly the same offset in their pages. */
static void library(void) {
    unsigned char *shared = start();
    for (int offset = 64; offset < PAGE; offset += 2049) {
        memcpy(shared + offset, source + 3, SIZE);
        memcpy(expected + offset, source + 3, SIZE);
        compare();
    }
    memset(shared + 5, 7, SIZE);
    memset(expected + 5, 7, SIZE);
    compare();
}

struct state {
    unsigned long a, b, flags, skipped;
    unsigned char vector[16];
};

#define SKIP(jump, bit) "cmp %1, %0; " jump " 1f; add $1 << " #bit ", %3; 1:"
#define AFTER_STORES(name, code) \
    static void name(void *to, struct state *s) { \
        asm volatile("lea -128(%%rsp), %%rsp; movups (%6), %%xmm0; movups %%xmm0, 8(%5);" \
                     "movups 4090(%6), %%xmm0; movups %%xmm0, (%5);" SKIP("je", 0) SKIP("jne", 1) SKIP("jb", 2) \
                         SKIP("jae", 3) SKIP("jbe", 4) SKIP("ja", 5) SKIP("jl", 6) SKIP("jge", 7) SKIP("jle", 8) \
                             SKIP("jg", 9) "cmp %0, %1;" code "; pushf; pop %2; lea 128(%%rsp), %%rsp; movups %%xmm0, %4" \
                     : "+&r"(s->a), "+&r"(s->b), "=&r"(s->flags), "+&r"(s->skipped), "=m"(s->vector) \
                     : "r"(to), "r"(source) \
                     : "xmm0", "memory"); \
    }
AFTER_STORES(add, "add %1, %0")
AFTER_STORES(subtract, "sub %k1, %k0")
AFTER_STORES(immediate, "sub $-128, %0; mov $-1, %k1")
AFTER_STORES(increment, "inc %0")
AFTER_STORES(decrement, "dec %k0")

/* The CPU runs the same code on private memory. */
static void registers(void) {
    void (*functions[])(void *, struct state *) = {add, subtract, immediate, increment, decrement};
    unsigned long values[] = {0, 1, 1ul << 31, -1ul >> 1, -1};
    unsigned char *shared = start();
    for (int i = 0; i < 125; i++) {
        struct state native = {.a = values[i % 5], .b = values[i / 5 % 5]}, remote = native;
        functions[i / 25](expected, &native);
        functions[i / 25](shared, &remote);
        CHECK(!memcmp(&native, &remote, sizeof native));
    }
    compare();
}

static unsigned char *end;

static void on_sigbus(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)context;
    _exit(info->si_addr != end || file_byte(8 * PAGE - 1) != 255);
}

static void truncated(void) {
    unsigned char *shared = start();
    sized(shared_fd, 8 * PAGE);
    end = shared + 8 * PAGE;
    sigaction(SIGBUS, &(struct sigaction){.sa_sigaction = on_sigbus, .sa_flags = SA_SIGINFO}, NULL);
    asm volatile("pcmpeqb %%xmm0, %%xmm0; 1: movaps %%xmm0, (%0); add $16, %0; jmp 1b" : "+r"(shared) : : "xmm0", "memory");
}

int main(int argc, char **argv) {
    CASE(library);
    CASE(registers);
    CASE(truncated);
    NO_SUCH_CASE;
}
