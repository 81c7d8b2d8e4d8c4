/* Computes in two threads, while the first one sleeps. */
#include <pthread.h>
#include <unistd.h>

static void *spin(void *unused) {
    for (volatile int go = 1; go;) {}
    return unused;
}

int main(void) {
    pthread_t thread;
    for (int i = 0; i < 2; i++)
        if (pthread_create(&thread, 0, spin, 0)) return 1;
    pause();
}
