// Files in memory, mapped by one process: they move with it, and what it does by their descriptors is done to what it sees.
#include "t.h"

#include <sys/socket.h>

#define PAGE 4096UL
#define PAGES 16UL
#define SIZE (PAGES * PAGE)

static char *map(int fd, int prot, int flags, off_t offset, size_t size) {
    char *got = mmap(NULL, size, prot, flags, fd, offset);
    CHECK(got != MAP_FAILED);
    return got;
}

static int create(off_t size) {
    int fd = memfd_create("guest", MFD_ALLOW_SEALING);
    CHECK(fd >= 0);
    EQ(ftruncate(fd, size), 0);
    return fd;
}

static void fill(char *at, char first) {
    for (unsigned i = 0; i < PAGES; i++)
        at[i * PAGE + i] = (char)(first + i);
}

static void holds(const char *at, char first) {
    for (unsigned i = 0; i < PAGES; i++)
        EQ(at[i * PAGE + i], (char)(first + i));
}

/* Closed as soon as it is mapped, twice: one program's memory for code that it makes. */
static void closed(void) {
    static const unsigned char seven[] = {0xb8, 7, 0, 0, 0, 0xc3};
    int fd = create(SIZE);
    char *data = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE);
    char *code = map(fd, PROT_READ | PROT_EXEC, MAP_SHARED, PAGE, SIZE - PAGE);
    EQ(close(fd), 0);
    fill(data, 1);
    t_spin(0.003);
    holds(data, 1);
    for (int value = 7; value < 10; value++) {
        memcpy(data + 3 * PAGE, seven, sizeof seven);
        data[3 * PAGE + 1] = (char)value;
        t_spin(0.003);
        EQ(((int (*)(void))(uintptr_t)(code + 2 * PAGE))(), value);
    }
    // Only the second mapping can be written now, and is what is left.
    EQ(munmap(data, SIZE), 0);
    t_spin(0.003);
    EQ(mprotect(code, PAGE, PROT_READ | PROT_WRITE), 0);
    code[9] = 3;
    EQ(mprotect(code, PAGE, PROT_READ), 0);
    t_spin(0.003);
    EQ(code[9], 3);
    EQ(code[PAGE + 2], 3);
    EQ(munmap(code, SIZE - PAGE), 0);
}

/* The descriptor stays open, and is used. */
static void open_too(void) {
    int fd = create(SIZE);
    char *at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE), back = 0;
    fill(at, 20);
    t_spin(0.003);
    EQ(pread(fd, &back, 1, 5 * PAGE + 5), 1);
    EQ(back, 25);
    t_spin(0.003);
    EQ(pwrite(fd, "x", 1, 6 * PAGE + 6), 1);
    EQ(at[6 * PAGE + 6], 'x');
    fill(at, 30);
    t_spin(0.003);
    // What is mapped no longer is still there.
    EQ(munmap(at, SIZE), 0);
    t_spin(0.002);
    at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE);
    holds(at, 30);
    t_spin(0.002);
    EQ(fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 2 * PAGE, PAGE), 0);
    EQ(at[2 * PAGE + 2], 0);
    at[2 * PAGE + 2] = 32;
    t_spin(0.002);
    char path[64];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int again = open(path, O_RDWR);
    CHECK(again >= 0);
    at[7] = 'y';
    EQ(pread(again, &back, 1, 7), 1);
    EQ(back, 'y');
    EQ(close(again), 0);
    t_spin(0.002);
    // Others see it, too.
    fill(at, 40);
    pid_t kid = fork();
    if (kid == 0) {
        holds(at, 40);
        at[8] = 'k';
        EQ(pwrite(fd, "K", 1, 9), 1);
        _exit(0);
    }
    EQ(t_wait(kid), 0);
    EQ(at[8], 'k');
    EQ(at[9], 'K');
    t_spin(0.002);
    EQ(ftruncate(fd, 2 * PAGE), 0);
    t_spin(0.002);
    EQ(ftruncate(fd, SIZE), 0);
    EQ(at[3 * PAGE + 3], 0);
    EQ(at[PAGE + 1], 41);
    EQ(munmap(at, SIZE), 0);
    EQ(close(fd), 0);
}

/* Given to oneself by a socket while it is on its way. */
static void passed(void) {
    int fd = create(SIZE), pair[2];
    char *at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE), byte = 0;
    EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, pair), 0);
    fill(at, 50);
    t_spin(0.002);
    union { struct cmsghdr head; char room[CMSG_SPACE(sizeof fd)]; } control;
    struct iovec vector = {&byte, 1};
    struct msghdr message = {.msg_iov = &vector, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    memset(&control, 0, sizeof control);
    control.head = (struct cmsghdr){CMSG_LEN(sizeof fd), SOL_SOCKET, SCM_RIGHTS};
    memcpy(CMSG_DATA(&control.head), &fd, sizeof fd);
    EQ(sendmsg(pair[0], &message, 0), 1);
    EQ(recvmsg(pair[1], &message, 0), 1);
    int other;
    memcpy(&other, CMSG_DATA(&control.head), sizeof other);
    t_spin(0.002);
    fill(at, 60);
    EQ(pread(other, &byte, 1, 4 * PAGE + 4), 1);
    EQ(byte, 64);
    EQ(close(other) | close(pair[0]) | close(pair[1]) | close(fd), 0);
    t_spin(0.002);
    holds(at, 60);
    EQ(munmap(at, SIZE), 0);
}

/* Far more room than contents, of a file whose name is gone; and nothing behind its end. */
static void sparse(void) {
    const size_t huge = 32UL << 30;
    char name[64];
    snprintf(name, sizeof name, "/mos-guest-%d", getpid());
    int fd = shm_open(name, O_RDWR | O_CREAT | O_EXCL, 0600);
    CHECK(fd >= 0);
    EQ(shm_unlink(name), 0);
    EQ(ftruncate(fd, (off_t)huge), 0);
    char *at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_NORESERVE, 0, huge + SIZE);
    EQ(close(fd), 0);
    for (size_t i = 0; i < 4; i++)
        at[i * (huge / 4) + i] = (char)(i + 1);
    t_spin(0.004);
    for (size_t i = 0; i < 4; i++)
        EQ(at[i * (huge / 4) + i]++, i + 1);
    t_spin(0.004);
    for (size_t i = 0; i < 4; i++)
        EQ(at[i * (huge / 4) + i], i + 2);
    EQ(at[huge - 1], 0);
    EQ(munmap(at, huge + SIZE), 0);
}

/* Sealed contents, of which a private copy is changed. */
static void sealed(void) {
    int fd = create(SIZE);
    char *at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE);
    fill(at, 70);
    EQ(munmap(at, SIZE), 0);
    EQ(fcntl(fd, F_ADD_SEALS, F_SEAL_WRITE | F_SEAL_SHRINK | F_SEAL_GROW), 0);
    at = map(fd, PROT_READ, MAP_SHARED, 0, SIZE);
    char *own = map(fd, PROT_READ | PROT_WRITE, MAP_PRIVATE, 0, SIZE);
    EQ(close(fd), 0);
    t_spin(0.003);
    own[PAGE + 1] = 'o';
    t_spin(0.003);
    EQ(own[PAGE + 1], 'o');
    EQ(own[2 * PAGE + 2], 72);
    holds(at, 70);
    EQ(munmap(at, SIZE) | munmap(own, SIZE), 0);
}

/* Mapped twice, once as a copy, and open: the copy shows what is written, but for what it has changed. */
static void copied(void) {
    int fd = create(SIZE);
    char *at = map(fd, PROT_READ | PROT_WRITE, MAP_SHARED, 0, SIZE);
    char *own = map(fd, PROT_READ | PROT_WRITE, MAP_PRIVATE, 0, SIZE);
    fill(at, 1);
    own[3 * PAGE] = 'o';
    t_spin(0.003);
    fill(at, 11);
    EQ(own[PAGE + 1], 12);
    EQ(own[3 * PAGE], 'o');
    EQ(own[3 * PAGE + 3], 4);
    EQ(pwrite(fd, "w", 1, 5 * PAGE), 1);
    CHECK(own[5 * PAGE] == 'w' && at[5 * PAGE] == 'w');
    t_spin(0.003);
    holds(at, 11);
    EQ(munmap(at, SIZE), 0);
    t_spin(0.003);
    EQ(pwrite(fd, "v", 1, 6 * PAGE), 1);
    CHECK(own[6 * PAGE] == 'v' && own[3 * PAGE] == 'o' && own[7 * PAGE + 7] == 18);
    EQ(munmap(own, SIZE) | close(fd), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    while (t_more()) {
        closed();
        open_too();
        passed();
        sparse();
        sealed();
        copied();
    }
    t_ok(__FILE__);
}
