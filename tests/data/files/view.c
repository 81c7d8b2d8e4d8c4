// Maps a file shared, or privately with a second argument, and prints its first bytes for each byte of input.
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

int main(int argc, char **argv) {
    char byte, *view = mmap(0, 4, PROT_READ, argc > 2 ? MAP_PRIVATE : MAP_SHARED, open(argv[1], O_RDONLY), 0);
    while (read(0, &byte, 1) == 1) write(1, view, 4);
    return 0;
}
