/* Writes more than a pipe holds in one syscall, with writev(2) if it has an argument. */
#include <sys/uio.h>
#include <unistd.h>

static char data[200000];

int main(int argc, char **argv) {
    struct iovec parts[] = {{data, 1000}, {data + 1000, 99000}, {data + 100000, 100000}};
    for (unsigned at = 0; at < sizeof data; at++) data[at] = at % 251;
    return (argc > 1 ? writev(1, parts, 3) : write(1, data, sizeof data)) != sizeof data;
}
