// masked_wait CALL: waits until a signal arrives, and prints the result and the order of the handlers.
// A call that takes a signal mask blocks SIGUSR1.
#define _GNU_SOURCE
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/sem.h>
#include <sys/wait.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

static char order[8];

static void on_signal(int signo, siginfo_t *info, void *context) {
    int was_blocked = sigismember(&((ucontext_t *)context)->uc_sigmask, SIGUSR1);
    order[strlen(order)] = was_blocked ? '?' : signo == SIGUSR1 ? '1' : '2';
}

static void reap(int signo) { order[0] = waitpid(-1, NULL, WNOHANG) > 0 ? '?' : '2'; }

// The wait gets the child, and the handler finds none.
static int wait_for_child(void) {
    signal(SIGCHLD, reap);
    if (!fork()) pause(), _exit(0);
    return wait(NULL) > 0 ? -1 : 0;
}

static int wait_for_semaphore(void) {
    int id = semget(IPC_PRIVATE, 1, 0600), result = semop(id, &(struct sembuf){0, -1, 0}, 1);
    semctl(id, 0, IPC_RMID);
    return result;
}

int main(int count, char **words) {
    struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO};
    struct epoll_event event;
    int epoll = epoll_create1(0), result = 0;
    sigset_t mask;
    sigemptyset(&mask), sigaddset(&mask, SIGUSR1);
    sigaction(SIGUSR1, &action, NULL), sigaction(SIGUSR2, &action, NULL);
    puts("ready"), fflush(stdout);
#define CASE(name, call) if (!strcmp(words[1], #name)) result = call
    CASE(pause, pause());
    CASE(sleep, nanosleep(&(struct timespec){600}, NULL));
    CASE(child, wait_for_child());
    CASE(semop, wait_for_semaphore());
    CASE(sigsuspend, sigsuspend(&mask));
    CASE(ppoll, ppoll(NULL, 0, NULL, &mask));
    CASE(pselect, pselect(0, NULL, NULL, NULL, NULL, &mask));
    CASE(epoll_pwait, epoll_pwait(epoll, &event, 1, -1, &mask));
    CASE(timed_pwait, epoll_pwait(epoll, &event, 1, 600000, &mask));
    printf("%d %s\n", result, order);
}
