/* Prints a line, and exits once it has been suspended for five seconds. Its waits need neither its
 * host nor its home node. */
#include <semaphore.h>
#include <time.h>
#include <unistd.h>

int main(void) {
    sem_t never;
    sem_init(&never, 0, 0);
    write(1, "ready\n", 6);
    for (time_t last = time(0), now; (now = time(0)) - last <= 5; last = now)
        sem_timedwait(&never, &(struct timespec){now + 1});
}
