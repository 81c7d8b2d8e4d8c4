// last_steps CASE: loses its node after the steps of a case, and prints what they have left.
// It can be seen at that point by the offset of its standard input, which needs no recovery point.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/msg.h>
#include <sys/resource.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <unistd.h>

static char buffer[1 << 20];
static volatile int signals;

static void on_signal(int signo) { signals++; }

static void await_loss(void) {
    lseek(0, 1, SEEK_SET);
    while (access("stop", F_OK)) usleep(10000);
}

static long record_lock(void) {
    struct flock lock = {F_WRLCK};
    fcntl(open("db", O_RDWR | O_CREAT, 0600), F_SETLK, &lock);
    int second = open("db", O_RDONLY);
    await_loss();
    fcntl(second, F_OFD_GETLK, &lock);
    return lock.l_type;
}

static long memory_limit(void) {
    setrlimit(RLIMIT_AS, &(struct rlimit){200 << 20, 200 << 20});
    await_loss();
    return malloc(1 << 30) == NULL;
}

static long short_sendfile(void) {
    int file = open("data", O_RDWR | O_CREAT, 0600), ends[2];
    write(file, buffer, sizeof buffer), pipe(ends);
    long sent = sendfile(ends[1], file, &(off_t){0}, sizeof buffer);
    await_loss();
    return sent;
}

static long short_peek(void) {
    int ends[2];
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends), write(ends[1], "abc", 3), close(ends[1]);
    long received = recv(ends[0], buffer, 100, MSG_WAITALL | MSG_PEEK);
    await_loss();
    return received;
}

static long interrupted_wait(void) {
    signal(SIGALRM, on_signal);
    alarm(2);
    int result = poll(NULL, 0, 5000);
    await_loss();
    return result + 10 * signals;
}

static long discard(int signo, void (*action)(int)) {
    sigset_t set;
    sigemptyset(&set), sigaddset(&set, signo), sigprocmask(SIG_BLOCK, &set, NULL);
    raise(signo), sigpending(&set), signal(signo, action);
    await_loss();
    return sigismember(&set, signo);
}

static long discarded_signal(void) { return discard(SIGUSR1, SIG_IGN); }
static long discarded_by_default(void) { return discard(SIGURG, SIG_DFL); }
static long discarded_sigcont(void) { return discard(SIGCONT, SIG_DFL); }

static long missing_queue(void) {
    int id = msgget(IPC_PRIVATE, 0600);
    msgctl(id, IPC_RMID, NULL);
    int error = msgrcv(id, buffer, 9, 0, 0) < 0 ? errno : 0;
    await_loss();
    return error;
}

static long failed_spawn(void) {
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_addopen(&actions, 1, "output", O_WRONLY | O_CREAT | O_TRUNC, 0600);
    int error = posix_spawn(NULL, "./missing", &actions, NULL, (char *[]){"missing", NULL}, NULL);
    await_loss();
    return error;
}

int main(int count, char **words) {
#define CASE(name) if (!strcmp(words[1], #name)) printf("%ld\n", name())
    CASE(record_lock);
    CASE(memory_limit);
    CASE(short_sendfile);
    CASE(short_peek);
    CASE(interrupted_wait);
    CASE(discarded_signal);
    CASE(discarded_by_default);
    CASE(discarded_sigcont);
    CASE(missing_queue);
    CASE(failed_spawn);
}
