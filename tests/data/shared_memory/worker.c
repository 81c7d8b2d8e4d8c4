/* Processes that a script migrates, saves or kills. They finish when the file "stop" exists. */
#include "shm.h"

/* Fails if an increment is lost or repeated. Writes its pid to "ready" whenever that file is missing. */
static void count(_Atomic long *counter, int burst) {
    long expected = 0;
    do {
        int asked = access("ready", F_OK);
        for (int i = 0; i < burst; i++)
            EQ((*counter)++, expected++);
        if (asked) {
            int fd = new_file("ready", 0);
            dprintf(fd, "%d\n", getpid());
            close(fd);
        }
        t_sleep(0.02);
    } while (access("stop", F_OK));
    counter[1] = expected;
}

static void slow(void) { count(map_file(PAGE), 1); }
static void fast(void) { count(map_file(PAGE), 200000); }

/* A parent at home, and a child that counts on node 2. Prints the child's wait status. */
static void pair(void) {
    _Atomic long *counter = map(-1, PAGE, RW);
    pid_t child = spawn();
    if (!child) {
        migrate(2);
        return count(counter, 1);
    }
    int status = t_wait(child);
    CHECK(counter[0] > 0);
    EQ(counter[1], status ? 0 : counter[0]);
    printf("%d\n", status);
}

/* When "start" exists, makes one increment, which is its only visible effect after migration. */
static void once(void) {
    _Atomic char *digit = map_file(1);
    *digit = '0';
    await_file("start");
    ++*digit;
    await_file("stop");
}

int main(int argc, char **argv) {
    CASE(slow);
    CASE(fast);
    CASE(pair);
    CASE(once);
    NO_SUCH_CASE;
}
