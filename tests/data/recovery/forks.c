// Its vfork child waits for the file `exec`, and then appends a line to `effects`.
// Another thread has an effect once `interfere` exists, whose recovery point must wait for the child.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static void await(const char *file) {
    while (access(file, F_OK)) usleep(10000);
}

static void *interfere(void *unused) {
    await("interfere");
    assert(mkdir("interfered", 0700) == 0);
    return NULL;
}

int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, interfere, NULL);
    int effects = open("effects", O_WRONLY | O_CREAT | O_APPEND, 0600), status;
    pid_t child = vfork();
    if (child == 0) {
        dup2(effects, 1), close(effects);
        await("exec");
        execlp("sh", "sh", "-c", "echo $$; until [ -e stop ]; do sleep .02; done", NULL);
        _exit(1);
    }
    await("stop");
    assert(wait(&status) == child && wait(NULL) < 0 && errno == ECHILD);
    pthread_join(thread, NULL);
    printf("%d %d\n", child, status);
}
