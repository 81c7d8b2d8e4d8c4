// Reads large blocks in several threads. Each is new, so its channel has a small receive window.
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

static char buffer[4 << 20];
static int zero;

static void *read_once(void *unused) {
    assert(read(zero, buffer, sizeof buffer) > 0 && write(1, "\n", 1) == 1);
    return NULL;
}

static void *repeat(void *unused) {
    for (pthread_t thread;; pthread_join(thread, NULL))
        assert(pthread_create(&thread, NULL, read_once, NULL) == 0);
}

int main(void) {
    pthread_t thread;
    zero = open("/dev/zero", O_RDONLY);
    for (int i = 0; i < 8; i++) assert(pthread_create(&thread, NULL, repeat, NULL) == 0);
    repeat(NULL);
}
