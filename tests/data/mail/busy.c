// Two processes that do nothing but send and receive, so that they get lanes; and all that can come between. Each byte tells its place.
//
// busy mail|pipe|unix|tcp ROUNDS [MICROSECONDS [poll|epoll]]
//
// With a time, both get a signal so often. With a way to wait, they spin on their sockets as programs of MPI do, beside a pipe; and have a second
// thread, which now and then reads and writes, too.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (fprintf(stderr, "line %d: %s (%s)\n", __LINE__, #what, strerror(errno)), exit(1)))
#define PERIOD 251
#define LONGEST (3 << 20)
static unsigned char pattern[LONGEST + PERIOD], room[LONGEST + 1], *nowhere;
static int in, out, is_mail, is_socket, other;
static long sent, received;
static int spins, list, bell[2];
static _Atomic int rung, heard;

static void nothing(int signo) {}
static void fault(int signo) { CHECK(!"a fault"); }

static void on_alarm(int flags) { sigaction(SIGALRM, &(struct sigaction){.sa_handler = nothing, .sa_flags = flags}, 0); }
static void every(long micros) { setitimer(ITIMER_REAL, &(struct itimerval){{0, micros}, {0, micros}}, 0); }

static void *rings(void *none) {
    sigset_t all;
    sigfillset(&all), pthread_sigmask(SIG_BLOCK, &all, 0);
    for (;;) {
        poll(0, 0, 30);
        rung++;
        CHECK(write(bell[1], "", 1) == 1);
    }
}

// Until there is something to read.
static void spin(void) {
    for (int is_there = 0, ready; !is_there;) {
        struct pollfd polled[] = {{bell[0], POLLIN}, {-1, POLLIN}, {in, POLLIN}};
        struct epoll_event events[4];
        int has_rung = 0;
        ready = list ? epoll_wait(list, events, 4, 0) : poll(polled, 3, 0);
        CHECK(ready >= 0 || errno == EINTR);
        for (int at = 0; list && at < ready; at++) *(events[at].data.u64 == 1ul << 40 ? &is_there : &has_rung) = 1;
        if (!list && ready > 0) has_rung = polled[0].revents == POLLIN, is_there = polled[2].revents != 0;
        CHECK(ready < 0 || ready == has_rung + is_there);
        CHECK(!has_rung || read(bell[0], &(char){0}, 1) == 1 && ++heard <= rung);
    }
}

static void begin_to_spin(const char *how) {
    pthread_t thread;
    spins = 1;
    CHECK(!pipe(bell) && !pthread_create(&thread, 0, rings, 0));
    if (strcmp(how, "epoll")) return;
    list = epoll_create1(0);
    CHECK(!epoll_ctl(list, EPOLL_CTL_ADD, in, &(struct epoll_event){EPOLLIN, {.u64 = 1ul << 40}}));
    CHECK(!epoll_ctl(list, EPOLL_CTL_ADD, bell[0], &(struct epoll_event){EPOLLIN, {.u64 = 2}}));
}

static void put(long len) {
    for (long end = sent + len, done; sent < end; sent += done > 0 ? done : 0) {
        unsigned char *text = pattern + sent % PERIOD;
        long left = end - sent;
        struct iovec parts[] = {{text, left / 3}, {text + left / 3, left - left / 3}};
        done = len % 3 == 0 ? writev(out, parts, 2) : is_socket && len % 2 ? send(out, text, left, MSG_NOSIGNAL) :
               is_socket && len % 4 ? sendmsg(out, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2}, 0) : write(out, text, left);
        CHECK(done == len || done > 0 && !is_mail || done < 0 && errno == EINTR);
    }
}

// A message whole, a stream in parts of any length. Nothing is stored behind what has come.
static void get(long len) {
    for (long end = received + len, done; received < end; received += done > 0 ? done : 0) {
        long most = is_mail ? LONGEST : received % 3 ? end - received : 1 + rand() % (end - received);
        room[len] = 0xff;
        struct iovec parts[] = {{room, most / 300}, {room + most / 300, most - most / 300}};
        if (spins) spin();
        done = len % 5 == 0 ? readv(in, parts, 2) : is_socket && len % 2 ? recv(in, room, most, 0) : read(in, room, most);
        CHECK(done == len || done > 0 && !is_mail || done < 0 && errno == EINTR);
        CHECK(room[len] == 0xff && (done < 0 || !memcmp(room, pattern + received % PERIOD, done)));
    }
}

static void there_and_back(int begins, int count) {
    for (int at = 0; at < count; at++)
        if (begins) put(1 + at % 200), get(1 + at % 77);
        else get(1 + at % 200), put(1 + at % 77);
}

static void stream(int sends, unsigned seed) {
    static const long most[] = {100, 4096, 4096, 20000, 70000, 70000};
    for (int at = 1; at <= 300; at++) {
        long len = at == 250 ? LONGEST : 1 + rand_r(&seed) % most[rand_r(&seed) % 6];
        // Memory that is not there makes the call fail, and no more.
        for (int done; at % 100 == 0 && (done = sends ? write(out, nowhere, 50) : read(in, nowhere, LONGEST), done >= 0 || errno != EFAULT);)
            CHECK(done < 0 && errno == EINTR);
        sends ? put(len) : get(len);
    }
}

static int has_only_its_own_memory(void) {
    static char text[1 << 16];
    int fd = open("/proc/self/maps", O_RDONLY), len = 0;
    for (int got; (got = read(fd, text + len, sizeof text - 1 - len)) > 0;) len += got;
    close(fd);
    text[len] = 0;
    return len && !strstr(text, "mos-file") && !strstr(text, " rw-s ");
}

static int end_to(int pid) {
    char name[64];
    sprintf(name, "/proc/mosix/mbox/0.0.0.0/%d", pid);
    return open(name, O_WRONLY);
}

// A signal ends a wait for what does not come; a child has nothing of lanes, and what it sends ends such a wait, too.
static void is_disturbed(void) {
    int parent = getpid(), status;
    on_alarm(0);
    every(2000);
    there_and_back(1, 300);
    CHECK(read(in, room, 10) == -1 && errno == EINTR);
    every(0);
    CHECK(has_only_its_own_memory());
    there_and_back(1, 300);
    CHECK(!is_mail || open("/proc/self/message_length", 0) == 1 + 299 % 77 && open("/proc/self/sender_pid", 0) == other);
    int child = fork();
    if (!child) {
        CHECK(has_only_its_own_memory());
        CHECK(!is_mail || write(end_to(parent), "child", 5) == 5);
        exit(0);
    }
    CHECK(!is_mail || read(in, room, 10) == 5 && !memcmp(room, "child", 5) && open("/proc/self/sender_pid", 0) == child);
    CHECK(waitpid(child, &status, 0) == child && !status);
}

static void connect_them(const char *kind) {
    int there[2], back[2], one = 1;
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof address;
    if (!strcmp(kind, "tcp")) {
        int listener = socket(AF_INET, SOCK_STREAM, 0);
        CHECK(!bind(listener, (void *)&address, len) && !listen(listener, 1) && !getsockname(listener, (void *)&address, &len));
        CHECK(!connect(there[0] = socket(AF_INET, SOCK_STREAM, 0), (void *)&address, len) && (there[1] = accept(listener, 0, 0)) > 0);
        for (int at = 0; at < 2; at++) setsockopt(there[at], IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        close(listener);
    } else {
        CHECK(is_socket ? !socketpair(AF_UNIX, SOCK_STREAM, 0, there) : !pipe(there) && !pipe(back));
    }
    if (is_socket) back[1] = dup(there[0]), back[0] = dup(there[1]);
    int parent = getpid(), child = fork();
    const char *node = getenv("CHILD_NODE");
    if (!child && node) CHECK(open("/proc/self/migrate", O_WRONLY | O_CREAT, atoi(node)) == 0);
    other = child ? child : parent;
    in = child ? back[0] : there[0], out = child ? there[1] : back[1];
    close(child ? there[0] : back[0]), close(child ? back[1] : there[1]);
    if (is_mail) {
        int mine = open("/proc/mosix/mybox", O_CREAT, 0);
        CHECK(mine > 0 && write(out, "", 1) == 1 && read(in, room, 1) == 1);
        in = mine, out = end_to(other);
    }
}

int main(int argc, char **argv) {
    int rounds = atoi(argv[2]), micros = argc > 3 ? atoi(argv[3]) : 0, parent = getpid(), status;
    is_mail = !strcmp(argv[1], "mail"), is_socket = !is_mail && strcmp(argv[1], "pipe");
    for (long at = 0; at < sizeof pattern; at++) pattern[at] = at % PERIOD;
    nowhere = mmap(0, LONGEST, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    signal(SIGSEGV, fault);
    connect_them(argv[1]);
    int is_parent = getpid() == parent;
    if (argc > 4) begin_to_spin(argv[4]);
    for (int round = 0; round < rounds; round++) {
        on_alarm(round % 2 ? SA_RESTART : 0);
        every(micros);
        there_and_back(is_parent, 1500);
        stream(is_parent, round);
        stream(!is_parent, round);
        every(0);
    }
    // What home has is found, however busy they are.
    for (int goes_on = spins, before = heard; goes_on;) {
        there_and_back(is_parent, 500);
        goes_on = heard < before + 3;
        CHECK(is_parent ? write(out, &goes_on, 1) == 1 : read(in, &goes_on, 1) == 1);
    }
    spins = 0;
    is_parent ? is_disturbed() : (there_and_back(0, 300), there_and_back(0, 300));
    // Who has written last may end at once.
    is_parent ? put(1) : get(1);
    stream(!is_parent, 1);
    CHECK(!is_parent || waitpid(other, &status, 0) == other && !status);
}
