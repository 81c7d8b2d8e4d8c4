// Two processes and a pipe or a connection between them, which do all that may be done with that while many bytes pass. Each byte tells its place.
//
// streams pipe|unix|tcp|reader|writer MEGABYTES [whole]
//
// A reader and a writer are one of the two each: their connection is the standard input, and they both have a named pipe `told`.
// With `whole`, they only read, write and wait for that, and the reader prints which part of the bytes its process at home has read: none, with a shortcut.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (fprintf(stderr, "line %d: %s (%s)\n", __LINE__, #what, strerror(errno)), exit(1)))
#define PERIOD 251
#define LONGEST 300000
static unsigned char pattern[LONGEST + PERIOD];
static long total;
static int is_pipe, is_whole;

struct end { int fd; long at; unsigned seed; unsigned char *room; };

static long some(struct end *end) {
    static const long most[] = {100, 4096, 4096, 65536, 65536, LONGEST};
    long len = 1 + rand_r(&end->seed) % most[rand_r(&end->seed) % 6];
    return len < total - end->at ? len : total - end->at;
}

// One try, in any of the ways to wait. Those that keep their time in memory have less of it afterwards.
static int await_once(struct end *end, short events) {
    struct pollfd polled[] = {{end->fd, events}, {2, 0}};
    long time[] = {20, 0}, way = rand_r(&end->seed) % 4, ready;
    fd_set set, urgent;
    FD_ZERO(&set);
    FD_SET(end->fd, &set);
    urgent = set;
    if (way == 0) return poll(polled, 2, 20000);
    if (way == 1) ready = syscall(SYS_ppoll, polled, 2, time, 0, 8);
    else ready = syscall(way == 2 ? SYS_select : SYS_pselect6, end->fd + 1, events == POLLIN ? &set : 0, events == POLLIN ? 0 : &set, &urgent, time, 0);
    CHECK(ready < 0 || ready == 1 && time[0] < 20 && time[0] >= 0);
    CHECK(ready < 0 || (way == 1 ? polled[0].revents && !polled[1].revents : FD_ISSET(end->fd, &set) && !FD_ISSET(end->fd, &urgent)));
    return ready;
}

static void await(struct end *end, short events) {
    while (await_once(end, events) < 1) CHECK(errno == EINTR);
}

static void write_some(struct end *end) {
    long len = some(end), done;
    unsigned char *from = pattern + end->at % PERIOD;
    struct iovec parts[] = {{from, len / 3}, {from + len / 3, len - len / 3}};
    switch (rand_r(&end->seed) % 3) {
    case 0: done = writev(end->fd, parts, 2); break;
    case 1: if (!is_pipe) { done = send(end->fd, from, len, MSG_NOSIGNAL); break; }
    default: done = write(end->fd, from, len);
    }
    if (done < 0 && errno == EAGAIN) return await(end, POLLOUT);
    CHECK(done > 0 || errno == EINTR);
    CHECK(done < 0 || done == len || !is_whole && !(is_pipe && len <= 4096));
    end->at += done > 0 ? done : 0;
}

static void read_some(struct end *end) {
    long len = some(end), done;
    if (rand_r(&end->seed) % 4 == 0) await(end, POLLIN);
    struct iovec parts[] = {{end->room, len / 2}, {end->room + len / 2, len - len / 2}};
    switch (rand_r(&end->seed) % 3) {
    case 0: done = readv(end->fd, parts, 2); break;
    case 1: if (!is_pipe) { done = recv(end->fd, end->room, len, 0); break; }
    default: done = read(end->fd, end->room, len);
    }
    if (done < 0 && errno == EAGAIN) return await(end, POLLIN);
    CHECK(done > 0 || done < 0 && errno == EINTR);
    if (done > 0) CHECK(!memcmp(end->room, pattern + end->at % PERIOD, done));
    end->at += done > 0 ? done : 0;
}

// A child goes on for a while.
static void hand_on(struct end *end, void (*step)(struct end *)) {
    int back[2], status;
    CHECK(!pipe(back));
    pid_t child = fork();
    if (!child) {
        for (int n = 0; n < 5 && end->at < total; n++) step(end);
        _exit(write(back[1], &end->at, sizeof end->at) < 0);
    }
    while (waitpid(child, &status, 0) < 0) CHECK(errno == EINTR);
    CHECK(status == 0 && read(back[0], &end->at, sizeof end->at) > 0);
    close(back[0]), close(back[1]);
}

static void something_else(struct end *end, void (*step)(struct end *)) {
    int reads = step == read_some, fd = end->fd, count;
    char name[40];
    fd_set set;
    switch (rand_r(&end->seed) % 7) {
    case 0: return hand_on(end, step);
    case 1: CHECK((end->fd = dup(fd)) >= 0 && !close(fd)); return;
    case 2: CHECK(!fcntl(fd, F_SETFL, fcntl(fd, F_GETFL) ^ O_NONBLOCK)); return;
    case 3: CHECK(!ioctl(fd, FIONREAD, &count) && (!is_pipe || count <= fcntl(fd, F_GETPIPE_SZ))); return;
    case 4: {
        sigset_t none = {0};
        FD_ZERO(&set);
        FD_SET(fd, &set);
        while (pselect(fd + 1, reads ? &set : 0, reads ? 0 : &set, 0, 0, &none) < 1) CHECK(errno == EINTR);
        return;
    }
    case 5: {
        int list = epoll_create1(0);
        struct epoll_event event = {reads ? EPOLLIN : EPOLLOUT};
        CHECK(!epoll_ctl(list, EPOLL_CTL_ADD, fd, &event));
        while (epoll_wait(list, &event, 1, -1) < 1) CHECK(errno == EINTR);
        close(list);
        return;
    }
    default:
        if (!is_pipe) return;
        sprintf(name, "/dev/fd/%d", fd);
        while ((end->fd = open(name, (reads ? O_RDONLY : O_WRONLY) | O_NONBLOCK)) < 0) CHECK(errno == EINTR);
        step(end);
        close(end->fd), end->fd = fd;
    }
}

static void all(struct end *end, void (*step)(struct end *)) {
    while (end->at < total)
        if (!is_whole && rand_r(&end->seed) % 300 == 0) something_else(end, step);
        else step(end);
}

static void nothing(int signal) {}

static void connection(const char *kind, int ends[2]) {
    if (is_pipe) return CHECK(!pipe(ends));
    if (!strcmp(kind, "unix")) return CHECK(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(!bind(listener, (void *)&address, len) && !listen(listener, 1) && !getsockname(listener, (void *)&address, &len));
    CHECK(!connect(ends[1] = socket(AF_INET, SOCK_STREAM, 0), (void *)&address, len) && (ends[0] = accept(listener, 0, 0)) >= 0);
    close(listener);
}

// Bytes that the process at home has read.
static long read_at_home(void) {
    long bytes = -1;
    FILE *file = fopen("/proc/self/io", "r");
    CHECK(file && fscanf(file, "rchar: %ld", &bytes) == 1);
    fclose(file);
    return bytes;
}

// A select that waits in vain has no time left, and nothing in its set.
static void finds_nothing(int fd) {
    struct timeval time = {0, 3000};
    fd_set set;
    FD_ZERO(&set);
    FD_SET(fd, &set);
    CHECK(select(fd + 1, &set, 0, 0, &time) == 0 && !FD_ISSET(fd, &set) && !timerisset(&time));
}

// Questions and answers, each of which is there for who is told of it in another way.
static void talk(int fd, int asks, int told) {
    for (long round = 0, got; round < 1000; round++) {
        if (asks) {
            CHECK(write(fd, &round, 8) == 8);
            if (round % 50 == 49) CHECK(write(told, "", 1) == 1);
            CHECK(read(fd, &got, 8) == 8 && got == -round);
            continue;
        }
        int is_told = round % 50 == 49 && read(told, &got, 1) == 1;
        CHECK(recv(fd, &got, 8, is_told ? MSG_DONTWAIT : 0) == 8 && got == round);
        CHECK(recv(fd, &got, 8, MSG_DONTWAIT) < 0 && errno == EAGAIN);
        if (round % 100 == 99) finds_nothing(fd);
        got = -round;
        CHECK(write(fd, &got, 8) == 8);
    }
}

int main(int count, char **words) {
    int ends[2], told[2], status;
    is_pipe = !strcmp(words[1], "pipe"), total = atol(words[2]) << 20, is_whole = count > 3;
    for (long at = 0; at < sizeof pattern; at++) pattern[at] = at % PERIOD;
    int reads = !strcmp(words[1], "reader");
    pid_t child = 0;
    if (reads || !strcmp(words[1], "writer")) {
        ends[!reads] = 0;
        CHECK((told[!reads] = open("told", reads ? O_RDONLY : O_WRONLY)) >= 0);
    } else {
        connection(words[1], ends);
        CHECK(!pipe(told));
        reads = !!(child = fork());
        close(ends[reads]), close(told[reads]);
    }
    struct end end = {ends[!reads], 0, getpid(), malloc(LONGEST)};
    if (!is_pipe) talk(end.fd, !reads, told[!reads]);
    if (!is_whole) {
        sigaction(SIGALRM, &(struct sigaction){.sa_handler = nothing, .sa_flags = getpid() % 2 ? SA_RESTART : 0}, 0);
        setitimer(ITIMER_REAL, &(struct itimerval){{0, 7000}, {0, 7000}}, 0);
    }
    if (!reads) return all(&end, write_some), 0;
    all(&end, read_some);
    setitimer(ITIMER_REAL, &(struct itimerval){0}, 0);
    CHECK(!fcntl(end.fd, F_SETFL, 0) && read(end.fd, end.room, 1) == 0);
    CHECK(!child || waitpid(child, &status, 0) == child && status == 0);
    if (is_whole) printf("%ld\n", 100 * read_at_home() / total);
}
