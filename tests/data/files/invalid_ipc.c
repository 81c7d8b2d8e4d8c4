// Makes an invalid System V IPC call until the process has migrated 30 times.
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/sem.h>

int main(void) {
    while (open("/proc/self/nmigs", O_RDONLY) < 30)
        for (int i = 0; i < 200; i++)
            assert(semop(-1, &(struct sembuf){0, -1, 0}, 1) == -1 && errno == EINVAL);
    return 0;
}
