/* writers MODE ...: writes files in the current directory. The output is the same wherever it runs.
 *
 *   tell SEED STEPS NODE NODE   A writer changes files at random, and tells a reader in various ways. 0 means natively.
 *   lines|append|copy|spread    8 MB in pieces of 4 kB: to one file, with O_APPEND, from "input", or to eight files.
 *   small                       200 small files, as Python writes them.
 *   peruse                      Reads the 200 small files "i000" to "i199", as Python does.
 *   mail                        A writer on node 2 tells a reader on node 3 the size of "out", through a mailbox.
 *   fill [told]                 Writes "out" until that fails. With "told", it first writes a little and waits for a line.
 *   mapped                      Maps "out" on node 2, writes to it, and prints the mapping.
 *   stamps                      Checks that no file changes after its close.
 *   unwritable                  Checks that writes without write access fail.
 *   signalled                   Ends writers on node 2 with fatal signals, and checks that each has left whole writes.
 *   refill                      Five times, moves to node 2 and writes "out" until the disk is full. Checks each size.
 *   records COUNT TAG           Appends numbered records to "out", and then makes the directory "done". */
#include "../guests/t.h"
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>

enum { PIPE, SOCKET, SIGNAL, MEMORY, LOCK, RENAME, THREAD, CHILD, EXEC, CRASH, STREAM, NOTHING, WAYS };
enum { FDS = 6, LARGE = 3 << 20, CHATTER = 400 };
static const char *names[] = {"a", "b", "c", "d"};
static char data[LARGE], buffer[LARGE];
static int fds[FDS], input, to_reader[2], to_writer[2], sockets[2], busy[2];
static volatile sig_atomic_t signalled;
static volatile int thread_step;
static volatile struct { int step, reader; } *shared;
static unsigned long sum;

static long add(long value) { return sum = sum * 1000003 + (value == -1 ? -errno : value), value; }
static void tell(int *ends) { EQ(write(ends[1], "", 1), 1); }
static void await(int *ends) { EQ(read(ends[0], &(char){0}, 1), 1); }
static void on_signal(int signo) { signalled = 1; }

static void add_read(long count) {
    for (long i = add(count) - 1; i >= 0; i -= 7)
        add(buffer[i] & 0xff);
}

static void add_files(void) {
    for (int i = 0; i < 4; i++) {
        int fd = open(names[i], O_RDONLY);
        for (long count = 1; count > 0;)
            add_read(count = read(fd, buffer, LARGE));
        close(fd);
    }
}

/* Two of the fds share an offset, and three a file. */
static void reopen(void) {
    static const int flags[] = {O_WRONLY | O_TRUNC, O_RDWR | O_TRUNC, O_WRONLY | O_APPEND | O_TRUNC, O_RDWR, O_RDONLY};
    for (int i = 0; i < FDS; i++) {
        if (fds[i])
            EQ(close(fds[i]), 0);
        fds[i] = i == 5 ? dup(fds[3]) : open(names[i < 3 ? i : 1], flags[i] | O_CREAT, 0644);
    }
}

static void change(unsigned seed) {
    int fd = fds[0];
    for (int left = 5 + rand_r(&seed) % 60; left; left--) {
        int what = rand_r(&seed) % 64, at = rand_r(&seed) % 30000, len = rand_r(&seed) % 5000;
        char *from = data + rand_r(&seed) % 1000;
        struct iovec parts[] = {{from, len}, {0, 0}, {what == 40 ? 0 : data, 3}};
        struct stat status;
        if (rand_r(&seed) % 5 == 0)
            fd = fds[rand_r(&seed) % FDS];
        switch (what) {
        case 0 ... 31: add(write(fd, from, len)); break;
        case 32 ... 36: add(pwrite(fd, from, len, at)); break;
        case 37 ... 40: add(writev(fd, parts, 3)); break;
        case 41 ... 44: add(lseek(fd, 0, SEEK_CUR)); break;
        case 45 ... 46: add(lseek(fd, at, SEEK_SET)); break;
        case 47: add(lseek(fd, -len, SEEK_CUR)); break;
        case 48: add(lseek(fd, -len, SEEK_END)); break;
        case 49: add(fstat(fd, &status)), add(status.st_size); break;
        case 50: add(stat(names[at % 3], &status)), add(status.st_size); break;
        case 51: add(ftruncate(fd, at)); break;
        case 52: add_read(pread(fds[4], buffer, len, at)); break;
        case 53: add_read(read(fd, buffer, len)); break;
        case 54: add(isatty(fd)), add(write(fd, 0, 1)), add(pwrite(fd, from, 1, -1)), add(write(fd, from, 0)); break;
        case 55: add(write(fd, from, at % 8 ? 8 * at : 100 * at)); break;
        default: add_read(read(input, buffer, 4096));
        }
    }
}

/* Enough short writes for the guest to buffer the last ones. One is from shared memory. The file stays open. */
static int add_rows(const char *name, int flags) {
    static int fd = -1;
    close(fd), fd = open(name, O_WRONLY | flags), lseek(fd, 0, SEEK_END);
    for (int i = 0; i < 200; i++)
        add(write(fd, i == 120 ? (char *)&shared->step : data + i, 4));
    return fd;
}

/* The last writes before the reader is told are certainly deferred. */
static void change_and_add_lines(unsigned seed) {
    change(seed);
    for (int i = 0; i < 8; i++)
        add(write(fds[seed % 3], data + i, 10));
    if (seed & 4)
        add_rows("d", O_TRUNC);
}

static void *tell_for_writer(void *step) {
    while (thread_step != (long)step)
        sched_yield();
    return tell(to_reader), NULL;
}

static void be_writer(int step, int way, unsigned seed) {
    int lock = open("lock", O_RDONLY), status;
    pthread_t thread;
    if (seed % 3 == 0 || step == 1)
        reopen();
    if (way == LOCK)
        EQ(flock(lock, LOCK_EX), 0), tell(to_reader);
    if (way == THREAD)
        pthread_create(&thread, NULL, tell_for_writer, (void *)(long)step);
    for (int i = 0; way == STREAM && i < CHATTER; i++)
        tell(busy);
    if (way == EXEC || way == CRASH) {
        if (!fork()) {
            change_and_add_lines(seed);
            if (way == EXEC)
                execlp("true", "true", NULL);
            seed % 2 ? _exit(0) : __builtin_trap();
        }
        CHECK(wait(&status) > 0), add(status & 0x7f);
    } else {
        change_and_add_lines(seed);
    }
    switch (way) {
    case PIPE: case EXEC: case CRASH: tell(to_reader); break;
    case SOCKET: tell(sockets); break;
    case SIGNAL: kill(shared->reader, SIGUSR1); break;
    case MEMORY: shared->step = step, syscall(SYS_futex, &shared->step, FUTEX_WAKE, 1); break;
    case LOCK: EQ(close(lock), 0), lock = -1; break;
    case RENAME: EQ(rename("idle", "flag"), 0); break;
    case THREAD: thread_step = step, pthread_join(thread, NULL); break;
    case STREAM: tell(busy); break;
    case CHILD:
        if (!fork())
            tell(to_reader), _exit(0);
        CHECK(wait(&status) > 0);
        break;
    case NOTHING:
        /* No syscall follows until the reader has seen this. */
        for (int i = 0, fd = seed & 8 ? add_rows("c", 0) : fds[2]; i < 8; i++)
            EQ(write(fd, i == 7 ? "END!" : "....", 4), 4);
        while (!signalled)
            sched_yield();
        signalled = 0;
    }
    await(to_writer);
    close(lock);
    dprintf(1, "step %d, way %d, writer: %lx\n", step, way, sum);
}

static int has_end(void) {
    char end[4] = "";
    int fd = open("c", O_RDWR), is_there = lseek(fd, -4, SEEK_END) >= 0 && read(fd, end, 4) == 4 && !memcmp(end, "END!", 4);
    if (is_there)
        EQ(write(fd, "seen", 4), 4);
    return close(fd), is_there;
}

static void be_reader(int step, int way, int writer) {
    int lock = open("lock", O_RDONLY);
    switch (way) {
    case SOCKET: await(sockets); break;
    case SIGNAL: while (!signalled) sched_yield(); break;
    case MEMORY: for (int seen; (seen = shared->step) != step;) syscall(SYS_futex, &shared->step, FUTEX_WAIT, seen, 0); break;
    case LOCK: await(to_reader), EQ(flock(lock, LOCK_EX), 0); break;
    case RENAME: while (rename("flag", "idle")) usleep(100); break;
    case STREAM: for (int i = 0; i <= CHATTER; i++) await(busy); break;
    case NOTHING: while (!has_end()) usleep(1000); kill(writer, SIGUSR1); break;
    default: await(to_reader);
    }
    signalled = sum = 0;
    add_files();
    close(lock);
    dprintf(1, "step %d, way %d, reader: %lx\n", step, way, sum);
    tell(to_writer);
}

static void play(unsigned seed, int steps, int node, int writer) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    input = open("input", O_RDONLY);
    if (writer)
        shared->reader = getpid(), tell(to_writer);
    else
        await(to_writer);
    for (int step = 1; step <= steps; step++) {
        int choice = rand_r(&seed), way = step <= WAYS ? step - 1 : rand_r(&seed) % WAYS;
        if (node && open("/proc/self/whereami", 0) != node)
            EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, node), 0);
        writer ? be_reader(step, way, writer) : be_writer(step, way, choice);
    }
    _exit(0);
}

static void tell_all(char **args) {
    EQ(system("touch d lock idle; seq 600000 >input"), 0);
    shared = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    signal(SIGUSR1, on_signal);
    CHECK(!pipe(to_reader) && !pipe(to_writer) && !pipe(busy) && !socketpair(AF_UNIX, SOCK_STREAM, 0, sockets));
    int writer = fork();
    if (!writer)
        close(busy[0]), play(atol(args[0]), atoi(args[1]), atoi(args[2]), 0);
    close(busy[1]);
    if (!fork())
        play(atol(args[0]), atoi(args[1]), atoi(args[3]), writer);
    close(busy[0]);
    for (int status; wait(&status) > 0;)
        EQ(status, 0);
}

static void stream(const char *mode) {
    int count = strcmp(mode, "spread") ? 1 : 8, from = strcmp(mode, "copy") ? -1 : open("input", O_RDONLY), to[8];
    for (int i = 0; i < count; i++)
        to[i] = open((char[]){'o', '0' + i, 0}, O_WRONLY | O_CREAT | (strcmp(mode, "append") ? 0 : O_APPEND), 0644);
    for (int i = 0; i < 2000; i++) {
        if (from >= 0)
            EQ(read(from, buffer, 4096), 4096);
        EQ(write(to[i % count], from >= 0 ? buffer : data + i, 4096), 4096);
    }
}

static void small(void) {
    for (int i = 0; i < 200; i++) {
        struct stat status;
        sprintf(buffer, "o%d", i);
        int fd = open(buffer, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
        CHECK(!fstat(fd, &status) && status.st_size == 0 && !isatty(fd) && lseek(fd, 0, SEEK_CUR) == 0);
        CHECK(write(fd, data + i, 3000) == 3000 && lseek(fd, 0, SEEK_CUR) == 3000 && !close(fd));
    }
}

static void peruse(void) {
    for (int i = 0; i < 200; i++) {
        struct stat status;
        sprintf(buffer, "i%03d", i);
        int fd = open(buffer, O_RDONLY | O_CLOEXEC);
        CHECK(!fstat(fd, &status) && !isatty(fd) && lseek(fd, 0, SEEK_CUR) == 0);
        CHECK(read(fd, buffer, LARGE) == status.st_size && !read(fd, buffer, LARGE) && !close(fd));
    }
}

/* In a long series of messages, the guest sends them without its host. */
static void mail(void) {
    int file = open("out", O_WRONLY | O_CREAT | O_TRUNC, 0644), box = open("/proc/mosix/mybox", O_CREAT, 0), writer;
    long size = 0;
    sprintf(buffer, "/proc/mosix/mbox/0.0.0.0/%d", getpid());
    EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, (writer = fork()) ? 3 : 2), 0);
    if (!writer) {
        CHECK((box = open(buffer, O_WRONLY)) >= 0);
        for (int round = 1; round <= 40; round++) {
            for (int i = 0; i < 8; i++)
                size += write(file, data, 100);
            for (int i = 0; i < (round % 4 ? 1 : CHATTER); i++)
                EQ(write(box, &size, sizeof size), sizeof size);
            /* No syscall sends the writes meanwhile. */
            for (double start = t_now(); t_now() < start + 0.02;) {}
        }
        _exit(0);
    }
    for (struct stat status = {0}; size < 40 * 800;) {
        EQ(read(box, &size, sizeof size), sizeof size);
        CHECK(status.st_size >= size || (!fstat(file, &status) && status.st_size >= size));
    }
    CHECK(wait(&writer) > 0 && writer == 0);
}

static void fill(int is_told) {
    int fd = open("out", O_WRONLY | O_CREAT | O_TRUNC, 0644);
    long total = 0, count;
    signal(SIGXFSZ, on_signal);
    for (; is_told && total < 10000; total += 1000)
        EQ(write(fd, data, 1000), 1000);
    if (is_told)
        EQ(mkdir("ready", 0755), 0), await((int[]){0});
    while ((count = write(fd, data, 1000)) > 0)
        total += count;
    printf("%ld bytes, errno %d, signal %d\n", total, errno, signalled);
}

static void records(long count, char tag) {
    int fd = open("out", O_WRONLY | O_CREAT | (tag == '-' ? 0 : O_APPEND), 0644);
    for (long i = 0; i < count; i++) {
        for (double start = t_now(); t_now() < start + 2e-5;) {}
        for (long done = 0, more, len = sprintf(buffer, "%c %125ld\n", tag, i); done < len; done += more)
            if ((more = write(fd, buffer + done, len - done)) < 0)
                printf("errno %d\n", errno), exit(3);
    }
    EQ(mkdir("done", 0755) && errno != EEXIST, 0);
}

static void write_mapped(void) {
    char *mapping = mmap(0, 4, PROT_READ, MAP_SHARED, open("out", O_RDONLY), 0);
    CHECK(!memcmp(mapping, "old\n", 4) && open("/proc/self/whereami", 0) == 2);
    EQ(write(open("out", O_WRONLY), "new\n", 4), 4);
    /* Any syscall would send the write. */
    puts(*(volatile char *)mapping == 'n' ? "new" : "old");
}

static long write_by(int way, int fd, long offset) {
    struct iovec part = {data, 100};
    return way == 0 ? write(fd, data, 100) : way == 1 ? pwrite(fd, data, 100, offset) : writev(fd, &part, 1);
}

static void stamps(void) {
    for (int round = 0; round < 18; round++) {
        int fd = open("out", O_WRONLY | O_CREAT | O_TRUNC, 0644), ending = round / 3 % 3;
        struct timespec closed;
        struct stat status;
        for (int i = 0; i < (round < 9 ? 1 : 200); i++)
            EQ(write_by(round % 3, fd, 100 * i), 100);
        CHECK((ending == 0 ? close(fd) : ending == 1 ? dup2(2, fd) : syscall(SYS_close_range, fd, fd, 0)) >= 0);
        syscall(SYS_clock_gettime, CLOCK_REALTIME, &closed);
        /* Files get coarse times. Any intercepted syscall would send the writes sooner. */
        for (double start = t_now(); t_now() < start + 0.02;) {}
        EQ(stat("out", &status), 0);
        long closed_ns = closed.tv_sec * 1000000000 + closed.tv_nsec;
        CHECK(status.st_mtim.tv_sec * 1000000000 + status.st_mtim.tv_nsec <= closed_ns);
        CHECK(status.st_ctim.tv_sec * 1000000000 + status.st_ctim.tv_nsec <= closed_ns);
    }
}

static void unwritable(void) {
    static const int modes[] = {O_ACCMODE, O_ACCMODE | O_APPEND, O_RDONLY, O_PATH | O_WRONLY};
    for (int i = 0; i < 4; i++) {
        int fd = open("out", modes[i] | O_CREAT, 0644);
        for (int n = 0; n < 30; n++)
            FAILS(write_by(n % 3, fd, 0), EBADF);
        if (modes[i] != O_RDONLY)
            FAILS(read(fd, buffer, 1), EBADF);
        EQ(close(fd), 0);
    }
    EQ(open("/proc/self/whereami", 0), 2);
}

/* The signal comes when the file has just grown, and so usually during a batch. */
static void end_writers(void) {
    static const int signals[] = {SIGTERM, SIGHUP, SIGUSR2, SIGALRM, 40};
    for (int round = 0; round < 10; round++) {
        int fd = open("out", O_WRONLY | O_CREAT | O_TRUNC, 0644), signo = signals[round % 5], writer = fork(), ending;
        struct stat status = {0};
        if (!writer) {
            prctl(PR_SET_PDEATHSIG, SIGKILL), signal(signo, SIG_DFL);
            EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, 2), 0);
            for (fd = open("out", O_WRONLY | (round % 2 ? O_APPEND : 0));;)
                EQ(write(fd, data, 30001), 30001);
        }
        while (!fstat(fd, &status) && status.st_size < 1000000)
            EQ(waitpid(writer, NULL, WNOHANG), 0), usleep(20);
        CHECK(!kill(writer, signo) && wait(&ending) == writer && WTERMSIG(ending) == signo);
        CHECK(!fstat(fd, &status) && !close(fd));
        EQ(status.st_size % 30001, 0);
    }
}

static void refill(void) {
    for (int round = 0; round < 5; round++) {
        struct stat status;
        long total = 0, count;
        EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, 2), 0);
        int fd = open("out", O_WRONLY | O_CREAT | O_EXCL, 0644);
        while ((count = write(fd, data + total % 1000, 1000)) > 0)
            for (double start = (total += count, t_now()); t_now() < start + 2e-5;) {}
        CHECK(errno == ENOSPC && !fstat(fd, &status) && !close(fd));
        EQ(status.st_size, total);
        sprintf(buffer, "../full%d", round);
        EQ(unlink("out"), 0), EQ(mkdir(buffer, 0755), 0), await((int[]){0});
    }
}

int main(int argc, char **argv) {
    for (long i = 0; i < LARGE; i++)
        data[i] = 'a' + i * i / 7 % 26;
    if (!strcmp(argv[1], "tell"))
        tell_all(argv + 2);
    else if (!strcmp(argv[1], "small"))
        small();
    else if (!strcmp(argv[1], "peruse"))
        peruse();
    else if (!strcmp(argv[1], "mail"))
        mail();
    else if (!strcmp(argv[1], "mapped"))
        write_mapped();
    else if (!strcmp(argv[1], "stamps"))
        stamps();
    else if (!strcmp(argv[1], "unwritable"))
        unwritable();
    else if (!strcmp(argv[1], "signalled"))
        end_writers();
    else if (!strcmp(argv[1], "refill"))
        refill();
    else if (!strcmp(argv[1], "fill"))
        fill(argc > 2);
    else if (!strcmp(argv[1], "records"))
        records(atol(argv[2]), argv[3][0]);
    else
        stream(argv[1]);
    return 0;
}
