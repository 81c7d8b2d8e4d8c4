/* fds SEED STEPS: makes random syscalls on pipes, on files in the current directory, and on installed and generated
 * ones, also from children, threads, signal handlers and new programs. With MIGRATE in its environment, it migrates.
 * It prints the results, which depend only on the seed.
 * Printing would complete all deferred syscalls, so it happens only before a fork, an exec or an exit. */
#include "../guests/t.h"
#include <pthread.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>

enum { FIRST = 3, FDS = 8, LARGE = 400 << 10 };
static uint64_t state;
static int fd = FIRST, previous = FIRST;
static char data[2 * LARGE], buffer[2 * LARGE], output[1 << 20];

static long below(long limit) { return t_random(&state) % limit; }
static int any_fd(void) { return FIRST + below(FDS); }
static long any_length(void) { return below(12) ? below(below(2) ? 60 : 6000) : below(LARGE); }
static const char *any_name(void) { return (const char *[]){"a", "b", "c", "d", "."}[below(9) / 2]; }

static long show(const char *call, long result) {
    printf("%d: %s = %ld\n", fd, call, result < 0 ? -errno : result);
    return result;
}
#define SHOW(call) show(#call, call)

/* A bit for each fd. Pipes get only short writes, since their capacity depends on how they were filled. */
static unsigned pipes;
static void set_pipe(int number, int is_pipe) { pipes = (pipes & ~(1u << number)) | is_pipe << number; }

static void adopt(int new, int is_pipe) {
    if (new >= FIRST + FDS)
        SHOW(close(new));
    else if (new >= 0)
        previous = fd, fd = new, set_pipe(new, is_pipe);
}

static void show_data(long count) {
    if (count > 0)
        show("hash", t_hash(buffer, count) >> 1), memset(buffer, 0, count + 3);
}

static void transfer(int kind) {
    long length = pipes >> fd & 1 ? below(20) : any_length(), offset = any_length();
    char *from = data + below(LARGE);
    switch (kind) {
    case 0 ... 3: SHOW(write(fd, from, length)); break;
    case 4: SHOW(pwrite(fd, from, length, offset)); break;
    case 5: SHOW(writev(fd, (struct iovec[]){{from, length}, {data, 3}}, 2)); break;
    case 6 ... 7: show_data(SHOW(read(fd, buffer, length))); break;
    case 8: show_data(SHOW(readv(fd, (struct iovec[]){{buffer + 3, length}, {buffer, 3}}, 2))); break;
    default: show_data(SHOW(pread(fd, buffer, length, offset)));
    }
}

static void show_status(long result, struct stat *status) {
    if (result == 0)
        show("status", S_ISREG(status->st_mode) ? status->st_size : status->st_mode);
}

static void open_file(int flags) {
    flags |= below(2) * O_CLOEXEC;
    adopt(SHOW(open(any_name(), flags, 0600)), 0);
}

static void swap_fds(void) {
    int other = previous;
    previous = fd, fd = other;
}

/* Copies between two new fds, whose syscalls thus alternate in the queue. */
static void convert(void) {
    open_file(O_RDONLY);
    open_file(O_WRONLY | O_CREAT | (below(2) ? O_APPEND : O_TRUNC));
    for (int n = below(8); n > 0; n--)
        swap_fds(), transfer(6), swap_fds(), transfer(0);
    if (below(2))
        SHOW(close(fd)), open_file(below(2) * O_RDWR), transfer(6);
}

static void query(void) {
    struct stat status;
    switch (below(5)) {
    case 0: SHOW(lseek(fd, 0, SEEK_CUR)); break;
    case 1: SHOW(lseek(fd, below(40), below(2) ? SEEK_SET : SEEK_CUR)); break;
    case 2: SHOW(lseek(fd, -below(40), below(2) ? SEEK_END : SEEK_CUR)); break;
    case 3: show_status(SHOW(fstat(fd, &status)), &status); break;
    default: SHOW(fcntl(fd, F_GETFL));
    }
}

/* Enough short reads in a row for readahead. */
static void scan(void) {
    long length = 1 + below(below(2) ? 9 : 3000), offset = below(3) ? -1 : below(100);
    for (int n = below(80); n > 0; n--) {
        if (offset < 0)
            show_data(SHOW(read(fd, buffer, length)));
        else
            show_data(SHOW(pread(fd, buffer, length, offset))), offset += length;
        if (!below(25))
            below(2) ? query() : (swap_fds(), transfer(below(10)), swap_fds());
    }
}

/* Enough short writes in a row for the guest to buffer them, now and then with something else. */
static void print_rows(void) {
    long sum = 0, longest = 1 + below(below(4) ? 30 : 9000);
    if (below(3))
        open_file((below(2) ? O_WRONLY : O_RDWR) | O_CREAT | below(2) * O_TRUNC);
    for (int n = below(500); n > 0 && !(pipes >> fd & 1); n--) {
        long result = write(fd, below(300) ? data + below(LARGE) : NULL, below(longest));
        sum = (sum * 31 + (result < 0 ? -errno : result)) % 1000003;
        if (result < 0 && errno == EBADF)
            break;
        if (!below(150))
            below(2) ? query() : below(2) ? transfer(below(10)) : (swap_fds(), transfer(below(10)), swap_fds());
    }
    show("rows", labs(sum));
}

/* Opens several files, so that the manifest is used, and reads them. */
static void read_installed(void) {
    const char *paths[] = {"/usr/include/stdio.h", "/usr/include/errno.h", "/usr/include/elf.h", "/proc/self/cmdline"};
    for (int n = below(12); n >= 0; n--) {
        int new = SHOW(open(paths[below(7) / 2], O_RDONLY | O_CLOEXEC));
        if (new < 0 || new >= FIRST + FDS)
            return adopt(new, 0);
        adopt(new, 0);
        for (int m = below(5); m > 0; m--)
            below(2) ? query() : transfer(6 + below(4));
        if (n > 0 || below(2))
            SHOW(close(fd));
    }
}

static void make_pipe(int flags) {
    int ends[2];
    if (SHOW(pipe2(ends, O_NONBLOCK | flags)) == 0)
        adopt(ends[0], 1), adopt(ends[1], 1);
}

/* As a library does to run a command. The pipes tend to get the numbers of the last ones. */
static void run_child(void) {
    pid_t child;
    SHOW(syscall(SYS_close_range, FIRST + 1, ~0u, 0));
    for (int n = below(8) ? 3 : 2; n > 0; n--) {
        make_pipe(below(12) ? O_CLOEXEC : 0);
        for (int m = below(3); m > 0; m--)
            below(8) ? query() : (void)SHOW(close(any_fd())), swap_fds();
    }
    fflush(stdout);
    if ((child = fork()) == 0) {
        SHOW(write(fd, data, 9));
        SHOW(syscall(SYS_close_range, any_fd(), any_fd(), below(4) ? 0 : 4));
        for (fd = FIRST; fd < FIRST + FDS; fd++)
            SHOW(fcntl(fd, F_GETFD));
        exit(0);
    }
    EQ(t_wait(child), 0);
    SHOW(close(fd)), swap_fds(), transfer(6), transfer(6);
}

static void step(void) {
    struct stat status;
    int kind = below(40), other = any_fd(), is_pipe = pipes >> fd & 1;
    switch (kind) {
    case 0 ... 9: transfer(kind); break;
    case 10 ... 12: SHOW(close(fd)), swap_fds(); break;
    case 13: SHOW(close(other)); break;
    case 14 ... 15: open_file(O_RDONLY); break;
    case 16 ... 17: open_file(O_RDWR | O_CREAT | (int[]){0, O_TRUNC, O_APPEND}[other % 3]); break;
    case 18: adopt(SHOW(dup(fd)), is_pipe); break;
    case 19: adopt(SHOW(dup2(fd, other)), is_pipe); break;
    case 20: adopt(SHOW(fcntl(fd, F_DUPFD_CLOEXEC, other)), is_pipe); break;
    case 21 ... 22: make_pipe(other % 2 * O_CLOEXEC); break;
    case 23: SHOW(lseek(fd, 0, SEEK_CUR)); break;
    case 24: SHOW(lseek(fd, any_length() - 9, (int[]){SEEK_SET, SEEK_CUR, SEEK_END, 9}[other % 4])); break;
    case 25: show_status(SHOW(fstat(fd, &status)), &status); break;
    case 26: show_status(SHOW(stat(any_name(), &status)), &status); break;
    case 27: SHOW(ioctl(fd, TCGETS, buffer)); break;
    case 28: SHOW(fcntl(fd, other % 2 ? F_GETFD : F_GETFL)); break;
    case 29: SHOW(fcntl(fd, F_SETFD, other % 2)); break;
    case 30: below(3) ? SHOW(ftruncate(fd, any_length())) : SHOW(unlink(any_name())); break;
    case 31: SHOW(syscall(SYS_close_range, other, below(2) ? other + 1 : ~0u, 0)); break;
    case 32: previous = fd, fd = other; break;
    case 33: swap_fds(); break;
    case 34 ... 35: scan(); break;
    case 36: read_installed(); break;
    case 37: print_rows(); break;
    default: convert();
    }
}

static void *some_steps(void *unused) {
    for (int n = below(24); n > 0; n--)
        step();
    return unused;
}

static void on_signal(int signo) { some_steps(NULL); }

int main(int argc, char **argv) {
    char seed[24], rest[24];
    struct stat status;
    pthread_t thread;
    pid_t child;
    setvbuf(stdout, output, _IOFBF, sizeof output);
    signal(SIGPIPE, SIG_IGN), signal(SIGUSR1, on_signal);
    state = strtoull(argv[1], NULL, 10) | 1;
    for (size_t i = 0; i < sizeof data; i++)
        data[i] = t_random(&state);
    for (int number = FIRST; number < FIRST + FDS; number++)
        set_pipe(number, fstat(number, &status) == 0 && S_ISFIFO(status.st_mode));
    if (getenv("MIGRATE"))
        t_migrate(2);
    for (int left = atoi(argv[2]); left-- > 0; step()) {
        int event = below(400);
        switch (event) {
        case 0 ... 3: raise(SIGUSR1); break;
        case 4 ... 5: CHECK(!pthread_create(&thread, NULL, some_steps, NULL) && !pthread_join(thread, NULL)); break;
        case 6 ... 8:
            fflush(stdout);
            if ((child = fork()) == 0)
                some_steps(NULL), exit(0);
            EQ(t_wait(child), 0);
            break;
        case 9:
            sprintf(argv[1] = seed, "%lu", state), sprintf(argv[2] = rest, "%d", left), fflush(stdout);
            EQ(execv(argv[0], argv), 0);
        case 10 ... 11:
            if (getenv("MIGRATE"))
                t_migrate(event == 10 ? 0 : 2), t_migrate(3);
            break;
        case 12 ... 14:
            for (int n = 0; n < 3; n++)
                run_child();
        }
    }
}
