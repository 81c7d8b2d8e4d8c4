// Processes that compute, and tell each other: each round has a sum of all, and a number that goes round. It makes a file `begun`, and ends when `stop` is there,
// with a word in `told`.
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(int argc, char **argv) {
    int me, all, goes_on = 1;
    long rounds = 0;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &me);
    MPI_Comm_size(MPI_COMM_WORLD, &all);
    double long_text[4096];
    while (goes_on) {
        if (me == 0 && rounds == 1)
            fclose(fopen("begun", "w"));
        volatile long work = 300000;
        while (work > 0)
            work--;
        rounds++;
        long mine = rounds * (me + 1), sum = 0;
        MPI_Allreduce(&mine, &sum, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD);
        long wanted = rounds * all * (all + 1) / 2;
        for (int i = 0; i < 4096; i++)
            long_text[i] = me + rounds + i;
        int next = (me + 1) % all, last = (me + all - 1) % all;
        MPI_Sendrecv_replace(long_text, 4096, MPI_DOUBLE, next, 0, last, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
        if (sum != wanted || long_text[4095] != last + rounds + 4095) {
            fprintf(stderr, "process %d, round %ld: %ld for %ld, %f\n", me, rounds, sum, wanted, long_text[4095]);
            MPI_Abort(MPI_COMM_WORLD, 3);
        }
        goes_on = access("stop", F_OK) != 0;
        MPI_Bcast(&goes_on, 1, MPI_INT, 0, MPI_COMM_WORLD);
    }
    // One-sided operations use components of their own.
    _Alignas(64) long one = 1, count = 0;
    MPI_Win window;
    MPI_Win_create(&count, sizeof count, 1, MPI_INFO_NULL, MPI_COMM_WORLD, &window);
    MPI_Win_fence(0, window);
    MPI_Accumulate(&one, 1, MPI_LONG, 0, 0, 1, MPI_LONG, MPI_SUM, window);
    MPI_Win_fence(0, window);
    MPI_Win_free(&window);
    if (me == 0) {
        FILE *told = fopen("told", "w");
        fputs(count == all ? "right\n" : "wrong count\n", told);
        fclose(told);
    }
    // The others reach MPI_Finalize while this rank still answers them. Over TCP, that makes MPICH 4.0 hang unless mos prevents it.
    for (double end = MPI_Wtime() + 0.3; me == 1 && MPI_Wtime() < end;)
        MPI_Iprobe(0, 0, MPI_COMM_WORLD, &goes_on, MPI_STATUS_IGNORE);
    MPI_Finalize();
    return 0;
}
