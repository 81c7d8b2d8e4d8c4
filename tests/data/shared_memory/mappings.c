/* The kinds of shared mapping, and the syscalls that operate on them. */
#include "shm.h"
#include <sys/shm.h>
#include <sys/uio.h>

static const char *argument;
/* For shm_open() and sem_open(). */
static const char *object;

static void *map_kind(const char *kind) {
    if (!strcmp(kind, "file"))
        return map_file(PAGE);
    if (!strcmp(kind, "anonymous"))
        return map(-1, PAGE, RW);
    if (!strcmp(kind, "memfd"))
        return map(sized(memfd_create("shared", 0), PAGE), PAGE, RW);
    if (!strcmp(kind, "posix"))
        return map(sized(shm_open(object, O_RDWR | O_CREAT | O_TRUNC, 0600), PAGE), PAGE, RW);
    CHECK(!strcmp(kind, "sysv"));
    int id = shmget(IPC_PRIVATE, PAGE, 0600);
    void *memory = shmat(id, NULL, 0);
    EQ(shmctl(id, IPC_RMID, NULL), 0);
    CHECK(memory != (void *)-1);
    return memory;
}

/* Exchanges values with a child at home, from both remote nodes and after returning. */
static void exchange(volatile int *words) {
    static const int route[] = {2, 3, HOME};
    int request[2], reply[2];
    CHECK(!pipe(request) && !pipe(reply));
    pid_t child = spawn();
    if (!child) {
        migrate(HOME);
        for (int i = 0; i < 3; i++) {
            await(request);
            words[1] = words[0] + 100;
            notify(reply);
        }
        exit(0);
    }
    close(reply[1]);
    for (int i = 0; i < 3; i++) {
        migrate(route[i]);
        EQ(words[0]++, 7 + i);
        notify(request);
        await(reply);
        EQ(words[1], 108 + i);
        CHECK(stayed());
    }
    EQ(t_wait(child), 0);
}

static void at_home(void) {
    volatile int *words = map_kind(argument);
    words[0] = 7;
    CHECK(stayed());
    exchange(words);
}

static void remotely(void) {
    migrate(2);
    at_home();
}

static void named_semaphore(void) {
    migrate(2);
    sem_t *semaphore = sem_open(object, O_CREAT | O_EXCL, 0600, 1);
    CHECK(semaphore != SEM_FAILED);
    EQ(sem_wait(semaphore), 0);
    FAILS(sem_trywait(semaphore), EAGAIN);
    pid_t child = spawn();
    if (!child) {
        migrate(HOME);
        await_waiter((int *)semaphore);
        exit(sem_post(semaphore));
    }
    EQ(sem_unlink(object), 0);
    EQ(sem_wait(semaphore), 0);
    EQ(sem_close(semaphore), 0);
    CHECK(stayed());
    EQ(t_wait(child), 0);
}

static void detach(void) {
    int id = shmget(IPC_PRIVATE, PAGE, 0600);
    char *first = shmat(id, NULL, 0);
    EQ(shmctl(id, IPC_RMID, NULL), 0);
    migrate(2);
    volatile char *second = shmat(id, NULL, SHM_RDONLY);
    CHECK(second != (void *)-1);
    *first = 5;
    EQ(shmdt(first), 0);
    FAILS(shmdt(first), EINVAL);
    EQ(*second, 5);
    struct shmid_ds status;
    EQ(shmctl(id, IPC_STAT, &status), 0);
    EQ(status.shm_nattch, 1);
    CHECK(stayed());
}

static void buffers(void) {
    char *memory = map_file(32 * PAGE), text[8] = "";
    migrate(2);
    int *ends = (int *)(memory + 64);
    EQ(pipe(ends), 0);
    EQ(write(ends[1], "shared", 7), 7);
    memory[7] = 9;
    EQ(read(ends[0], memory, 32), 7);
    EQ(file_byte(0), 's');
    EQ(file_byte(7), 9);

    struct iovec *parts = (void *)(memory + 128);
    parts[0] = (struct iovec){"c", 1};
    parts[1] = (struct iovec){memory + 2, 3};
    EQ(writev(ends[1], parts, 2), 4);
    EQ(read(ends[0], text, 7), 4);
    CHECK(!strcmp(text, "care"));

    struct stat *status = (void *)(memory + PAGE - 16);
    EQ(stat(memory, status), 0);
    EQ(status->st_size, 32 * PAGE);

    int copy = new_file("copy", 0);
    memory[32 * PAGE - 1] = 3;
    EQ(write(copy, memory, 32 * PAGE), 32 * PAGE);
    EQ(pread(copy, memory, 32 * PAGE, 1), 32 * PAGE - 1);
    EQ(file_byte(32 * PAGE - 2), 3);
    CHECK(stayed());
}

/* A guest normally executes these syscalls on its own node. */
static void local_buffers(void) {
    struct timespec *time = map_file(PAGE);
    migrate(2);
    time->tv_nsec = 1000;
    EQ(nanosleep(time, NULL), 0);
    CHECK(went_home());
    migrate(2);
    EQ(syscall(SYS_clock_gettime, CLOCK_REALTIME, time), 0);
    CHECK(time->tv_sec > 0 && went_home());
    migrate(2);
    EQ(syscall(SYS_getrandom, time + 1, sizeof *time, 0), sizeof *time);
    CHECK(time[1].tv_sec != 0 && stayed());
    EQ(syscall(SYS_rt_sigprocmask, SIG_BLOCK, NULL, time, 8), 0);
    EQ(time->tv_sec, 0);
    CHECK(went_home());
}

static void libc_strings(void) {
    static char pattern[3 * PAGE], copy[3 * PAGE];
    char *memory = map_file(sizeof pattern);
    for (size_t i = 0; i < sizeof pattern; i++)
        pattern[i] = 1 + i % 251;
    migrate(2);
    for (size_t size = 1; size < sizeof pattern; size = size * 3 + 1) {
        char *start = memory + sizeof pattern - size - 1;
        memset(start, 'x', size);
        EQ(strlen(start), size);
        memcpy(start, pattern, size);
        EQ(memcmp(start, pattern, size), 0);
        memcpy(copy, start, size);
        EQ(memcmp(copy, pattern, size), 0);
        CHECK(stayed());
    }
}

static void protect(void) {
    volatile char *memory = map_file(3 * PAGE);
    char *middle = (char *)memory + PAGE;
    int other = new_file("other", 1);
    migrate(2);
    EQ(mprotect(middle, PAGE, PROT_NONE), 0);
    FAILS(pwrite(other, middle, 1, 0), EFAULT);
    EQ(mprotect(middle, PAGE, PROT_READ), 0);
    FAILS(pread(other, middle, 1, 0), EFAULT);
    EQ(pwrite(shared_fd, "a", 1, PAGE), 1);
    EQ(memory[PAGE], 'a');
    EQ(mprotect(middle, PAGE, RW), 0);
    memory[PAGE] = 'b';
    EQ(msync(middle, PAGE, MS_SYNC), 0);
    EQ(file_byte(PAGE), 'b');
    EQ(mprotect(middle, PAGE, PROT_READ), 0);
    CHECK(stayed());
    migrate(HOME);
    FAILS(pread(other, middle, 1, 0), EFAULT);
    memory[2 * PAGE] = memory[PAGE];
    EQ(file_byte(2 * PAGE), 'b');
}

static void unmap(void) {
    char *memory = map_file(4 * PAGE);
    migrate(2);
    CHECK(mmap(memory + 2 * PAGE, PAGE, RW, MAP_FIXED | MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) != MAP_FAILED);
    CHECK(went_home());
    migrate(2);
    EQ(munmap(memory + PAGE, PAGE), 0);
    for (int round = 1; round <= 2; round++) {
        FAILS(msync(memory + PAGE, PAGE, MS_ASYNC), ENOMEM);
        memory[0] = memory[3 * PAGE] = ++memory[2 * PAGE];
        EQ(file_byte(0), round);
        EQ(file_byte(2 * PAGE), 0);
        EQ(file_byte(3 * PAGE), round);
        CHECK(stayed());
        migrate(HOME);
    }
}

static void remap(void) {
    char *memory = map_file(PAGE);
    sized(shared_fd, 64 * PAGE);
    migrate(2);
    memory[0] = 4;
    memory = mremap(memory, PAGE, 64 * PAGE, MREMAP_MAYMOVE);
    CHECK(memory != MAP_FAILED && went_home());
    memory[63 * PAGE] = memory[0];
    EQ(file_byte(63 * PAGE), 4);
}

static void *add_fifty(void *counter) {
    for (int i = 0; i < 50; i++)
        ++*(_Atomic int *)counter;
    return NULL;
}

static void forks(void) {
    void *counter = map_file(PAGE);
    migrate(2);
    pid_t child = spawn();
    expected_migrations = migrations();
    add_fifty(counter);
    CHECK(stayed());
    if (!child)
        exit(0);
    EQ(t_wait(child), 0);
    EQ(file_byte(0), 100);
}

static void threads(void) {
    void *counter = map_file(PAGE);
    pthread_t ids[4];
    migrate(2);
    for (int i = 0; i < 4; i++)
        EQ(pthread_create(&ids[i], NULL, add_fifty, counter), 0);
    for (int i = 0; i < 4; i++)
        EQ(pthread_join(ids[i], NULL), 0);
    EQ(file_byte(0), 200);
    CHECK(stayed());
}

static void single_user(void) {
    int *counter = map(-1, PAGE, RW);
    migrate(2);
    add_fifty(counter);
    CHECK(stayed());
    migrate(HOME);
    EQ(*counter, 50);
}

/* Reads a file that nobody has open for writing. */
static volatile char *read_only(void) {
    int fd = new_file(argument, 256 * PAGE), sum = 0;
    EQ(pwrite(fd, "a", 1, PAGE), 1);
    close(fd);
    volatile char *memory = map(open(argument, O_RDONLY), 256 * PAGE, PROT_READ);
    migrate(2);
    for (int i = 0; i < 256; i++)
        sum += memory[i * PAGE];
    EQ(sum, 'a');
    CHECK(stayed());
    return memory;
}

static void later_write(void) {
    int request[2], reply[2];
    CHECK(!pipe(request) && !pipe(reply));
    pid_t child = spawn();
    if (!child) {
        await(request);
        char *memory = map(open(argument, O_RDWR), 2 * PAGE, RW);
        for (int i = 0; i < 2; i++) {
            memory[PAGE]++;
            notify(reply);
            await(request);
        }
        exit(0);
    }
    close(reply[1]);
    volatile char *memory = read_only();
    notify(request);
    await(reply);
    EQ(memory[PAGE], 'b');
    /* The file now has a writer, so it cannot be copied. */
    migrate(3);
    EQ(memory[PAGE], 'b');
    notify(request);
    await(reply);
    EQ(memory[PAGE], 'c');
    CHECK(stayed());
    notify(request);
    EQ(t_wait(child), 0);
}

/* A private mapping shows changes to the pages that it has not written. */
static void also_private(void) {
    migrate(strcmp(argument, "shared_at_home") ? 2 : HOME);
    int fd = new_file("shared", PAGE), other = new_file("other", PAGE);
    volatile char *shared = strcmp(argument, "private_first") ? map(fd, PAGE, RW) : NULL;
    migrate(2);
    *(volatile char *)map(other, PAGE, RW) = 1;
    volatile char *private = mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, fd, 0);
    *(shared ? shared : (char *)map(fd, PAGE, RW)) = 7;
    EQ(*private, 7);
}

/* The directories "a" and "b" are new filesystems, whose files get the same inode numbers. */
static void same_inode(void) {
    int private = new_file("a/file", PAGE), shared = new_file("b/file", PAGE);
    struct stat a, b;
    CHECK(!fstat(private, &a) && !fstat(shared, &b) && a.st_ino == b.st_ino);
    close(private), close(shared);
    private = open("a/file", O_RDONLY);
    migrate(2);
    for (int is_shared = !strcmp(argument, "shared_first"), n = 0; n < 2; n++, is_shared ^= 1)
        if (is_shared)
            *(volatile char *)map(open("b/file", O_RDWR), PAGE, RW) = 1;
        else
            EQ(*(volatile char *)mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, private, 0), 0);
    CHECK(stayed());
}

/* A mapping extends to the end of its last page. */
static void partial_page(void) {
    int fd = new_file("array", 4 * PAGE);
    EQ(pwrite(fd, "x", 1, 200), 1);
    close(fd);
    fd = open("array", O_RDONLY);
    migrate(2);
    EQ(((char *)map(fd, 100, PROT_READ))[200], 'x');
    EQ(((char *)mmap(NULL, 100, PROT_READ, MAP_PRIVATE, fd, 0))[200], 'x');
    CHECK(stayed());
}

static void on_sigbus(int signal) { _exit(signal); }

static void *add_with_signals_blocked(void *counter) {
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, NULL);
    return add_fifty(counter);
}

static void thread_blocks_sigbus(void) {
    pthread_t thread;
    signal(SIGBUS, on_sigbus);
    migrate(2);
    EQ(pthread_create(&thread, NULL, add_with_signals_blocked, map_file(PAGE)), 0);
    pthread_join(thread, NULL);
    EQ(file_byte(0), 50);
    CHECK(went_home() && signal(SIGBUS, SIG_DFL) == on_sigbus);
}

int main(int argc, char **argv) {
    argument = argc > 2 ? argv[2] : "";
    CHECK(object = getenv("OBJECT"));
    migrate(HOME);
    CASE(at_home);
    CASE(remotely);
    CASE(named_semaphore);
    CASE(detach);
    CASE(buffers);
    CASE(local_buffers);
    CASE(libc_strings);
    CASE(protect);
    CASE(unmap);
    CASE(remap);
    CASE(forks);
    CASE(threads);
    CASE(single_user);
    CASE(read_only);
    CASE(later_write);
    CASE(also_private);
    CASE(same_inode);
    CASE(partial_page);
    CASE(thread_blocks_sigbus);
    NO_SUCH_CASE;
}
