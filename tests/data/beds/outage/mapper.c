// Maps the file argv[1] shared, and prints its first bytes before and after argv[2] appears.
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

int main(int argc, char **argv) {
    if (argc != 3)
        return 2;
    const char *text = mmap(NULL, 3, PROT_READ, MAP_SHARED, open(argv[1], O_RDONLY), 0);
    if (text == MAP_FAILED)
        return 1;
    dprintf(1, "%.3s\n", text);
    while (access(argv[2], F_OK))
        usleep(100000);
    dprintf(1, "%.3s\n", text);
    return 0;
}
