// A library that is preloaded into MPICH processes when mos selects TCP for them.
//
// In MPI_Finalize, MPICH 4.0 flushes its UCX endpoints and then blocks in a barrier of the process
// manager. A TCP flush needs a reply from the peer, so it never ends if the peer is already in that
// barrier. This library keeps UCX making progress while the process waits there.
//
// It is linked without a C library, so that it requires no particular version of one.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <stddef.h>
#include <sys/types.h>

// Before glibc 2.34, only programs that link libdl have these. UCX does.
#pragma weak dladdr
#pragma weak dlopen
#pragma weak dlsym

ssize_t __read(int fd, void *buffer, size_t size);

// MPICH has at most this many workers, and calls MPI_Init and MPI_Finalize in the same thread.
#define MAX_WORKERS 64
static __thread void *workers[MAX_WORKERS];
static __thread int count;
// Set from the first disconnect until the workers are destroyed.
static __thread unsigned (*progress)(void *worker);

// UCX is not in the global scope if MPICH was loaded with dlopen, as Python does.
static void *find(const char *name, void *caller) {
    Dl_info library;
    void *function = dlsym(RTLD_NEXT, name);
    if (!function && dladdr(caller, &library))
        function = dlsym(dlopen(library.dli_fname, RTLD_LAZY | RTLD_NOLOAD), name);
    return function;
}

#define ORIGINAL(name) ((__typeof__(name) *)find(#name, __builtin_return_address(0)))

signed char ucp_worker_create(void *context, const void *parameters, void **worker) {
    signed char status = ORIGINAL(ucp_worker_create)(context, parameters, worker);
    if (status == 0 && count < MAX_WORKERS)
        workers[count++] = *worker;
    return status;
}

void *ucp_disconnect_nb(void *endpoint) {
    progress = find("ucp_worker_progress", __builtin_return_address(0));
    return ORIGINAL(ucp_disconnect_nb)(endpoint);
}

void ucp_worker_destroy(void *worker) {
    progress = NULL;
    count = 0;
    ORIGINAL(ucp_worker_destroy)(worker);
}

// Over TCP, MPICH would silently give each rank a separate window.
static void refuse_shared_window(long communicator, void *caller) {
    static const char text[] = "mosrun: MPI_Win_allocate_shared needs shared memory; set MOS_MPI=off\n";
    extern ssize_t write(int fd, const void *buffer, size_t size);
    extern void _exit(int status);
    int (*get_size)(long, int *) = find("PMPI_Comm_size", caller), ranks;
    if (get_size(communicator, &ranks) == 0 && ranks > 1) {
        write(2, text, sizeof text - 1);
        _exit(1);
    }
}

#define SHARED_WINDOW(name) \
    int name(long size, long unit, long info, long communicator, void *base, void *window) { \
        refuse_shared_window(communicator, __builtin_return_address(0)); \
        return ORIGINAL(name)(size, unit, info, communicator, base, window); \
    }
SHARED_WINDOW(MPI_Win_allocate_shared)
SHARED_WINDOW(MPI_Win_allocate_shared_c)
SHARED_WINDOW(PMPI_Win_allocate_shared)
SHARED_WINDOW(PMPI_Win_allocate_shared_c)

static int is_process_manager(int fd) {
    extern char *getenv(const char *name);
    extern int atoi(const char *text);
    const char *number = getenv("PMI_FD");
    return number && atoi(number) == fd;
}

ssize_t read(int fd, void *buffer, size_t size) {
    if (progress && is_process_manager(fd)) {
        struct pollfd reply = {.fd = fd, .events = POLLIN};
        while (poll(&reply, 1, 5) <= 0)
            for (int i = 0; i < count; i++)
                while (progress(workers[i])) {}
    }
    return __read(fd, buffer, size);
}
