// Uses up all file descriptors in the way that its argument names, then forks.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

// Passes standard error to this process until no more copies fit.
static void receive_all(void) {
    int pair[2];
    struct { struct cmsghdr header; int fd; } control = {{CMSG_LEN(4), SOL_SOCKET, SCM_RIGHTS}, 2};
    struct msghdr message = {.msg_control = &control, .msg_controllen = sizeof control};
    assert(socketpair(AF_UNIX, SOCK_DGRAM, 0, pair) == 0);
    while (!(message.msg_flags & MSG_CTRUNC))
        assert(sendmsg(pair[0], &message, 0) == 0 && recvmsg(pair[1], &message, 0) == 0);
}

int main(int argc, char **argv) {
    int pair[2], receives = !strcmp(argv[1], "receive");
    struct stat status;
    if (!strcmp(argv[1], "open")) while (fstat(open(argv[0], O_RDONLY), &status) == 0) {}
    if (!strcmp(argv[1], "pipe")) while (pipe(pair) == 0) {}
    if (!strcmp(argv[1], "socket")) while (socket(AF_UNIX, SOCK_STREAM, 0) >= 0) {}
    if (receives) receive_all();
    while (dup(2) >= 0) {}
    pid_t child = fork();
    if (child == 0) _exit(0);
    assert(child > 0 ? wait(NULL) == child : receives && errno == EAGAIN);
    return 0;
}
