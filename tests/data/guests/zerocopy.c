/* What a sender lends to the kernel (MSG_ZEROCOPY, vmsplice) arrives as it was, and the kernel says of each call once that it is done. */
#include "t.h"
#include <linux/errqueue.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/uio.h>

enum { PIECE = 50000, PIECES = 400, LONG = 6 << 20 };

static unsigned char (*pieces)[PIECE], *whole;

/* Both ends of a connection by TCP. */
static void connected(int ends[2]) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int listening = socket(AF_INET, SOCK_STREAM, 0);
    EQ(bind(listening, (void *)&at, sizeof at), 0);
    EQ(listen(listening, 1), 0);
    EQ(getsockname(listening, (void *)&at, &len), 0);
    CHECK((ends[0] = socket(AF_INET, SOCK_STREAM, 0)) != -1);
    EQ(connect(ends[0], (void *)&at, sizeof at), 0);
    CHECK((ends[1] = accept(listening, NULL, NULL)) != -1);
    close(listening);
    EQ(setsockopt(ends[0], SOL_SOCKET, SO_ZEROCOPY, &(int){1}, sizeof(int)), 0);
}

/* Sends a piece in one of three ways; bytes sent, -1 when there is no room. */
static long sends(int fd, int number, int flags) {
    struct iovec part = {pieces[number], PIECE};
    struct mmsghdr message = {.msg_hdr = {.msg_iov = &part, .msg_iovlen = 1}};
    switch (number % 3) {
    case 0: return send(fd, pieces[number], PIECE, flags);
    case 1: return sendmsg(fd, &message.msg_hdr, flags);
    default: return sendmmsg(fd, &message, 1, flags) == 1 ? (long)message.msg_len : -1;
    }
}

/* Waits until the kernel is done with so many calls; it counts them from 0. */
static void done(int fd, uint32_t calls) {
    char control[200], byte;
    struct iovec part = {&byte, 1};
    for (uint32_t next = 0; next < calls;) {
        struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
        if (recvmsg(fd, &message, MSG_ERRQUEUE) == -1) {
            EQ(errno, EAGAIN);
            EQ(poll(&(struct pollfd){fd, 0, 0}, 1, 20000), 1);
            continue;
        }
        struct cmsghdr *head = CMSG_FIRSTHDR(&message);
        CHECK(head != NULL && head->cmsg_level == SOL_IP && head->cmsg_type == IP_RECVERR);
        struct sock_extended_err *error = (void *)CMSG_DATA(head);
        EQ(error->ee_origin, SO_EE_ORIGIN_ZEROCOPY);
        EQ(error->ee_info, next);
        next = error->ee_data + 1;
    }
}

/* As much as there is room for, of which the receiver reads nothing before. */
static void many(void) {
    int ends[2], count = 0;
    long sent = 0, got;
    connected(ends);
    for (; count < PIECES && (got = sends(ends[0], count, MSG_ZEROCOPY | MSG_DONTWAIT)) > 0; count++) {
        sent += got;
        if (got < PIECE) {
            count++;
            break;
        }
    }
    CHECK(count > 3);
    EQ(recv(ends[1], whole, (size_t)sent, MSG_WAITALL), sent);
    EQ(memcmp(whole, pieces, (size_t)sent), 0);
    done(ends[0], (uint32_t)count);
    close(ends[0]), close(ends[1]);
}

/* A call that waits for room counts once, too. */
static void waits(void) {
    int ends[2];
    connected(ends);
    pid_t kid = fork();
    if (kid == 0) {
        close(ends[0]);
        t_sleep(0.03);
        EQ(recv(ends[1], whole, LONG, MSG_WAITALL), LONG);
        _exit(memcmp(whole, pieces, LONG) != 0);
    }
    close(ends[1]);
    EQ(send(ends[0], pieces, LONG, MSG_ZEROCOPY), LONG);
    EQ(t_wait(kid), 0);
    done(ends[0], 1);
    close(ends[0]);
}

static void lent_to_pipe(void) {
    int ends[2];
    EQ(pipe(ends), 0);
    for (int i = 0; i < 8; i++) {
        struct iovec part = {pieces[i], 4096};
        EQ(vmsplice(ends[1], &part, 1, i % 2 ? SPLICE_F_GIFT : 0), 4096);
    }
    for (int i = 0; i < 8; i++) {
        EQ(read(ends[0], whole, 4096), 4096);
        EQ(memcmp(whole, pieces[i], 4096), 0);
    }
    close(ends[0]), close(ends[1]);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    pieces = mmap(NULL, sizeof *pieces * PIECES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    whole = mmap(NULL, sizeof *pieces * PIECES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(pieces != MAP_FAILED && whole != MAP_FAILED);
    for (int i = 0; i < PIECES; i++)
        memset(pieces[i], 'A' + i % 53, PIECE);
    while (t_more())
        many(), waits(), lent_to_pipe();
    t_ok(__FILE__);
}
