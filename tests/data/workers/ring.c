// Requests an io_uring with argv[1] entries, or else opens its own memory.
// With -rdynamic, this program passes for libuv and for Julia.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int uv_loop_init(int entries) {
    unsigned params[30] = {0};
    return syscall(SYS_io_uring_setup, entries, params);
}

void jl_eval_string(void) {}

int main(int argc, char **argv) {
    int fd = argc > 1 ? uv_loop_init(atoi(argv[1])) : open("/proc/self/mem", O_RDWR | O_SYNC | O_CLOEXEC);
    printf("%s on node %d\n", fd < 0 ? "none" : "fd", open("/proc/self/whereami", 0));
}
