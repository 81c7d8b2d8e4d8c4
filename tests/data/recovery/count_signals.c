/* Prints how often SIGRTMIN was handled. With an argument, only a new thread accepts it. */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

static volatile sig_atomic_t count;
static sigset_t set;

static void handle(int signo) { count++; }

static void *await_stop(void *unused) {
    pthread_sigmask(SIG_UNBLOCK, &set, NULL);
    while (access("stop", F_OK)) usleep(20000);
    return NULL;
}

int main(int argc, char **argv) {
    pthread_t thread;
    sigemptyset(&set);
    sigaddset(&set, SIGRTMIN);
    sigprocmask(SIG_BLOCK, &set, NULL);
    signal(SIGRTMIN, handle);
    mkdir("ready", 0700);
    if (argc == 1) {
        await_stop(NULL);
    } else {
        pthread_create(&thread, NULL, await_stop, NULL);
        pthread_join(thread, NULL);
    }
    printf("%d\n", count);
}
