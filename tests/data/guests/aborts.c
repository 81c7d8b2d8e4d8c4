/* Children that send themselves a signal which ends them with a core, and would compute for ever behind it: each ends, whenever it was told to move. */
#include "t.h"
#include <sys/resource.h>

int main(int argc, char **argv) {
    t_init(argc, argv);
    EQ(setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}), 0);
    while (t_more())
        for (int ms = 0; ms < 10; ms++) {
            pid_t kid = fork();
            CHECK(kid != -1);
            if (kid == 0) {
                t_spin(0.001 * ms);
                raise(SIGABRT);
                for (;;)
                    ;
            }
            int status = t_wait(kid);
            CHECK(WIFSIGNALED(status));
            EQ(WTERMSIG(status), SIGABRT);
        }
    t_ok(__FILE__);
}
