/* `bench bare` measures a kernel TLS connection on loopback. `mosrun bench` measures a migration to
   node 2 and a forwarded syscall there. Both print microseconds per round trip, and MB/s. */
#include <assert.h>
#include <fcntl.h>
#include <linux/tls.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { BYTES = 128 << 20, CALLS = 3000, REQUEST = 112, REPLY = 16 };

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

static int encrypted(int fd) {
    struct tls12_crypto_info_chacha20_poly1305 key = {
        {TLS_1_3_VERSION, TLS_CIPHER_CHACHA20_POLY1305}};
    assert(!setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    assert(!setsockopt(fd, IPPROTO_TCP, TCP_ULP, "tls", 4));
    assert(!setsockopt(fd, SOL_TLS, TLS_TX, &key, sizeof key));
    assert(!setsockopt(fd, SOL_TLS, TLS_RX, &key, sizeof key));
    return fd;
}

/* Returns a connection to a child that replies to BYTES bytes, and then to each request. */
static int start_peer(void) {
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    assert(!bind(listener, (void *)&address, len) && !listen(listener, 1));
    getsockname(listener, (void *)&address, &len);
    if (fork()) return encrypted(accept(listener, NULL, NULL));
    static char buffer[1 << 20];
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    assert(!connect(fd, (void *)&address, len));
    encrypted(fd);
    for (long left = BYTES; left > 0; left -= sizeof buffer)
        assert(recv(fd, buffer, sizeof buffer, MSG_WAITALL) == sizeof buffer);
    while (write(fd, buffer, REPLY) == REPLY && read(fd, buffer, REQUEST) == REQUEST) {}
    exit(0);
}

int main(int argc, char **argv) {
    int bare = argc > 1, fd = bare ? start_peer() : -1;
    char *memory = memset(malloc(BYTES), 1, BYTES);
    double start = now();
    if (bare) assert(write(fd, memory, BYTES) == BYTES && read(fd, memory, REPLY) == REPLY);
    else assert(open("/proc/self/migrate", O_WRONLY | O_CREAT, 2) >= 0);
    double sent = now();
    for (int i = 0; i < CALLS; i++) {
        if (bare) assert(write(fd, memory, REQUEST) == REQUEST && read(fd, memory, REPLY) == REPLY);
        else syscall(SYS_getppid);
    }
    printf("%.1f %.1f\n", (now() - sent) / CALLS, BYTES / (sent - start));
}
