// Has effects of many kinds until the file `stop` exists, and checks that each happens once.
#define _GNU_SOURCE
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { WORDS = 20000, PAGE = 4096 };
static int data[2], replies[2];
static _Atomic long signals;

static void on_signal(int signo) { signals++; }

// Each message is larger than the pipe.
static void *echo(void *unused) {
    static long message[WORDS];
    FILE *input = fdopen(data[0], "r");
    for (long n = 0; fread(message, sizeof message, 1, input); n++) {
        for (int i = 0; i < WORDS; i++) assert(message[i] == n + i);
        assert(send(replies[0], &n, sizeof n, 0) == sizeof n);
    }
    return NULL;
}

static void *append(void *n) {
    int fd = open("effects", O_WRONLY | O_CREAT | O_APPEND, 0600);
    assert(write(fd, &n, sizeof n) == sizeof n && close(fd) == 0);
    return n;
}

static void map_file(long n) {
    int fd = open("/bin/sh", O_RDONLY);
    char *page = mmap(NULL, 2 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE, fd, 0);
    page[0] = n;
    assert(mmap(page + PAGE, PAGE, PROT_READ, MAP_PRIVATE | MAP_FIXED, fd, 0) == page + PAGE);
    assert(close(fd) == 0 && page[0] == (char)n && !memcmp(page + PAGE + 1, "ELF", 3));
    assert(munmap(page, 2 * PAGE) == 0);
}

static long microseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

int main(void) {
    static long message[WORDS];
    int log = open("effects", O_RDONLY | O_CREAT, 0600), file = open("counter", O_RDWR | O_CREAT | O_TRUNC, 0600);
    assert(ftruncate(file, PAGE) == 0 && pipe(data) == 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, replies) == 0);
    volatile long *shared = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    pthread_t reader, writer;
    signal(SIGRTMIN, on_signal);
    pthread_create(&reader, NULL, echo, NULL);
    for (long n = 0, got; access("stop", F_OK); n++) {
        long start = microseconds();
        for (int i = 0; i < WORDS; i++) message[i] = n + i;
        assert(write(data[1], message, sizeof message) == sizeof message);
        assert(read(replies[1], &got, sizeof got) == sizeof got && got == n);
        pthread_create(&writer, NULL, append, (void *)n);
        // The other thread's recovery points find this one in the vDSO.
        for (struct timespec now; pthread_tryjoin_np(writer, NULL);) clock_gettime(CLOCK_MONOTONIC, &now);
        assert(read(log, message, sizeof message) == sizeof n && message[0] == n);
        assert(__sync_fetch_and_add(shared, 1) == n && shared[1]++ == n);
        assert(tgkill(getpid(), gettid(), SIGRTMIN) == 0 && signals == n + 1);
        map_file(n);
        // Recovery points may take only a third of the time. A long round has included a loss.
        usleep(MIN(2 * (microseconds() - start), 1000000));
    }
    close(data[1]);
    pthread_join(reader, NULL);
    puts("ok");
}
