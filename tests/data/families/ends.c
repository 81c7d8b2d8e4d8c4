/* Children that end about when their warden first hears of them, after a tenth of a second. Their parent is told all the CPU time that they have used. */
#include "../guests/t.h"
#include <sys/resource.h>

int main(void) {
    int told[2];
    EQ(pipe(told), 0);
    for (int step = 0; step < 40; step++) {
        double used;
        if (fork() == 0) {
            t_spin(0.097 + step * 0.00015);
            used = t_clock(CLOCK_PROCESS_CPUTIME_ID);
            _exit(write(told[1], &used, sizeof used) != sizeof used);
        }
        struct rusage usage;
        int status;
        CHECK(wait4(-1, &status, 0, &usage) > 0 && status == 0 && t_read_all(told[0], &used, sizeof used));
        double micros = (double)(usage.ru_utime.tv_usec + usage.ru_stime.tv_usec);
        CHECK((double)(usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) + micros / 1e6 >= used - 0.001);
    }
    t_ok(__FILE__);
}
