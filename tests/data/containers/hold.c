/* hold MB: allocates that much memory, prints a line, and waits to be killed. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

char *volatile memory;

int main(int argc, char **argv) {
    size_t size = atol(argv[1]) << 20;
    memory = malloc(size);
    memset(memory, 1, size);
    write(1, "ready\n", 6);
    pause();
}
