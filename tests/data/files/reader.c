/* reader FILE: for each input line, reads the file through one fd. Prints a checksum, and how many KiB the process at home
 * has read meanwhile. With a second argument, instead increments the last byte through one shared mapping. */
#include "../guests/t.h"

static long read_at_home(void) {
    long bytes;
    FILE *file = fopen("/proc/self/io", "re");
    CHECK(file && fscanf(file, "rchar: %ld", &bytes) == 1 && !fclose(file));
    return bytes;
}

int main(int argc, char **argv) {
    static unsigned long data[8 << 10];
    int fd = open(argv[1], argc > 2 ? O_RDWR : O_RDONLY);
    long size = lseek(fd, 0, SEEK_END), count;
    char *mapped = argc > 2 ? mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0) : 0;
    while (getchar() == '\n') {
        unsigned long sum = 0, before = read_at_home();
        if (mapped)
            mapped[size - 1]++;
        EQ(lseek(fd, 0, SEEK_SET), 0);
        while ((count = read(fd, data, sizeof data)) > 0)
            for (long i = 0; i < count / 8; i++)
                sum = sum * 1000003 + data[i];
        EQ(count, 0);
        dprintf(1, "%lx %ld\n", sum, (read_at_home() - before) >> 10);
    }
    return 0;
}
