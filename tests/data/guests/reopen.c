/* A file that is opened again and again by its name is what has that name then, as long as it is then; and what a descriptor has read, its copies in this
 * process and in children have, too. */
#include "t.h"

static char path[4096 + 16], aside[4096 + 32];

static void holds(const char *text) {
    int fd = open(aside, O_CREAT | O_TRUNC | O_WRONLY, 0600);
    CHECK(fd >= 0);
    EQ(write(fd, text, strlen(text)), strlen(text));
    EQ(close(fd), 0);
    EQ(rename(aside, path), 0);
}

/* As compilers read headers. */
static void whole(const char *text) {
    struct stat st;
    char buffer[100] = "";
    int fd = open(path, O_RDONLY | O_NOCTTY);
    CHECK(fd >= 0);
    EQ(fstat(fd, &st), 0);
    EQ(st.st_size, strlen(text));
    EQ(read(fd, buffer, st.st_size), st.st_size);
    CHECK(strcmp(buffer, text) == 0);
    EQ(close(fd), 0);
    FAILS(fstat(fd, &st), EBADF);
    FAILS(close(fd), EBADF);
}

static void positions(void) {
    char buffer[100] = "";
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    CHECK(fd >= 0);
    EQ(fcntl(fd, F_GETFL) & (O_NONBLOCK | O_ACCMODE), 0);
    EQ(fcntl(fd, F_GETFD), FD_CLOEXEC);
    EQ(read(fd, buffer, 3), 3);
    int copy = dup(fd);
    EQ(read(fd, buffer, 2), 2);
    EQ(close(fd), 0);
    EQ(lseek(copy, 0, SEEK_CUR), 5);
    pid_t child = fork();
    CHECK(child != -1);
    if (child == 0) {
        EQ(read(copy, buffer, 1), 1);
        EQ(buffer[0], '5');
        EQ(close(copy), 0);
        _exit(0);
    }
    EQ(t_wait(child), 0);
    EQ(read(copy, buffer, 1), 1);
    EQ(buffer[0], '6');
    child = fork();
    CHECK(child != -1);
    if (child == 0) {
        t_spin(0.001);
        EQ(lseek(copy, 0, SEEK_CUR), 7);
        _exit(0);
    }
    EQ(close(copy), 0);
    EQ(t_wait(child), 0);
}

/* Who opens it waits for who writes. */
static void other_kinds(void) {
    char buffer[10] = "";
    struct stat st;
    EQ(unlink(path), 0);
    FAILS(open(path, O_RDONLY), ENOENT);
    EQ(mkfifo(path, 0600), 0);
    pid_t child = fork();
    CHECK(child != -1);
    if (child == 0) {
        t_spin(0.001);
        int fd = open(path, O_RDWR);
        EQ(write(fd, "pipe", 4), 4);
        pause();
    }
    int fd = open(path, O_RDONLY);
    CHECK(fd >= 0);
    EQ(t_read_all(fd, buffer, 4), 1);
    CHECK(strcmp(buffer, "pipe") == 0);
    EQ(fstat(fd, &st), 0);
    CHECK(S_ISFIFO(st.st_mode));
    EQ(close(fd), 0);
    EQ(kill(child, SIGKILL), 0);
    EQ(WTERMSIG(t_wait(child)), SIGKILL);
    EQ(unlink(path), 0);
    EQ(mkdir(path, 0700), 0);
    fd = open(path, O_RDONLY);
    CHECK(fd >= 0);
    FAILS(read(fd, buffer, 1), EISDIR);
    EQ(close(fd), 0);
    EQ(rmdir(path), 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    CHECK(getcwd(path, 4096) != NULL);
    strcat(path, "/again");
    sprintf(aside, "%s-new", path);
    while (t_more()) {
        holds("0123456789");
        for (int i = 0; i < 4; i++)
            whole("0123456789");
        positions();
        holds("01234567 and more");
        whole("01234567 and more");
        positions();
        holds("");
        whole("");
        other_kinds();
    }
    t_ok(__FILE__);
}
