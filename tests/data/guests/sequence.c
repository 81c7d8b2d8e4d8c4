// Files read from front to back: positions at any time, changes that others tell of, positions that others move as well.
#include "t.h"
#include <setjmp.h>
#include <sys/socket.h>

#define BLOCK 1024
#define BLOCKS 512
#define NAME "sequence.data"

static uint32_t block[BLOCK / 4];

static void fill(int fd, uint32_t mark) {
    for (uint32_t i = 0; i < BLOCKS; i++) {
        for (int k = 0; k < BLOCK / 4; k++)
            block[k] = mark + i;
        EQ(pwrite(fd, block, BLOCK, (off_t)i * BLOCK), BLOCK);
    }
}

static void check(const uint32_t *data, size_t bytes, off_t from, uint32_t mark) {
    for (size_t k = 0; k < bytes / 4; k++)
        EQ(data[k], mark + (uint32_t)((from + (off_t)k * 4) / BLOCK));
}

// Reads of one size and then another, with looks at the position in between, and a part of a block at the end.
static void positions(uint64_t *state) {
    static uint32_t data[8 * BLOCK / 4];
    int fd = open(NAME, O_RDONLY), twin = dup(fd);
    off_t at = 0, end = BLOCKS * BLOCK;
    for (size_t size = BLOCK; at < end;) {
        if (t_random(state) % 40 == 0)
            size = 4 << t_random(state) % 11;
        ssize_t want = end - at < (off_t)size ? end - at : (off_t)size;
        int which = t_random(state) % 100;
        if (which == 0) {
            EQ(lseek(t_random(state) & 1 ? fd : twin, 0, SEEK_CUR), at);
        } else if (which == 1) {
            EQ(read(twin, data, size), want);
            check(data, (size_t)want, at, 0);
            at += want;
        } else if (which == 2) {
            at = (off_t)(t_random(state) % BLOCKS) * BLOCK / 2;
            EQ(lseek(fd, at, SEEK_SET), at);
        } else {
            EQ(read(fd, data, size), want);
            check(data, (size_t)want, at, 0);
            at += want;
        }
    }
    EQ(read(fd, data, BLOCK), 0);
    for (at = 0; at < end; at += 3 * BLOCK) {
        ssize_t want = end - at < 3 * BLOCK ? end - at : 3 * BLOCK;
        EQ(pread(fd, data, 3 * BLOCK, at), want);
        check(data, (size_t)want, at, 0);
    }
    EQ(lseek(twin, 0, SEEK_CUR), end);
    close(fd), close(twin);
}

// Long enough to be moved elsewhere, where a shaken run does so.
static void settle(void) { t_spin(0.06); }

static sigjmp_buf told;
static void jump(int signal, siginfo_t *info, void *context) { (void)signal, (void)info, (void)context, siglongjmp(told, 1); }

// Another process changes what comes next, and says so by an answer, or by a signal: what is read from then on is new.
static void news(int by_signal) {
    int ask[2], answer[2], fd = open(NAME, O_RDWR);
    EQ(pipe(ask), 0), EQ(pipe(answer), 0);
    pid_t child = fork();
    if (child == 0) {
        uint32_t mark;
        close(ask[1]);
        while (read(ask[0], &mark, 4) == 4) {
            fill(fd, mark);
            if (by_signal)
                EQ(kill(getppid(), SIGUSR1), 0);
            else
                EQ(write(answer[1], &mark, 4), 4);
        }
        _exit(0);
    }
    close(fd), close(ask[0]);
    settle();
    for (uint32_t mark = 1000000; mark < 4000000; mark += 1000000) {
        int file = open(NAME, O_RDONLY);
        volatile off_t at = 0;
        while (at < 64 * BLOCK) {
            at += BLOCK;
            EQ(pread(file, block, BLOCK, at - BLOCK), BLOCK);
        }
        if (!by_signal) {
            uint32_t back;
            EQ(write(ask[1], &mark, 4), 4);
            CHECK(t_read_all(answer[0], &back, 4));
        } else if (sigsetjmp(told, 0) == 0) {
            EQ(write(ask[1], &mark, 4), 4);
            // It goes on to read meanwhile, old or new.
            for (;; at = at % (BLOCKS * BLOCK / 2)) {
                at += BLOCK;
                EQ(pread(file, block, BLOCK, at - BLOCK), BLOCK);
            }
        }
        for (off_t from = at; from < BLOCKS * BLOCK; from += BLOCK) {
            EQ(pread(file, block, BLOCK, from), BLOCK);
            check(block, BLOCK, from, mark);
        }
        close(file);
    }
    close(ask[1]), close(answer[0]), close(answer[1]);
    EQ(t_wait(child), 0);
}

static void send_fd(int socket, int fd) {
    char byte = 0, control[CMSG_SPACE(sizeof fd)] = {0};
    struct iovec part = {&byte, 1};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    struct cmsghdr *head = CMSG_FIRSTHDR(&message);
    head->cmsg_level = SOL_SOCKET, head->cmsg_type = SCM_RIGHTS, head->cmsg_len = CMSG_LEN(sizeof fd);
    memcpy(CMSG_DATA(head), &fd, sizeof fd);
    EQ(sendmsg(socket, &message, 0), 1);
}

static int take_fd(int socket) {
    char byte, control[CMSG_SPACE(sizeof(int))];
    struct iovec part = {&byte, 1};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    EQ(recvmsg(socket, &message, 0), 1);
    int fd;
    memcpy(&fd, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof fd);
    return fd;
}

// Two processes read by one position: each part of a block comes to one of them.
static void together(int inherited) {
    static unsigned char mine[BLOCKS], theirs[BLOCKS];
    int ends[2], fd = -1;
    EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    if (inherited)
        fd = open(NAME, O_RDONLY);
    pid_t child = fork();
    memset(mine, 0, sizeof mine);
    settle();
    if (!inherited && child) {
        fd = open(NAME, O_RDONLY);
        send_fd(ends[0], fd);
    } else if (!inherited) {
        fd = take_fd(ends[1]);
    }
    ssize_t got;
    while ((got = read(fd, block, BLOCK / 4)) == BLOCK / 4)
        mine[block[0]]++;
    EQ(got, 0);
    close(fd);
    if (child == 0) {
        CHECK(t_write_all(ends[1], mine, sizeof mine));
        _exit(0);
    }
    CHECK(t_read_all(ends[0], theirs, sizeof theirs));
    for (int i = 0; i < BLOCKS; i++)
        EQ(mine[i] + theirs[i], 4);
    close(ends[0]), close(ends[1]);
    EQ(t_wait(child), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGUSR1, jump, SA_RESTART | SA_NODEFER);
    uint64_t state = 4711;
    while (t_more()) {
        int fd = open(NAME, O_RDWR | O_CREAT | O_TRUNC, 0600);
        fill(fd, 0);
        positions(&state);
        together(0), together(1);
        news(0), news(1);
        close(fd);
        EQ(unlink(NAME), 0);
    }
    t_ok(__FILE__);
}
