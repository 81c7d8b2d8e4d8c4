// variants: static
/* One signal ends a call that waits, whatever that waits for, or lets it go on where SA_RESTART says so; what it waits for still comes then. */
#include "t.h"
#include <linux/futex.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/msg.h>
#include <sys/select.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <ucontext.h>

enum { TICK = 12000 /* microseconds */, MOST = 3, PAGE = 4096 };

enum Call {
    // These go on after a handler with SA_RESTART.
    WAIT4, WAITID, READ, RECV, ACCEPT, WRITE, SEND, TEE, FLOCK, SETLKW, OFD_SETLKW, FIFO, WORD,
    // These do not.
    POLL, PPOLL, SELECT, PSELECT, EPOLL, MSGRCV, MSGSND, SEMOP, NAP, SUSPEND, SIGWAIT, RECV_TIMED, CALLS
};

static int tell[2], in[2], out[2], queue, crowded, semaphore, listening, ep, locked, word;
static struct sockaddr_in at;
static struct { long type; char text[PAGE]; } message = {1, ""};
static volatile int ticks, passed, brings;
static volatile enum Call now;

/* Without an interval, signals cannot pile up while a loaded machine delays the call. */
static void arm(long first, long interval) {
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){{0, interval}, {0, first}}, NULL), 0);
}

/* The second one has what is waited for come, if it is to. */
static void tick(int sig, siginfo_t *si, void *context) {
    (void)sig, (void)si;
    /* It may come before the call has begun, but not time and again. */
    int interrupted = ((ucontext_t *)context)->uc_mcontext.gregs[REG_RAX] == -EINTR;
    passed += !interrupted;
    if (!brings && !interrupted) {
        CHECK(passed <= MOST);
        arm(TICK << 2 * passed, 0);
    }
    if (++ticks != 2 || !brings)
        return;
    if (now == WORD)
        word = 1, syscall(SYS_futex, &word, FUTEX_WAKE_PRIVATE, 1);
    else
        EQ(write(tell[1], "x", 1), 1);
}

static long lock(int fd, enum Call call) {
    struct flock all = {.l_type = F_WRLCK};
    return call == FLOCK ? flock(fd, LOCK_EX) : fcntl(fd, call == SETLKW ? F_SETLKW : F_OFD_SETLKW, &all);
}

/* A child that has what the call waits for, and gives it when it is told. */
static pid_t helper(enum Call call) {
    int ready[2];
    char byte;
    EQ(pipe(ready), 0);
    pid_t kid = fork();
    if (kid == 0) {
        if (call >= FLOCK && call <= OFD_SETLKW)
            EQ(lock(open("lock", O_RDWR), call), 0);
        EQ(write(ready[1], "x", 1), 1);
        EQ(read(tell[0], &byte, 1), 1);
        if (!brings)
            _exit(0);
        if (call == READ || call == RECV || call == TEE)
            EQ(write(in[1], "12345678", 8), 8);
        else if (call == WRITE || call == SEND)
            CHECK(read(out[0], message.text, PAGE) > 0);
        else if (call == ACCEPT)
            EQ(connect(socket(AF_INET, SOCK_STREAM, 0), (void *)&at, sizeof at), 0);
        else if (call == FIFO)
            CHECK(open("fifo", O_WRONLY) != -1);
        _exit(0);
    }
    EQ(read(ready[0], &byte, 1), 1);
    close(ready[0]), close(ready[1]);
    return kid;
}

static long makes(enum Call call, pid_t kid) {
    struct timespec span = {30, 0};
    struct pollfd wanted = {in[0], POLLIN, 0};
    struct epoll_event event;
    siginfo_t si;
    sigset_t none, some;
    sigemptyset(&none), sigemptyset(&some), sigaddset(&some, SIGUSR2);
    fd_set set;
    FD_ZERO(&set);
    FD_SET(in[0], &set);
    switch (call) {
    case WAIT4: return wait4(kid, NULL, 0, NULL) == kid ? 0 : -1;
    case WAITID: return waitid(P_ALL, 0, &si, WEXITED);
    case READ: return read(in[0], message.text, 8) == 8 ? 0 : -1;
    case RECV: case RECV_TIMED: return recv(in[0], message.text, 8, 0) == 8 ? 0 : -1;
    case ACCEPT: return accept(listening, NULL, NULL);
    case WRITE: return write(out[1], message.text, 1) == 1 ? 0 : -1;
    case SEND: return send(out[1], message.text, 1, 0) == 1 ? 0 : -1;
    case TEE: return tee(in[0], out[1], 8, 0) == 8 ? 0 : -1;
    case FLOCK: case SETLKW: case OFD_SETLKW: return lock(locked, call);
    case FIFO: return open("fifo", O_RDONLY);
    case WORD: return syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, NULL) == 0 || errno == EAGAIN ? 0 : -1;
    case POLL: return poll(&wanted, 1, -1);
    case PPOLL: return ppoll(&wanted, 1, &span, NULL);
    case SELECT: return select(in[0] + 1, &set, NULL, NULL, NULL);
    case PSELECT: return pselect(in[0] + 1, &set, NULL, NULL, &span, NULL);
    case EPOLL: return epoll_wait(ep, &event, 1, -1);
    case MSGRCV: return msgrcv(queue, &message, PAGE, 0, 0);
    case MSGSND: return msgsnd(crowded, &message, PAGE, 0);
    case SEMOP: return semop(semaphore, &(struct sembuf){0, -1, 0}, 1);
    case NAP: return nanosleep(&span, NULL);
    case SUSPEND: return sigsuspend(&none);
    default: return sigtimedwait(&some, NULL, &span);
    }
}

/* What the call reads and writes: nothing is there, and nothing more fits, except for `tee`. */
static void prepare(enum Call call) {
    int sockets = call == RECV || call == SEND || call == RECV_TIMED;
    EQ(sockets ? socketpair(AF_UNIX, SOCK_STREAM, 0, in) : pipe(in), 0);
    EQ(sockets ? socketpair(AF_UNIX, SOCK_STREAM, 0, out) : pipe(out), 0);
    EQ(fcntl(out[1], F_SETFL, O_NONBLOCK), 0);
    while (call != TEE && write(out[1], message.text, PAGE) > 0)
        ;
    EQ(fcntl(out[1], F_SETFL, 0), 0);
    struct timeval limit = {30, 0};
    if (call == RECV_TIMED)
        EQ(setsockopt(in[0], SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit), 0);
    if (call == EPOLL)
        EQ(epoll_ctl(ep, EPOLL_CTL_ADD, in[0], &(struct epoll_event){.events = EPOLLIN}), 0);
    locked = open("lock", O_RDWR);
    word = 0;
}

static void try(enum Call call, int flags) {
    prepare(call);
    now = call;
    brings = flags == SA_RESTART && call <= WORD;
    t_handle(SIGALRM, tick, flags);
    pid_t kid = helper(call);
    /* What earlier calls have left behind at home is no child. */
    EQ(write(in[1], memset(message.text, 0xee, 64), 64), 64);
    EQ(read(in[0], message.text, 64), 64);
    ticks = passed = 0;
    arm(TICK, brings ? TICK : 0);
    long result = makes(call, kid);
    int error = errno, came = ticks, late = passed;
    arm(0, 0);
    if (brings ? result < 0 || came < 2 : result != -1 || error != EINTR || late > MOST) {
        fprintf(stderr, "call %d, flags %#x: %ld, errno %d, after %d signals, %d in vain\n", call, flags, result, error, came, late);
        exit(1);
    }
    if (call == FIFO || call == ACCEPT)
        close((int)result);
    if (!brings || call == WORD)
        EQ(write(tell[1], "x", 1), 1);
    if (!brings || call > WAITID)
        EQ(t_wait(kid), 0);
    for (int i = 0; i < 2; i++)
        close(in[i]), close(out[i]);
    close(locked);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    char dir[] = "/tmp/interrupts-XXXXXX";
    CHECK(mkdtemp(dir) != NULL);
    EQ(chdir(dir), 0);
    EQ(mkfifo("fifo", 0600), 0);
    close(open("lock", O_RDWR | O_CREAT, 0600));
    EQ(pipe(tell), 0);
    CHECK((queue = msgget(IPC_PRIVATE, 0600)) != -1 && (crowded = msgget(IPC_PRIVATE, 0600)) != -1);
    while (msgsnd(crowded, &message, PAGE, IPC_NOWAIT) == 0)
        ;
    CHECK((semaphore = semget(IPC_PRIVATE, 1, 0600)) != -1 && (ep = epoll_create1(0)) != -1);
    socklen_t len = sizeof at;
    at = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    CHECK((listening = socket(AF_INET, SOCK_STREAM, 0)) != -1);
    EQ(bind(listening, (void *)&at, sizeof at), 0);
    EQ(listen(listening, 5), 0);
    EQ(getsockname(listening, (void *)&at, &len), 0);
    while (t_more())
        for (enum Call call = 0; call < CALLS; call++)
            try(call, 0), try(call, SA_RESTART);
    EQ(semctl(semaphore, 0, IPC_RMID) | msgctl(queue, IPC_RMID, NULL) | msgctl(crowded, IPC_RMID, NULL), 0);
    EQ(unlink("fifo") | unlink("lock") | rmdir(dir), 0);
    t_ok(__FILE__);
}
