// Who has registered for memory barriers may make them for ever; who has not may not.
#include "t.h"
#include <linux/membarrier.h>
#include <sys/syscall.h>

enum { REGISTRATIONS = 1 << 9 };

static long barrier(int command) {
    return syscall(SYS_membarrier, command, 0, 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    long known = barrier(MEMBARRIER_CMD_QUERY);
    int made = MEMBARRIER_CMD_PRIVATE_EXPEDITED, begun = MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED;
    if (known == -1 || !(known & made))
        t_ok(__FILE__);
    t_spin(0.05);
    FAILS(barrier(made), EPERM);
    EQ(barrier(begun), 0);
    while (t_more()) {
        EQ(barrier(made), 0);
        if (known & MEMBARRIER_CMD_PRIVATE_EXPEDITED_SYNC_CORE)
            FAILS(barrier(MEMBARRIER_CMD_PRIVATE_EXPEDITED_SYNC_CORE), EPERM);
        if (known & REGISTRATIONS)
            EQ(barrier(REGISTRATIONS), begun);
        t_spin(0.002);
    }
    t_ok(__FILE__);
}
