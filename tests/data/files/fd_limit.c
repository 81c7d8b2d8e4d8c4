// Uses up all file descriptors in the way that its argument names, then forks and makes a syscall
// that requires the home node.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

// Passes standard error to this process until no more copies fit, `count` in each message.
static void receive_all(int count) {
    int pair[2];
    struct { struct cmsghdr header; int fds[200]; } control = {{CMSG_LEN(4 * count), SOL_SOCKET, SCM_RIGHTS}};
    for (int i = 0; i < count; i++) control.fds[i] = 2;
    struct msghdr message = {.msg_control = &control, .msg_controllen = CMSG_SPACE(4 * count)};
    assert(socketpair(AF_UNIX, SOCK_DGRAM, 0, pair) == 0);
    while (!(message.msg_flags & MSG_CTRUNC))
        assert(sendmsg(pair[0], &message, 0) == 0 && recvmsg(pair[1], &message, 0) == 0);
}

static void *rest(void *unused) {
    for (;;) pause();
}

int main(int argc, char **argv) {
    int pair[2], burst = !strcmp(argv[1], "burst");
    pthread_t thread;
    struct stat status;
    if (!strcmp(argv[1], "open")) while (fstat(open(argv[0], O_RDONLY), &status) == 0) {}
    if (!strcmp(argv[1], "pipe")) while (pipe(pair) == 0) {}
    if (!strcmp(argv[1], "socket")) while (socket(AF_UNIX, SOCK_STREAM, 0) >= 0) {}
    if (!strcmp(argv[1], "receive")) receive_all(1);
    if (burst) receive_all(200);
    if (!strcmp(argv[1], "threads")) {
        while (dup(2) < 225) {}
        for (int i = 0; i < 40; i++) assert(pthread_create(&thread, NULL, rest, NULL) == 0);
    }
    while (dup(2) >= 0) {}
    pid_t child = fork();
    if (child == 0) _exit(0);
    assert(child > 0 ? wait(NULL) == child : burst && errno == EAGAIN);
    assert(ptrace(PTRACE_CONT, getpid(), 0, 0) == -1 && errno == (burst ? EMFILE : ESRCH));
    return 0;
}
