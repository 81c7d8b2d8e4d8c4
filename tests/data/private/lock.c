// Checks that a record lock survives heavy use of a private file, if taken before or after that.
#include <assert.h>
#include <fcntl.h>
#include <sys/wait.h>
#include <unistd.h>

static void fill(int fd) {
    for (int i = 0; i < 50; i++) assert(write(fd, "x", 1) == 1);
}

int main(int argc, char **argv) {
    struct flock lock = {.l_type = F_WRLCK};
    int status, fd = open("/scratch/file", O_CREAT | O_RDWR, 0600);
    if (argv[1][0] == 'a') fill(fd);
    assert(fcntl(fd, F_SETLK, &lock) == 0);
    fill(fd);
    assert(open("/proc/self/whereami", O_RDONLY) != 0);
    if (fork() == 0) _exit(fcntl(fd, F_SETLK, &lock) == 0);
    assert(wait(&status) > 0 && status == 0);
    return 0;
}
