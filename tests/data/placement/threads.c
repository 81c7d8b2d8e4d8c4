/* Computes in two threads and two more for each argument, while the first one sleeps. */
#include <pthread.h>
#include <unistd.h>

static void *spin(void *unused) {
    for (volatile int go = 1; go;) {}
    return unused;
}

int main(int count, char **arguments) {
    pthread_t thread;
    for (int i = 0; i < 2 * count; i++)
        if (pthread_create(&thread, 0, spin, 0)) return 1;
    pause();
}
