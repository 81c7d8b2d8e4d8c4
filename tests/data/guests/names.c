/* What is asked about names again and again is as it is at that moment, and a link that leads nowhere is there. */
#include "t.h"
#include <sys/stat.h>

int main(int argc, char **argv) {
    t_init(argc, argv);
    struct stat st;
    char target[16];
    EQ(symlink("nowhere", "dangling"), 0);
    EQ(mkdir("there", 0700), 0);
    while (t_more()) {
        for (int i = 0; i < 20; i++) {
            FAILS(stat("dangling", &st), ENOENT);
            EQ(lstat("dangling", &st), 0);
            CHECK(S_ISLNK(st.st_mode));
            FAILS(access("dangling", F_OK), ENOENT);
            EQ(readlink("dangling", target, sizeof target), 7);
            FAILS(readlink("there", target, sizeof target), EINVAL);
            FAILS(open("there/file", O_RDONLY), ENOENT);
            FAILS(lstat("there/file", &st), ENOENT);
            int fd = open("there/file", O_CREAT | O_WRONLY, 0600);
            CHECK(fd >= 0);
            EQ(stat("there/file", &st), 0);
            EQ(st.st_size, 0);
            EQ(write(fd, "text", 4), 4);
            EQ(stat("there/file", &st), 0);
            EQ(st.st_size, 4);
            EQ(close(fd), 0);
            EQ(unlink("there/file"), 0);
            FAILS(access("there/file", F_OK), ENOENT);
        }
    }
    EQ(unlink("dangling"), 0);
    EQ(rmdir("there"), 0);
    t_ok(__FILE__);
}
