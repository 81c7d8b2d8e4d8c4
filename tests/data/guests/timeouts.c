// variants: static
/* Calls with a time-out end when it is over, when what they wait for comes, or with EINTR after a handler; and leave all registers alone but those
 * that a system call changes. */
#include "t.h"
#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>

/* Makes a call; its result. */
static long call(long nr, const long args[6]) {
    long rdi = args[0], rsi = args[1], rdx = args[2], result = nr;
    register long r10 __asm__("r10") = args[3];
    register long r8 __asm__("r8") = args[4];
    register long r9 __asm__("r9") = args[5];
    __asm__ volatile("syscall"
                     : "+a"(result), "+D"(rdi), "+S"(rsi), "+d"(rdx), "+r"(r10), "+r"(r8), "+r"(r9)
                     :
                     : "rcx", "r11", "memory");
    long after[6] = {rdi, rsi, rdx, r10, r8, r9};
    for (int i = 0; i < 6; i++)
        EQ(after[i], args[i]);
    return result;
}

#define SHORT 40 /* milliseconds */
#define LONG 20000

static volatile sig_atomic_t ticks;
static void tick(int sig, siginfo_t *si, void *context) { (void)sig, (void)si, (void)context, ticks++; }

/* The call that it is to interrupt may not have begun the first time. */
static void alarm_every(int ms) {
    EQ(setitimer(ITIMER_REAL, &(struct itimerval){{0, ms * 1000}, {0, ms * 1000}}, NULL), 0);
}

static struct timespec span;
static int ep, semaphore, quiet, listening;

static void limit(int fd, int ms) {
    struct timeval time = {ms / 1000, ms % 1000 * 1000};
    EQ(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &time, sizeof time), 0);
}

/* Call number `which` with this time-out. */
static long wait_in(int which, int ms) {
    static struct epoll_event events[2];
    static struct sembuf take = {0, -1, 0};
    static char byte[64];
    static unsigned long set = 1ul << (SIGUSR2 - 1);
    span = (struct timespec){ms / 1000, ms % 1000 * 1000000};
    struct timespec before = span;
    limit(quiet, ms);
    limit(listening, ms);
    long high = 0x5a5a00000000, result = 0;
    switch (which) {
    case 0:
        result = call(SYS_epoll_wait, (long[]){ep, (long)events, 2, high | ms, 7, 8});
        break;
    case 1:
        result = call(SYS_epoll_pwait2, (long[]){ep, (long)events, 2, (long)&span, 0, 8});
        break;
    case 2:
        result = call(SYS_rt_sigtimedwait, (long[]){(long)&set, 0, (long)&span, 8, 9, 10});
        break;
    case 3:
        result = call(SYS_semtimedop, (long[]){high | semaphore, (long)&take, 1, (long)&span, 5, 6});
        break;
    case 4:
        result = call(SYS_recvfrom, (long[]){high | quiet, (long)byte, sizeof byte, 0, 0, 0});
        break;
    case 5:
        result = call(SYS_read, (long[]){high | quiet, (long)byte, sizeof byte, 11, 12, 13});
        break;
    case 6:
        result = call(SYS_accept4, (long[]){high | listening, 0, 0, SOCK_CLOEXEC, 14, 15});
        break;
    case 7:
        result = call(SYS_epoll_pwait, (long[]){ep, (long)events, 2, high | ms, 0, 8});
        break;
    }
    EQ(memcmp(&span, &before, sizeof span), 0);
    return result;
}

/* Has what call number `which` waits for come. */
static void give(int which, int other, const struct sockaddr_in *at) {
    switch (which) {
    case 2:
        EQ(kill(getppid(), SIGUSR2), 0);
        break;
    case 3:
        EQ(semop(semaphore, &(struct sembuf){0, 1, 0}, 1), 0);
        break;
    case 6:
        CHECK(connect(socket(AF_INET, SOCK_STREAM, 0), (const void *)at, sizeof *at) == 0);
        break;
    default:
        EQ(write(other, "hello", 5), 5);
    }
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGALRM, tick, SA_RESTART);
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR2);
    EQ(sigprocmask(SIG_BLOCK, &set, NULL), 0);
    int pair[2];
    EQ(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair), 0);
    quiet = pair[0];
    CHECK((ep = epoll_create1(EPOLL_CLOEXEC)) != -1);
    EQ(epoll_ctl(ep, EPOLL_CTL_ADD, quiet, &(struct epoll_event){.events = EPOLLIN}), 0);
    CHECK((semaphore = semget(IPC_PRIVATE, 1, 0600)) != -1);
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    CHECK((listening = socket(AF_INET, SOCK_STREAM, 0)) != -1);
    EQ(bind(listening, (void *)&at, sizeof at), 0);
    EQ(listen(listening, 5), 0);
    EQ(getsockname(listening, (void *)&at, &len), 0);
    for (int round = 0; t_more(); round++) {
        for (int which = 0; which < 8; which++) {
            struct t_begin begin = t_begins();
            long result = wait_in(which, SHORT);
            EQ(result, which % 7 < 2 ? 0 : -EAGAIN);
            CHECK(t_has_passed(begin, SHORT / 1000.0));
        }
        int which = round % 8;
        ticks = 0;
        alarm_every(SHORT);
        EQ(wait_in(which, LONG), -EINTR);
        alarm_every(0);
        CHECK(ticks > 0);
        pid_t child = fork();
        if (child == 0) {
            t_sleep(SHORT / 1000.0);
            give(which, pair[1], &at);
            _exit(0);
        }
        long result = wait_in(which, LONG);
        EQ(t_wait(child), 0);
        switch (which) {
        case 2:
            EQ(result, SIGUSR2);
            break;
        case 3:
            EQ(result, 0);
            break;
        case 4:
        case 5:
            EQ(result, 5);
            break;
        case 6:
            CHECK(result > 2);
            close((int)result);
            break;
        default:
            EQ(result, 1);
            char bytes[8];
            EQ(read(quiet, bytes, sizeof bytes), 5);
        }
    }
    EQ(semctl(semaphore, 0, IPC_RMID), 0);
    t_ok(__FILE__);
}
