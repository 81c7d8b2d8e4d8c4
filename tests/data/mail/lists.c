// Two event loops, which send each other many bytes and wait by epoll alone. Each byte tells its place. A loop that misses an event waits for ever.
//
// lists pipe|unix|tcp MEGABYTES level|edge [whole]
//
// With `whole`, they do nothing that ends a shortcut, and the first prints which part of the bytes its process at home has read.
#include "../guests/t.h"
#include <arpa/inet.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>

enum { PERIOD = 251, LONGEST = 200000, APART = 5 << 20, STREAM = 1, BELL = 2 };
static unsigned char pattern[LONGEST + PERIOD], room[LONGEST];
static long to_read, to_write, got, sent;
static int fd, list, outer, bell, rings, is_pipe, is_whole;
static uint32_t edge, wanted;
static uint64_t state;

static long below(long end) { return (long)(t_random(&state) % (uint64_t)end); }
static long some(long left) { long len = 1 + below(below(2) ? 3000 : LONGEST); return len < left ? len : left; }

static void watch(int how) {
    wanted = (got < to_read ? EPOLLIN : 0) | (sent < to_write ? EPOLLOUT : 0);
    EQ(epoll_ctl(list, how, fd, &(struct epoll_event){wanted | edge, {.u64 = STREAM}}), 0);
}

// False: it has had to wait.
static int writes(void) {
    struct iovec part = {pattern + sent % PERIOD, (size_t)some(to_write - sent)};
    long done = is_pipe || below(2) ? writev(fd, &part, 1) : sendmsg(fd, &(struct msghdr){.msg_iov = &part, .msg_iovlen = 1}, MSG_NOSIGNAL);
    CHECK(done > 0 || errno == EAGAIN);
    sent += done > 0 ? done : 0;
    return done > 0;
}

static int reads(void) {
    struct iovec part = {room, (size_t)some(to_read - got)};
    struct msghdr header = {.msg_iov = &part, .msg_iovlen = 1, .msg_flags = -1};
    int is_plain = is_pipe || below(4);
    long done = is_plain ? readv(fd, &part, 1) : recvmsg(fd, &header, 0);
    CHECK(done > 0 || (done < 0 && errno == EAGAIN));
    if (done > 0) CHECK(!memcmp(room, pattern + got % PERIOD, (size_t)done) && (is_plain || !header.msg_flags)), got += done;
    return done > 0;
}

static int waits(struct epoll_event *events, int most) {
    switch (below(4)) {
    case 0: return epoll_wait(list, events, most, 0);
    case 1: return (int)syscall(SYS_epoll_pwait, list, events, most, 2, NULL, 8);
    case 2: return (int)syscall(SYS_epoll_pwait2, list, events, most, NULL, NULL, 8);
    default: return epoll_wait(list, events, most, -1);
    }
}

// The first three leave a shortcut as it is.
static void something_else(long what) {
    struct epoll_event event;
    sigset_t none = {0};
    int count;
    switch (what) {
    case 0: rings++; return EQ(eventfd_write(bell, 1), 0);
    case 1: return watch(EPOLL_CTL_MOD);
    case 2: EQ(epoll_ctl(list, EPOLL_CTL_DEL, fd, NULL), 0); FAILS(epoll_ctl(list, EPOLL_CTL_DEL, fd, NULL), ENOENT); return watch(EPOLL_CTL_ADD);
    case 3: return EQ(ioctl(fd, FIONREAD, &count), 0);
    case 4: return EQ(epoll_wait(outer, &event, 1, -1), 1);
    case 5: return EQ(poll(&(struct pollfd){list, POLLIN}, 1, -1), 1);
    default: CHECK(epoll_pwait(list, &event, 1, -1, &none) == 1); return watch(EPOLL_CTL_MOD);
    }
}

static void loop(void) {
    CHECK((list = epoll_create1(0)) >= 0 && (outer = epoll_create1(0)) >= 0 && (bell = eventfd(0, 0)) >= 0);
    EQ(epoll_ctl(list, EPOLL_CTL_ADD, bell, &(struct epoll_event){EPOLLIN, {.u64 = BELL}}), 0);
    EQ(epoll_ctl(outer, EPOLL_CTL_ADD, list, &(struct epoll_event){EPOLLIN}), 0);
    EQ(fcntl(fd, F_SETFL, O_NONBLOCK), 0);
    watch(EPOLL_CTL_ADD);
    for (long next = APART; wanted;) {
        struct epoll_event events[2];
        eventfd_t rung;
        if (below(20) == 0) something_else(below(3));
        // It lets the other run out of room first.
        if (!is_whole && got >= next) t_sleep(0.03), something_else(3 + below(4)), next += APART;
        int most = 1 + (int)below(2), count = waits(events, most);
        CHECK(count >= 0 && count <= most && (count < 2 || events[0].data.u64 != events[1].data.u64));
        for (struct epoll_event *event = events; event < events + count; event++) {
            if (event->data.u64 == BELL) {
                CHECK(!eventfd_read(bell, &rung) && rung == (eventfd_t)rings), rings = 0;
                continue;
            }
            CHECK(event->data.u64 == STREAM && !(event->events & ~(wanted | EPOLLHUP)));
            while (event->events & EPOLLOUT && sent < to_write && writes() && edge) {}
            while (event->events & EPOLLIN && got < to_read && reads() && edge) {}
        }
        if (wanted != ((got < to_read ? EPOLLIN : 0) | (sent < to_write ? EPOLLOUT : 0))) watch(EPOLL_CTL_MOD);
    }
}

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

int main(int count, char **words) {
    int ends[2], status;
    long total = atol(words[2]) << 20, at_home;
    is_pipe = !strcmp(words[1], "pipe"), edge = strcmp(words[3], "edge") ? 0 : EPOLLET, is_whole = count > 4;
    for (size_t at = 0; at < sizeof pattern; at++) pattern[at] = (unsigned char)(at % PERIOD);
    connection(words[1], ends);
    pid_t child = fork();
    fd = ends[!child], close(ends[!!child]), state = (uint64_t)getpid();
    // When nothing comes back any more, only the news of room wakes the child.
    long back = is_pipe ? 0 : total / 2;
    to_read = child ? total : back, to_write = child ? back : total;
    loop();
    if (!child) return 0;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    FILE *file = fopen("/proc/self/io", "r");
    CHECK(file && fscanf(file, "rchar: %ld", &at_home) == 1);
    // Its child's are counted, too.
    if (is_whole) printf("%ld\n", 100 * at_home / (total + back));
}
