/* ahead MODE NODE [SEED]: reads the files f0 to f39 in order until they are opened ahead, and then deviates.
 * Its output is the same natively (NODE 0). */
#include "../guests/t.h"
#include <dirent.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/inotify.h>
#include <sys/time.h>

enum { FILES = 40, STOP = 30 };
static int node, directories;
static unsigned long sum;

static long add(long value) { return sum = sum * 1000003 + (value == -1 ? -errno : value), value; }
static void migrate(int to) { CHECK(!node || !open("/proc/self/migrate", O_WRONLY | O_CREAT, to)); }

static const char *name(int n) {
    static char text[16];
    return sprintf(text, "%c%d", directories ? 'd' : 'f', n), text;
}

static void read_first(int count) {
    for (int n = 0; n < count; n++) {
        int fd = open(name(n), directories ? O_DIRECTORY | O_NONBLOCK : O_RDONLY);
        char data[999];
        CHECK(add(directories ? getdents64(fd, data, sizeof data) : read(fd, data, sizeof data)) > 0 && !close(fd));
    }
}

static void train(void) {
    for (int round = 0; round < 5; round++)
        read_first(FILES);
}

/* The next file is predicted, wherever the batches end. */
static void stop_early(void) {
    for (int round = 0; round < 3; round++)
        read_first(STOP), getppid();
}

static void keep_locks(void) {
    for (int at_home = 0; at_home < 2; at_home++) {
        struct flock lock = {F_RDLCK}, other = {F_WRLCK};
        train(), migrate(at_home ? 0 : node);
        int fd = open(name(STOP), O_RDWR);
        EQ(fcntl(fd, F_SETLK, &lock), 0);
        migrate(node), stop_early();
        CHECK(!fcntl(fd, F_OFD_GETLK, &other) && other.l_type == F_RDLCK && !close(fd));
    }
}

static void leave_fifo(void) {
    int events = inotify_init1(IN_NONBLOCK);
    train();
    CHECK(!unlink(name(STOP)) && !mkfifo(name(STOP), 0600) && inotify_add_watch(events, name(STOP), IN_OPEN) >= 0);
    stop_early();
    EQ(read(events, (char[99]){0}, 99), -1);
}

/* Root does this as the files' owner, and as another user. */
static void keep_access_times(void) {
    struct stat status;
    for (int round = 0; round < 8; round++) {
        directories = round & 1, train();
        for (int n = 0; n < FILES; n++)
            CHECK(!utimes(name(n), (struct timeval[]){{1}, {1}}) && (round & 2 || !stat(name(n), &status)));
        CHECK(round < 4 || getuid() || !seteuid(65534));
        stop_early();
        EQ(seteuid(getuid()), 0);
        for (int n = 0; n < FILES; n++)
            EQ(stat(name(n), &status), 0), dprintf(1, "%d", status.st_atime > 1);
        dprintf(1, "\n");
    }
}

static void use_fds(unsigned seed) {
    for (int step = 0; step < 100 * FILES; step++) {
        int n = step % FILES, other = 3 + rand_r(&seed) % 12, data = 0;
        directories = n % 8 == 7;
        int fd = add(open(name(n), (n % 3 ? O_CLOEXEC : 0) | (directories ? O_DIRECTORY | O_NONBLOCK : 0)));
        if (!directories)
            add(read(fd, &data, 1)), add(data);
        else if (rand_r(&seed) % 2)
            add(close(add(fcntl(fd, F_DUPFD_CLOEXEC, other % 2 * other)))), add(getdents64(fd, (char[999]){0}, 999));
        switch (rand_r(&seed) % 60) {
        case 0 ... 2: continue;
        case 3 ... 9: add(close(other)); break;
        case 10: add(dup2(fd, other)); break;
        case 11: add(close(add(dup(1)))); break;
        case 12: getppid(), other = fd; /* fall through */
        case 13 ... 14:
            add(fcntl(other, F_GETFD)), add(fcntl(other, F_GETFL)), add(read(other, &data, 2)), add(data);
            add(getdents64(other, (char[999]){0}, 999));
            break;
        case 15:
            /* The next file is replaced. */
            directories = 0, data = creat("new", 0644);
            CHECK(write(data, &seed, 4) == 4 && !close(data) && !rename("new", name((n + 1) % FILES)));
            break;
        case 16: if (step % 16 == 0) migrate(0), migrate(node);
        }
        add(close(fd));
    }
    for (int fd = 3; fd < 200; fd++)
        add(fcntl(fd, F_GETFD));
}

static sem_t wanted, changed;

static void *change_files(void *unused) {
    int fd = open(name(STOP), O_WRONLY);
    for (char mark = 'a'; !sem_post(&changed) && !sem_wait(&wanted); mark++)
        EQ(pwrite(fd, &mark, 1, 0), 1);
    return unused;
}

/* Another thread changes the next file, with too few syscalls to take the cache away from this one. */
static void see_other_thread(void) {
    pthread_t thread;
    CHECK(!sem_init(&wanted, 0, 0) && !sem_init(&changed, 0, 0));
    CHECK(!pthread_create(&thread, NULL, change_files, NULL) && !sem_wait(&changed));
    for (char mark = 'a', found; mark < 'e'; mark++) {
        train(), read_first(STOP);
        CHECK(!sem_post(&wanted) && !sem_wait(&changed));
        int fd = open(name(STOP), O_RDONLY);
        CHECK(read(fd, &found, 1) == 1 && found == mark && !close(fd));
    }
}

/* The host does not see these pauses, which outlast the cached data. */
static void pause_in_files(void) {
    train();
    for (int n = 0; n < FILES; n++) {
        int fd = add(open(name(n), O_RDONLY)), data = 0;
        add(read(fd, &data, 3)), add(data);
        for (double start = t_now(); n % 10 == 9 && t_now() < start + 0.021;) {}
        add(read(fd, &data, 3)), add(data), add(lseek(fd, 0, SEEK_CUR));
        if (n % 20 == 19)
            getppid(), add(fcntl(fd, F_GETFL)), add(read(fd, &data, 3)), add(data);
        add(close(fd));
    }
}

int main(int argc, char **argv) {
    closefrom(3);
    migrate(node = atoi(argv[2]));
    if (!strcmp(argv[1], "locks"))
        keep_locks();
    else if (!strcmp(argv[1], "fifo"))
        leave_fifo();
    else if (!strcmp(argv[1], "atime"))
        keep_access_times();
    else if (!strcmp(argv[1], "thread"))
        see_other_thread();
    else if (!strcmp(argv[1], "pause"))
        pause_in_files();
    else
        use_fds(atol(argv[3]));
    CHECK(!node || open("/proc/self/whereami", 0) == node);
    dprintf(1, "%lx\n", sum);
    return 0;
}
