// Computes for 0.2 s on each of three nodes, carrying 8 MB. On the last, writes 4 MB and is killed.
#include <fcntl.h>
#include <signal.h>
#include <sys/random.h>
#include <time.h>
#include <unistd.h>

static char data[8000000];

int main(void) {
    getrandom(data, sizeof data, 0);
    for (int node = 1; node <= 3; node++) {
        open("/proc/self/migrate", O_WRONLY | O_CREAT, node);
        for (clock_t end = clock() + CLOCKS_PER_SEC / 5; clock() < end;)
            for (volatile int i = 0; i < 1000000; i++) {}
    }
    write(1, data, sizeof data / 2);
    kill(getpid(), SIGKILL);
}
