// variants: static
/* Calls whose memory ends in the middle: what they give, and what then is left in the pipe, the socket, the file, is what the kernel makes of it. */
#include "t.h"
#include <dirent.h>
#include <netinet/in.h>
#include <sys/eventfd.h>
#include <sys/msg.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>

enum { PAGE = 4096, MOST = 1 << 16 };

static char told[MOST], said[MOST], room[MOST], *edge;
static size_t length;

/* One more result: the first round says them all, and the others must say the same. */
static void tell(const char *what, long result) {
    length += (size_t)snprintf(said + length, MOST - length, "%s: %ld %s\n", what, result, result < 0 ? strerrorname_np(errno) : "");
}

/* What can still be read, and a hash of it. */
static void left(int fd) {
    long got = read(fd, room, MOST);
    tell("  left", got);
    if (got > 0)
        tell("  hash", (long)(t_hash(room, (size_t)got) >> 8));
}

static struct iovec parts[3];
static struct msghdr header = {.msg_iov = parts, .msg_iovlen = 3};

/* Three segments, the second of which has `fit` bytes before the edge. */
static void divide(size_t fit, size_t len) {
    parts[0] = (struct iovec){room + 100, 10};
    parts[1] = (struct iovec){edge - fit, len};
    parts[2] = (struct iovec){room + 200, 50};
}

enum { PIPE, STREAM, TCP, PACKETS, KINDS };
static const char *const NAMES[KINDS] = {"pipe", "stream", "tcp", "packets"};

static void open_ends(int kind, int ends[2]) {
    if (kind == PIPE) {
        EQ(pipe2(ends, O_NONBLOCK), 0);
    } else if (kind != TCP) {
        EQ(socketpair(AF_UNIX, (kind == STREAM ? SOCK_STREAM : SOCK_SEQPACKET) | SOCK_NONBLOCK, 0, ends), 0);
    } else {
        struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        socklen_t len = sizeof at;
        int listening = socket(AF_INET, SOCK_STREAM, 0);
        EQ(bind(listening, (void *)&at, sizeof at) | listen(listening, 1), 0);
        EQ(getsockname(listening, (void *)&at, &len), 0);
        CHECK((ends[1] = socket(AF_INET, SOCK_STREAM, 0)) != -1);
        EQ(connect(ends[1], (void *)&at, sizeof at), 0);
        CHECK((ends[0] = accept4(listening, NULL, NULL, SOCK_NONBLOCK)) != -1);
        close(listening);
    }
}

/* Way number `way` to read, or to write, `len` bytes of which `fit` lie before the edge. */
static long reads(int fd, int way, size_t fit, size_t len) {
    divide(fit, len);
    switch (way) {
    case 0: return read(fd, edge - fit, len);
    case 1: return readv(fd, parts, 3);
    case 2: return recv(fd, edge - fit, len, 0);
    default: return recvmsg(fd, &header, 0);
    }
}
static long writes(int fd, int way, size_t fit, size_t len) {
    divide(fit, len);
    switch (way) {
    case 0: return write(fd, edge - fit, len);
    case 1: return writev(fd, parts, 3);
    case 2: return send(fd, edge - fit, len, 0);
    default: return sendmsg(fd, &header, 0);
    }
}

/* TCP copies in steps that end with the kernel's current page for this thread, and keeps the steps before the one that fails. How full that page is
 * depends on other sockets and on free memory. So only this is certain: what is said to be sent lay before the edge, and just that arrives. */
static void beginning_arrives(int ends[2], long sent, size_t lead, size_t fit) {
    static char meant[MOST], came[MOST];
    CHECK(sent == -1 ? errno == EFAULT : sent > 0 && (size_t)sent <= lead + fit);
    memcpy(meant, parts[0].iov_base, lead);
    memcpy(meant + lead, edge - fit, fit);
    EQ(shutdown(ends[1], SHUT_WR) | fcntl(ends[0], F_SETFL, 0), 0);
    long got = recv(ends[0], came, MOST, MSG_WAITALL);
    EQ(got, sent == -1 ? 0 : sent);
    EQ(memcmp(came, meant, (size_t)got), 0);
}

static void ends_of_memory(void) {
    static const size_t fits[4] = {3, 100, PAGE, 0}, lens[4] = {8, 9000, 9000, 8};
    int ends[2];
    for (int kind = 0; kind < KINDS; kind++)
        for (int way = 0; way < (kind == PIPE ? 2 : 4); way++)
            for (int i = 0; i < 4; i++) {
                tell(NAMES[kind], way * 10 + i);
                open_ends(kind, ends);
                EQ(write(ends[1], told + MOST / 2, 9000), 9000);
                /* All of it has come when the last byte has. */
                while (kind == TCP && recv(ends[0], room, 9000, MSG_PEEK) != 9000)
                    ;
                tell("  read", reads(ends[0], way, fits[i], lens[i]));
                left(ends[0]);
                close(ends[0]), close(ends[1]);
                open_ends(kind, ends);
                long sent = writes(ends[1], way, fits[i], lens[i]);
                if (kind == TCP)
                    beginning_arrives(ends, sent, way % 2 ? parts[0].iov_len : 0, fits[i]);
                else
                    tell("  write", sent), left(ends[0]);
                close(ends[0]), close(ends[1]);
            }
}

static void of_files(const char *dir) {
    int fd = open(dir, O_TMPFILE | O_RDWR, 0600);
    CHECK(fd != -1);
    EQ(write(fd, told + MOST / 2, 20000), 20000);
    for (size_t fit = 0; fit < 9000; fit += 2999) {
        size_t here = fit < 2 * PAGE ? fit : 2 * PAGE;
        EQ(lseek(fd, 11, SEEK_SET), 11);
        tell("file", reads(fd, 0, here, 9999));
        tell("  at", lseek(fd, 0, SEEK_CUR));
        tell("  pread", pread(fd, edge - here, 9999, 5));
        tell("  readv", reads(fd, 1, here, 9999));
        tell("  at", lseek(fd, 0, SEEK_CUR));
        tell("  write", writes(fd, 0, here, 9999));
        tell("  writev", writes(fd, 1, here, 9999));
        tell("  at", lseek(fd, 0, SEEK_CUR));
        tell("  pwrite", pwrite(fd, edge - here, 9999, 5));
    }
    close(fd);
    /* Entries that do not fit come with the next call. */
    CHECK((fd = open(dir, O_RDONLY | O_DIRECTORY)) != -1);
    long entries = 0, got;
    while ((got = syscall(SYS_getdents64, fd, edge - 60, 32768)) > 0)
        for (long at = 0; at < got; entries++)
            at += ((struct dirent64 *)(edge - 60 + at))->d_reclen;
    tell("entries", entries);
    close(fd);
}

static void of_others(void) {
    int queue = msgget(IPC_PRIVATE, 0600), event = eventfd(7, EFD_NONBLOCK), zero = open("/dev/zero", O_RDWR);
    struct { long type; char text[100]; } message = {1, "hello"};
    EQ(msgsnd(queue, &message, 100, 0), 0);
    tell("message", msgrcv(queue, edge - 50, 100, 0, IPC_NOWAIT));
    tell("  left", msgrcv(queue, &message, 100, 0, IPC_NOWAIT));
    tell("event", read(event, edge - 4, 8));
    tell("  left", read(event, room, 8));
    tell("zero", read(zero, edge - 4000, 9000));
    tell("  written", write(zero, edge - 4000, 9000));
    tell("random", getrandom(edge - 100, 300, 0));
    EQ(msgctl(queue, IPC_RMID, NULL), 0);
    close(event), close(zero);
}

/* Tells what led to the first line that the first round did not say. */
static void differs(const char *first) {
    size_t at = 0;
    while (first[at] == said[at])
        at++;
    size_t from = at > 200 ? at - 200 : 0;
    fprintf(stderr, "round 1: ...%.250s\n...and now: ...%.250s\n", first + from, said + from);
    exit(1);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    uint64_t state = 99;
    for (int i = 0; i < MOST; i++)
        told[i] = (char)t_random(&state);
    char dir[] = "/tmp/edge-XXXXXX", name[40];
    CHECK(mkdtemp(dir) != NULL);
    for (int i = 0; i < 20; i++)
        snprintf(name, sizeof name, "%s/%d", dir, i), close(open(name, O_CREAT | O_WRONLY, 0600));
    static char first[MOST];
    for (int round = 0; t_more(); round++) {
        /* Behind the edge there is nothing, or what may not be used. */
        char *pages = mmap(NULL, 4 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        CHECK(pages != MAP_FAILED);
        memset(pages, 'e', 2 * PAGE);
        edge = pages + 2 * PAGE;
        EQ(round % 2 ? munmap(edge, 2 * PAGE) : mprotect(edge, 2 * PAGE, PROT_NONE), 0);
        length = 0;
        memset(room, 'r', sizeof room);
        ends_of_memory(), of_files(dir), of_others();
        if (round == 0)
            fputs(strcpy(first, said), stdout);
        else if (strcmp(first, said) != 0)
            differs(first);
        munmap(pages, (round % 2 ? 2 : 4) * PAGE);
    }
    for (int i = 0; i < 20; i++)
        snprintf(name, sizeof name, "%s/%d", dir, i), unlink(name);
    EQ(rmdir(dir), 0);
    t_ok(__FILE__);
}
