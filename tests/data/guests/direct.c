// Direct transfers: the device refuses memory, lengths and positions that are not in whole blocks.
#include "t.h"
#include <sys/uio.h>

#define MANY (1 << 20)

static void transfers(void) {
    int fd = open("direct", O_RDWR | O_CREAT | O_TRUNC | O_DIRECT, 0600);
    // Not every file system has it.
    if (fd < 0 && errno == EINVAL)
        return;
    CHECK(fd >= 0);
    uint64_t *data, *back, state = 7;
    EQ(posix_memalign((void **)&data, 4096, MANY), 0);
    EQ(posix_memalign((void **)&back, 4096, MANY), 0);
    for (size_t i = 0; i < MANY / 8; i++)
        data[i] = t_random(&state);
    for (size_t len = 4096; len <= MANY; len *= 4) {
        memset(back, 0, len);
        EQ(pwrite(fd, data, len, 0), (ssize_t)len);
        EQ(pread(fd, back, len, 0), (ssize_t)len);
        EQ(memcmp(data, back, len), 0);
    }
    for (int round = 0; round < 20; round++) {
        struct iovec out[] = {{data, 8192}, {data + 4096, 4096}}, in[] = {{back, 4096}, {back + 512, 8192}};
        EQ(pwritev(fd, out, 2, 8192), 12288);
        EQ(preadv(fd, in, 2, 8192), 12288);
        EQ(memcmp(back, data, 8192), 0);
        EQ(memcmp(back + 1024, data + 4096, 4096), 0);
    }
    EQ(close(fd), 0);
    EQ(unlink("direct"), 0);
    free(data);
    free(back);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    while (t_more())
        transfers();
    t_ok(__FILE__);
}
