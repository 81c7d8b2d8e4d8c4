// A signal that comes just as a call begins to wait: its handler brings what that waits for.
#include "t.h"
#include <poll.h>
#include <sys/socket.h>
#include <sys/time.h>

static int ends[2];

static void bring(int signal, siginfo_t *info, void *context) {
    (void)signal, (void)info, (void)context;
    EQ(write(ends[1], "x", 1), 1);
}

// Once, within the next third of a millisecond.
static void soon(uint64_t *state) {
    struct itimerval timer = {.it_value = {0, 1 + (long)(t_random(state) % 300)}};
    EQ(setitimer(ITIMER_REAL, &timer, NULL), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGALRM, bring, SA_RESTART);
    uint64_t state = 4711;
    char *data = mmap(NULL, 16 << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    CHECK(data != MAP_FAILED);
    while (t_more()) {
        EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
        // Larger ones than before, each of which needs more room.
        for (size_t size = 100; size < 16 << 20; size += size / 2) {
            soon(&state);
            EQ(read(ends[0], data, size), 1);
            soon(&state);
            EQ(recv(ends[0], data, size, 0), 1);
            soon(&state);
            struct pollfd wanted = {ends[0], POLLIN, 0};
            while (poll(&wanted, 1, -1) == -1)
                EQ(errno, EINTR);
            EQ(read(ends[0], data, 1), 1);
        }
        close(ends[0]), close(ends[1]);
    }
    t_ok(__FILE__);
}
