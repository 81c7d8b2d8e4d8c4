// event_loop MODE: waits 1,000 times on an epoll instance with a level-triggered entry, once the file "begin"
// exists, and prints the number of events. It then does what MODE says, and exits once "end" exists.
//
// "level" does nothing more. "signal" waits for up to an hour, until SIGTERM ends that. "brief" waits 200 times
// for a millisecond. All other waits have a timeout of zero. "output" writes 3,000 lines, and then
// repeats its wait.
//
// With any other MODE, a one-shot entry for the FIFO "fifo" follows, and a thread waits until it has its event.
// The entry is added before the first wait ("early"), before that thread starts ("own"), or during its waits:
// by another thread ("thread"), a new child ("child"), a child that has inherited the instance before the
// first wait ("inherited"), or one that receives it over a socket ("sent").
#define _GNU_SOURCE
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

static int epoll, fifo, sockets[2];

static void await_file(const char *name) {
    while (access(name, F_OK)) usleep(2000);
}

static void on_signal(int signo) {}

static void add_one_shot(void) {
    struct epoll_event event = {EPOLLIN | EPOLLONESHOT, {.u64 = 7}};
    if (epoll_ctl(epoll, EPOLL_CTL_ADD, fifo, &event)) abort();
}

// The poll needs no point, and shows the test that a wait has returned.
static int wait_and_pause(struct epoll_event *event) {
    return epoll_wait(epoll, event, 1, 0) == 1 || poll(&(struct pollfd){sockets[0], POLLIN}, 1, 100);
}

static void *take_event(void *event) {
    while (!wait_and_pause(event)) {}
    await_file("end");
    return NULL;
}

static void pass_instance(int is_sender) {
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))] = {0};
    struct iovec byte = {(char[]){0}, 1};
    struct msghdr message = {NULL, 0, &byte, 1, control, sizeof control};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);
    *header = (struct cmsghdr){CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS};
    memcpy(CMSG_DATA(header), &epoll, sizeof(int));
    if ((is_sender ? sendmsg(sockets[0], &message, 0) : recvmsg(sockets[1], &message, 0)) != 1) abort();
    memcpy(&epoll, CMSG_DATA(header), sizeof(int));
}

int main(int count, char **words) {
#define IS(mode) !strcmp(words[1], mode)
    struct epoll_event event = {EPOLLOUT};
    int events = 0;
    fifo = open("fifo", O_RDWR);
    if (fifo < 0 || socketpair(AF_UNIX, SOCK_STREAM, 0, sockets)) abort();
    if (IS("sent") && !fork()) pass_instance(0), add_one_shot(), _exit(0);
    epoll = epoll_create1(0);
    if (IS("inherited") && !fork()) await_file("add"), add_one_shot(), _exit(0);
    if (IS("early")) add_one_shot();
    epoll_ctl(epoll, EPOLL_CTL_ADD, sockets[0], &event);
    printf("%d\n", epoll), fflush(stdout);

    await_file("begin");
    for (int turn = 0; turn < 1000; turn++) events += epoll_wait(epoll, &event, 1, 0);
    epoll_ctl(epoll, EPOLL_CTL_DEL, sockets[0], NULL);
    printf("%d\n", events), fflush(stdout);
    if (IS("level")) return await_file("end"), 0;
    if (IS("signal")) return signal(SIGTERM, on_signal), epoll_wait(epoll, &event, 1, 3600000) != -1;
    if (IS("brief")) {
        for (int turn = 0; turn < 200; turn++) epoll_wait(epoll, &event, 1, 1);
        return puts("waited") < 0;
    }
    if (IS("output")) {
        for (int line = 0; line < 3000; line++) printf("%d\n", line), fflush(stdout);
        while (access("end", F_OK)) wait_and_pause(&event);
        return 0;
    }

    if (IS("own")) add_one_shot();
    pthread_t thread;
    pthread_create(&thread, NULL, take_event, &event);
    await_file("add");
    if (IS("thread")) add_one_shot();
    if (IS("sent")) pass_instance(1);
    if (IS("child") && !fork()) add_one_shot(), _exit(0);
    wait(NULL);
    puts("added"), fflush(stdout);
    pthread_join(thread, NULL);
    printf("%d\n", (int)event.data.u64);
}
