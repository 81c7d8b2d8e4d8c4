// Prints the results of the syscalls that argv[1] selects.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SHOW(call) printf("%s: %d\n", #call, (call) < 0 ? errno : 0)

static volatile sig_atomic_t handled;
static void count(int signal) { handled++; }

static void messages(void) {
    long message[2] = {1};
    int queue = msgget(IPC_PRIVATE, 0600);
    SHOW(msgsnd(queue, message, -1, IPC_NOWAIT));
    SHOW(msgsnd(queue, (void *)8, -1, IPC_NOWAIT));
    SHOW(msgsnd(queue, message, 1 << 30, IPC_NOWAIT));
    msgctl(queue, IPC_RMID, 0);
}

static void masks(void) {
    unsigned long *nodes = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    long sizes[] = {0, 1, 2, 64, 65, 66, 32769, 32770, -1};
    nodes[0] = 1;
    for (int i = 0; i < 9; i++)
        SHOW(syscall(SYS_migrate_pages, 0, sizes[i], nodes, nodes));
    SHOW(syscall(SYS_migrate_pages, -1, 64L, nodes, nodes));
    SHOW(syscall(SYS_migrate_pages, 0, 64L, nodes, 8L));
}

static void procmap(void) {
    char name[4096] = "";
    // struct procmap_query: size, query_addr, vma_name_size and vma_name_addr.
    uint64_t query[13] = {sizeof query, [2] = (uintptr_t)procmap, [10] = sizeof name, (uintptr_t)name};
    SHOW(ioctl(open("/proc/self/maps", O_RDONLY), 0xc0686611, query));
    puts(name);
}

static void clocks(void) {
    int ids[] = {0, 1, 3, 4, 5, 6, 7, 10, 11, 99, -5};
    for (int i = 0; i < 11; i++)
        for (int flags = 0; flags <= TIMER_ABSTIME; flags++)
            SHOW(syscall(SYS_clock_nanosleep, ids[i], flags, &(struct timespec){0, 1000}, 0L));
    // An idle process uses no CPU time, so only the signal ends this sleep.
    signal(SIGALRM, count);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 400000}, {0, 400000}}, 0);
    SHOW(syscall(SYS_clock_nanosleep, CLOCK_PROCESS_CPUTIME_ID, 0, &(struct timespec){0, 300000000}, 0L));
    signal(SIGALRM, SIG_IGN);
}

static void sigchld(void) {
    signal(SIGCHLD, count);
    for (int i = 0; i < 10; i++) {
        i % 2 ? kill(getpid(), SIGCHLD) : syscall(SYS_tgkill, getpid(), getpid(), SIGCHLD);
        printf("%d\n", handled);
    }
}

// The period is shorter than a remote signal or a large forwarded read takes.
static void fast_timer(void) {
    static char buffer[1 << 20];
    int fd = open("/dev/zero", O_RDONLY), failed = 0;
    signal(SIGALRM, count);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 60}, {0, 60}}, 0);
    for (int i = 0; i < 100 || !handled; i++)
        failed += read(fd, buffer, sizeof buffer) <= 0;
    signal(SIGALRM, SIG_IGN);
    printf("%d\n", failed);
}

int main(int argc, char **argv) {
    if (!strcmp(argv[1], "msgsnd")) messages();
    else if (!strcmp(argv[1], "migrate_pages")) masks();
    else if (!strcmp(argv[1], "procmap")) procmap();
    else if (!strcmp(argv[1], "clocks")) clocks();
    else if (!strcmp(argv[1], "sigchld")) sigchld();
    else if (!strcmp(argv[1], "fast_timer")) fast_timer();
    else return 2;
}
