// `mpi COUNT`: nanoseconds for 64 bytes there and back between two processes of MPI, of the middle one of some turns of so many. Each goes to the node, or
// else to the CPU, that follows: `mpi COUNT node 2 3`, `mpi COUNT cpu 0 1`.
#define _GNU_SOURCE
#include <mpi.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define TURNS 9

static int by_value(const void *a, const void *b) { return *(const double *)a > *(const double *)b ? 1 : -1; }

int main(int argc, char **argv) {
    int me, count = atoi(argv[1]);
    char text[64] = "", order[99];
    double times[TURNS];
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &me);
    cpu_set_t cpu = {0};
    CPU_SET(atoi(argv[3 + me]), &cpu);
    snprintf(order, sizeof order, "mosmigrate --wait %d %s >/dev/null", getpid(), argv[3 + me]);
    if (strcmp(argv[2], "cpu") ? system(order) : sched_setaffinity(0, sizeof cpu, &cpu))
        MPI_Abort(MPI_COMM_WORLD, 1);
    for (int turn = 0; turn < TURNS; turn++) {
        MPI_Barrier(MPI_COMM_WORLD);
        double begun = MPI_Wtime();
        for (int left = count; left > 0; left--) {
            if (me == 0)
                MPI_Send(text, sizeof text, MPI_CHAR, 1, 0, MPI_COMM_WORLD);
            MPI_Recv(text, sizeof text, MPI_CHAR, 1 - me, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
            if (me == 1)
                MPI_Send(text, sizeof text, MPI_CHAR, 0, 0, MPI_COMM_WORLD);
        }
        times[turn] = (MPI_Wtime() - begun) * 1e9 / count;
    }
    if (me == 1)
        pause();
    qsort(times, TURNS, sizeof *times, by_value);
    FILE *told = fopen("told", "w");
    fprintf(told, "%.0f\n", times[TURNS / 2]);
    fclose(told);
    // Over TCP, MPI_Finalize of MPICH 4.0 often waits for ever.
    MPI_Abort(MPI_COMM_WORLD, 0);
}
