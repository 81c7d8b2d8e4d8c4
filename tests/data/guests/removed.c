/* Who waits for a semaphore is told when that is removed, also on its way. */
#include "t.h"
#include <sys/sem.h>

int main(int argc, char **argv) {
    t_init(argc, argv);
    uint64_t state = 5;
    while (t_more()) {
        int set = semget(IPC_PRIVATE, 1, 0600);
        useconds_t pause = (useconds_t)(t_random(&state) % 30000);
        CHECK(set != -1);
        pid_t kid = fork();
        if (kid == 0) {
            /* Once it has waited it does so till the end. */
            while (semctl(set, 0, GETNCNT) == 0)
                usleep(100);
            usleep(pause);
            EQ(semctl(set, 0, IPC_RMID), 0);
            _exit(0);
        }
        FAILS(semop(set, &(struct sembuf){0, -1, 0}, 1), EIDRM);
        EQ(t_wait(kid), 0);
    }
    t_ok(__FILE__);
}
