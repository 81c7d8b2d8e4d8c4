// Counts as counter.c does, each step in a new thread.
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

static int out;

static void *step(void *number) {
    char line[32];
    int len = snprintf(line, sizeof line, "%u\n", ++*(unsigned *)number);
    return write(out, line, len) == len ? number : NULL;
}

int main(int argc, char **argv) {
    if (argc < 3)
        return 2;
    out = open(argv[1], O_WRONLY | O_CREAT | O_APPEND, 0644);
    for (unsigned steps = 0;;) {
        pthread_t thread;
        void *done;
        if (pthread_create(&thread, NULL, step, &steps) || pthread_join(thread, &done) || !done)
            return 3;
        if (access(argv[2], F_OK) == 0)
            return 7;
        usleep(1000);
    }
}
