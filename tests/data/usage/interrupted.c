/* Prints how often fopen and getrusage fail during 1000 signals whose handler lacks SA_RESTART.
 * Then waits for the end of its input. */
#include <signal.h>
#include <stdio.h>
#include <sys/resource.h>
#include <unistd.h>

static volatile sig_atomic_t arrived;
static void note(int number) { arrived = number; }

int main(void) {
    struct sigaction action = {.sa_handler = note};
    struct rusage usage;
    int opens = 0, usages = 0;
    sigaction(SIGALRM, &action, 0);
    for (int round = 0; round < 1000; round++) {
        arrived = 0;
        ualarm(20 + round % 100, 0);
        while (!arrived) {
            FILE *file = fopen("/etc/passwd", "r");
            if (file) fclose(file); else opens++;
            usages += getrusage(RUSAGE_SELF, &usage) < 0;
        }
    }
    printf("%d %d\n", opens, usages);
    fflush(stdout);
    return getchar() != EOF;
}
