/* All ranks increment a counter in one shared window. Fails unless each sees every increment. */
#include <mpi.h>

int main(void) {
    MPI_Win window;
    MPI_Aint size;
    int *counter, unit, ranks;
    MPI_Init(0, 0);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    MPI_Win_allocate_shared(sizeof(int), sizeof(int), MPI_INFO_NULL, MPI_COMM_WORLD, &counter, &window);
    *counter = 0;
    MPI_Barrier(MPI_COMM_WORLD);
    MPI_Win_shared_query(window, 0, &size, &unit, &counter);
    __sync_fetch_and_add(counter, 1);
    MPI_Barrier(MPI_COMM_WORLD);
    int total = *counter;
    MPI_Win_free(&window);
    MPI_Finalize();
    return total != ranks;
}
