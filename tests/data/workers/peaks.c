// Prints whether ru_maxrss covers memory that was used on node 2 only.
#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

static void go(int node) {
    if (open("/proc/self/whereami", O_RDONLY) != node) open("/proc/self/migrate", O_WRONLY | O_CREAT, node);
    if (open("/proc/self/whereami", O_RDONLY) != node) exit(2);
}

static void use(long megabytes) {
    go(2);
    char *data = mmap(0, megabytes << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    memset(data, 1, megabytes << 20);
    munmap(data, megabytes << 20);
}

static void expect(const char *what, struct rusage *usage, long megabytes) {
    long found = usage->ru_maxrss >> 10;
    if (found < megabytes - 1 || found > megabytes + 5) printf("%s: %ld MB, not %ld\n", what, found, megabytes);
}

static void expect_of(int who, const char *what, long megabytes) {
    struct rusage usage;
    // The host answers the second from its cache.
    for (int i = 0; i < 2; i++) getrusage(who, &usage), expect(what, &usage, megabytes);
}

static void child(const char *how, long megabytes) {
    if (!fork()) {
        use(megabytes);
        if (!strcmp(how, "exec")) execl("/bin/true", "true", NULL);
        if (!strcmp(how, "return")) go(0);
        if (!strcmp(how, "signal")) raise(SIGTERM);
        _exit(0);
    }
    int status;
    struct rusage usage;
    if (wait4(-1, &status, 0, &usage) < 0 || status != (strcmp(how, "signal") ? 0 : SIGTERM)) exit(3);
    expect(how, &usage, megabytes);
}

int main(int argc, char **argv) {
    // A child does not inherit the peaks of mosrun.
    if (fork()) return wait(NULL) < 0;
    go(atoi(argv[argc - 1]));
    child("exit", 1);
    if (!fork()) use(8), _exit(0);
    wait(NULL);
    expect_of(RUSAGE_CHILDREN, "short child", 8);
    // These are often reaped before home has heard of them.
    for (int i = 0; i < 8; i++) child("signal", 10);
    expect_of(RUSAGE_CHILDREN, "killed children", 10);
    child("exit", 40), child("exec", 16), child("return", 24), child("signal", 32);
    expect_of(RUSAGE_CHILDREN, "children", 40);
    use(16), expect_of(RUSAGE_SELF, "remote", 16);
    go(3), expect_of(RUSAGE_SELF, "next node", 16);
    go(0), expect_of(RUSAGE_SELF, "home", 16);
    puts("done");
}
