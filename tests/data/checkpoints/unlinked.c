// Usage: unlinked open|map FILE...
// Opens or maps the files, unlinks them, creates "ready", waits for "go" and prints their first
// bytes. Each mapped file is mapped twice, and must show a write through both mappings.
#include <assert.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

int main(int argc, char **argv) {
    int maps = argv[1][0] == 'm', fds[argc];
    volatile char *views[argc][2];
    for (int i = 2; i < argc; i++) {
        assert((fds[i] = open(argv[i], maps ? O_RDWR : O_RDONLY)) >= 0);
        for (int j = 0; maps && j < 2; j++)
            views[i][j] = mmap(0, 8192, PROT_READ | PROT_WRITE, MAP_SHARED, fds[i], 0);
        if (maps) close(fds[i]);
        assert(!unlink(argv[i]));
    }
    close(creat("ready", 0600));
    while (access("go", F_OK)) usleep(20000);
    for (int i = 2; i < argc; i++) {
        char first;
        if (maps) {
            first = views[i][0][0]++;
            assert(views[i][1][0] == first + 1);
        } else {
            assert(read(fds[i], &first, 1) == 1);
        }
        putchar(first);
    }
}
