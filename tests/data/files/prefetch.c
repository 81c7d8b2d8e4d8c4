// Scenarios in which a file access that the program did not request would be visible.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <unistd.h>

static void read_file(const char *path) {
    char data[99];
    struct stat status;
    int fd = open(path, O_RDONLY);
    assert(fstat(fd, &status) == 0 && read(fd, data, sizeof data) == 5);
    assert(read(fd, data, sizeof data) == 0 && close(fd) == 0);
}

static int lock(const char *path) {
    struct flock lock = {F_RDLCK};
    int fd = open(path, O_RDONLY | O_NONBLOCK);
    assert(fcntl(fd, F_SETLK, &lock) == 0);
    return fd;
}

static void assert_locked(int fd) {
    struct flock lock = {F_WRLCK};
    assert(fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type == F_RDLCK);
}

static void replace_with_fifo(const char *path) {
    read_file(path);
    assert(unlink(path) == 0 && mkfifo(path, 0600) == 0);
}

static void check_access_times(const char *path, const char *other) {
    struct stat status;
    for (int round = 0; round < 8; round++) {
        assert(utimes(path, (struct timeval[]){{1}, {1}}) == 0);
        read_file(other);
        int fd = open(path, O_RDONLY), reads = round % 4;
        assert(!reads || read(fd, &status, 1) == 1);
        assert((round == 7 ? fstat(fd, &status) : stat(path, &status)) == 0);
        getppid();
        dprintf(1, "%d %o\n", status.st_atime > 1, fcntl(fd, F_GETFL));
        close(fd);
    }
}

static void check_closed_fd(const char *path) {
    char name[12];
    struct stat status;
    int fds = open("/proc/self/fd", O_RDONLY), fd = open(path, O_RDONLY);
    sprintf(name, "%d", fd);
    assert(fstatat(fds, name, &status, 0) == 0 && close(fd) == 0);
    assert(fstatat(fds, name, &status, 0) == -1);
}

static void on_alarm(int signo) {}

int main(int argc, char **argv) {
    if (!strcmp(argv[1], "read")) {
        read_file(argv[2]);
        read_file(argv[3]);
    } else if (!strcmp(argv[1], "atime")) {
        check_access_times(argv[2], argv[3]);
    } else if (!strcmp(argv[1], "closed")) {
        check_closed_fd(argv[2]);
    } else if (!strcmp(argv[1], "lock")) {
        int fd = lock(argv[3]);
        read_file(argv[2]);
        assert_locked(fd);
    } else if (!strcmp(argv[1], "exec")) {
        assert(dup2(lock(argv[2]), 9) == 9);
        return execl(argv[2], argv[2], "inherited", NULL);
    } else if (!strcmp(argv[1], "inherited")) {
        assert_locked(9);
    } else {
        char data[9];
        replace_with_fifo(argv[2]);
        int writer = open(argv[2], O_RDWR | O_NONBLOCK);
        assert(write(writer, "abc", 3) == 3);
        int reader = open(argv[2], O_RDONLY);
        assert(close(writer) == 0 && read(reader, data, sizeof data) == 3);

        replace_with_fifo(argv[3]);
        sigaction(SIGALRM, &(struct sigaction){.sa_handler = on_alarm}, NULL);
        setitimer(ITIMER_REAL, &(struct itimerval){{0, 50000}, {0, 50000}}, NULL);
        assert(open(argv[3], O_RDONLY) == -1 && errno == EINTR);
    }
    return 0;
}
