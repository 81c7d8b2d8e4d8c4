/* A task that is runnable until SIGURG arrives. On the servers it yields, so that many fit on one CPU. */
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <x86intrin.h>

static volatile sig_atomic_t stopped;

static void stop(int number) { stopped = number; }

/* The real CPU, which getcpu(2) hides from a remote process. */
static int physical_cpu(void) {
    unsigned node_and_cpu;
    __rdtscp(&node_and_cpu);
    return node_and_cpu % 4096;
}

int spin(int task) {
    int home = atoi(getenv("HOME_CPU"));
    signal(SIGURG, stop);
    while (!stopped)
        if (physical_cpu() != home)
            sched_yield();
    signal(SIGURG, SIG_DFL);
    return task * task;
}

int main(int argc, char **argv) { printf("%d\n", spin(atoi(argv[argc - 1]))); }
