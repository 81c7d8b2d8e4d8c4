// Waits for a child, which computes when a file is there, and says whether it was told of all that the child used.
// The file; with a second argument it is the child's child that computes.
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static double used(void) {
    struct timespec now;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void compute(const char *when, int to) {
    while (access(when, F_OK) != 0)
        usleep(2000);
    volatile unsigned word = 1;
    double now;
    while ((now = used()) < 0.2)
        for (int i = 0; i < 100000; i++)
            word = word * 3 + 1;
    if (write(to, &now, sizeof now) != sizeof now)
        _exit(3);
    _exit(0);
}

int main(int argc, char **argv) {
    int ends[2];
    if (argc < 2 || pipe(ends))
        return 2;
    pid_t child = fork();
    if (child == 0 && argc > 2) {
        pid_t grandchild = fork();
        if (grandchild != 0) {
            printf("%d\n", grandchild), fflush(stdout);
            _exit(waitpid(grandchild, NULL, 0) != grandchild);
        }
    }
    if (child == 0)
        compute(argv[1], ends[1]);
    if (argc == 2)
        printf("%d\n", child), fflush(stdout);
    struct rusage usage;
    int status;
    double told;
    if (wait4(child, &status, 0, &usage) != child || status != 0 || read(ends[0], &told, sizeof told) != sizeof told)
        return 4;
    double got = usage.ru_utime.tv_sec + usage.ru_stime.tv_sec + (usage.ru_utime.tv_usec + usage.ru_stime.tv_usec) / 1e6;
    if (got >= told - 0.001)
        printf("all\n");
    else
        printf("%f of %f\n", got, told);
    return 0;
}
