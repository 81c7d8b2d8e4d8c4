/* coherence SEED STEPS NODE NODE [mount]: three processes change and inspect the files in the current directory, and tell
 * each other in various ways. Two of them run on these nodes (0: native). The output depends only on the seed.
 * With $SOFTWARE, each step uses a package of its own under lib, whose files have been read before. */
#include "../guests/t.h"
#include <dirent.h>
#include <linux/futex.h>
#include <sched.h>
#include <sys/file.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

enum { LARGE = 1200 << 10, NAMES = 6 };
enum { PIPE, SIGNAL, MEMORY, CHILD, SELF, LOCK, WAYS };
static const char *names[NAMES] = {"a", "b", "d/a", "e/a", "link/a", "large"};
static int inbox[3][2], me, may_mount, kept;
static char package[32];
static volatile sig_atomic_t signalled;
static volatile struct { int step, pids[3]; } *shared;
static unsigned long sum;

static void on_signal(int signo) { signalled = 1; }
static void tell(int other) { EQ(write(inbox[other][1], "", 1), 1); }
static void await(void) { EQ(read(inbox[me][0], &(char){0}, 1), 1); }
static long add(long value) { return sum = sum * 1000003 + (value == -1 ? -errno : value), value; }

/* The path of a file of the current step. Two results can be in use. */
static const char *at(const char *name) {
    static char paths[2][64];
    static int turn;
    sprintf(paths[turn ^= 1], "%s%s", package, name);
    return paths[turn];
}

/* Changes that inotify does not report to the watcher of the file's directory. */
static void change_quietly(int what, int value) {
    char other_name[64], *mapped;
    int fd;
    sprintf(other_name, "links/%d", atoi(package + strlen("lib/")));
    if (what == 0) {
        EQ(pwrite(fd = open(other_name, O_WRONLY), &value, 4, 0), 4);
    } else {
        mapped = mmap(0, 1, PROT_READ | PROT_WRITE, MAP_SHARED, fd = open(at("b"), O_RDWR), 0);
        *mapped = value;
        /* At home, the mapping outlasts the step. */
        if (me)
            munmap(mapped, 1);
    }
    close(fd);
}

static void change(unsigned seed) {
    static char *mapped;
    int what = rand_r(&seed) % 12, value = rand_r(&seed), fd = -1;
    const char *name = at(names[rand_r(&seed) % (NAMES - 1)]), *other = at(names[rand_r(&seed) % (NAMES - 1)]);
    if (*package && what >= 9)
        return change_quietly(what - 9, value);
    switch (what) {
    case 0 ... 2: add(pwrite(fd = open(name, O_WRONLY | O_CREAT, 0644), &value, 4, value % 2 ? value % 50 : 8188 + value % 50 * 8)); break;
    case 3: rename(name, other); break;
    case 4: unlink(name); break;
    case 5: chmod(name, 0200 | (value & 0555)); break;
    case 6: unlink(at("link")), add(symlink(value & 1 ? "d" : "e", at("link"))); break;
    case 7: renameat2(AT_FDCWD, at("d"), AT_FDCWD, at("e"), RENAME_EXCHANGE); break;
    case 8:
        if (may_mount && umount2(at("d"), MNT_DETACH))
            EQ(mount("none", at("d"), "tmpfs", 0, 0), 0);
        break;
    case 9: EQ(pwrite(fd = open("large", O_WRONLY), &value, 4, value % (LARGE - 4)), 4); break;
    case 10 ... 11:
        /* A second store to the page changes no timestamp. */
        if (!mapped)
            mapped = mmap(0, LARGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd = open("large", O_RDWR), 0);
        mapped[LARGE - 1] = value;
        if (me || value % 3 == 0)
            munmap(mapped, LARGE), mapped = 0;
    }
    close(fd);
}

static void read_all(int fd, size_t piece) {
    static long data[LARGE / 8];
    struct stat status;
    EQ(fstat(fd, &status), 0);
    add(status.st_size), add(fcntl(fd, F_GETFL));
    for (long count; memset(data, 0, 9000), (count = add(read(fd, data, piece))) > 0;)
        for (long i = 0; i * 8 < count; i++)
            add(data[i] == -1 ? 1 : data[i]);
    add(lseek(fd, 0, SEEK_CUR));
}

static void list(const char *name) {
    DIR *directory = opendir(name);
    if (!directory)
        return;
    if (*package) {
        for (struct dirent *entry; (entry = readdir(directory));)
            sum += entry->d_name[0] * entry->d_type;
        closedir(directory);
        return;
    }
    int copy = add(fcntl(dirfd(directory), F_DUPFD_CLOEXEC, 0));
    struct stat status;
    for (struct dirent *entry; (entry = readdir(directory));)
        if (!fstatat(copy, entry->d_name, &status, AT_SYMLINK_NOFOLLOW))
            sum += entry->d_name[0] * status.st_mode;
    closedir(directory), close(copy);
}

static void inspect(unsigned seed) {
    int what = rand_r(&seed) % 4, fd;
    size_t piece = rand_r(&seed) % 2 ? LARGE : 64 << 10;
    if (what == 0 && !*package)
        lseek(kept, 0, SEEK_SET), read_all(kept, piece);
    if (what == 1)
        list(at(".")), list(at("link"));
    for (int i = 0; i < NAMES; i++) {
        struct stat status;
        if (!add(stat(at(names[i]), &status)))
            add(status.st_mode), add(status.st_size);
        add(access(at(names[i]), *package ? F_OK : X_OK));
        if ((what == 2 || *package) && (fd = add(open(at(names[i]), O_RDONLY | O_CLOEXEC))) >= 0)
            read_all(fd, piece), close(fd);
    }
    char target[2] = "";
    add(readlink(at("link"), target, 2)), add(target[0]);
}

static void be_writer(int step, int way, int reader, int lock, unsigned seed) {
    await();
    if (way == LOCK)
        flock(lock, LOCK_EX), tell(reader);
    change(seed);
    switch (way) {
    case PIPE: tell(reader); break;
    case SIGNAL: kill(shared->pids[reader], SIGUSR1); break;
    case MEMORY: shared->step = step, syscall(SYS_futex, &shared->step, FUTEX_WAKE, 1); break;
    case LOCK: flock(lock, LOCK_UN);
    }
}

static void be_reader(int step, int way, int writer, int lock, unsigned seed) {
    int status, seen;
    signalled = 0;
    if (*package)
        inspect(seed + 1);
    if (way == CHILD && !fork())
        change(seed), _exit(0);
    if (way != CHILD && way != SELF)
        tell(writer);
    if (way == LOCK)
        await();
    /* These race with the change, and leave results that may be outdated. */
    inspect(seed + 1);
    stat(at(names[0]), &(struct stat){0});
    switch (way) {
    case PIPE: await(); break;
    case SIGNAL: while (!signalled) sched_yield(); break;
    case MEMORY: while ((seen = shared->step) != step) syscall(SYS_futex, &shared->step, FUTEX_WAIT, seen, 0); break;
    case CHILD: CHECK(wait(&status) > 0 && status == 0); break;
    case SELF: change(seed); break;
    case LOCK: flock(lock, LOCK_EX), flock(lock, LOCK_UN);
    }
    sum = 0;
    inspect(seed + 1);
    dprintf(1, "step %d, way %d: %lx\n", step, way, sum);
}

/* The files are the only channel: one grows before the other, and the readers look in any order. */
static void race(int steps, unsigned seed) {
    struct stat data, flag;
    for (long size = 1; me == 0 && (access("done1", F_OK) || access("done2", F_OK)); size++)
        CHECK(!truncate("data", size) && !truncate("flag", size));
    for (long seen = 0, i = 0; me && i < 10 * steps; i++) {
        int what = rand_r(&seed) % 8;
        if (what == 0)
            getppid();
        else if (what < 4)
            EQ(stat("flag", &flag), 0), seen = flag.st_size;
        else
            CHECK(!stat("data", &data) && data.st_size >= seen);
    }
    close(creat(me == 1 ? "done1" : "done2", 0644));
}

static void play(unsigned seed, int steps, int node) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    shared->pids[me] = getpid();
    int lock = open("lock", O_RDONLY), reader = 0;
    kept = open("large", O_RDONLY);
    if (node)
        EQ(open("/proc/self/migrate", O_WRONLY | O_CREAT, node), 0);
    for (int step = 1; step <= steps; step++) {
        /* After its first lock, a process no longer defers closes. */
        int way = rand_r(&seed) % (step < steps / 2 ? LOCK : WAYS), writer = (reader + 1 + rand_r(&seed) % 2) % 3;
        if (getenv("SOFTWARE"))
            sprintf(package, "lib/%d/", step);
        int next = 1 + rand_r(&seed) % 2, choice = rand_r(&seed);
        if (me == writer && way != CHILD && way != SELF)
            be_writer(step, way, reader, lock, choice);
        if (me == reader)
            be_reader(step, way, writer, lock, choice), tell(next);
        if (me == (reader = next))
            await();
    }
    me == reader ? tell((me + 1) % 3), tell((me + 2) % 3) : await();
    race(steps, seed);
    if (node)
        EQ(open("/proc/self/whereami", 0), node);
    if (may_mount)
        umount2("d", MNT_DETACH);
    for (int step = 1; may_mount && *package && step <= steps; step++)
        sprintf(package, "lib/%d/", step), umount2(at("d"), MNT_DETACH);
}

int main(int argc, char **argv) {
    may_mount = argc > 5;
    EQ(system("mkdir d e; ln -s d link; touch lock data flag; seq 300000 | head -c 1228800 >large"), 0);
    shared = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    signal(SIGUSR1, on_signal);
    CHECK(!pipe(inbox[0]) && !pipe(inbox[1]) && !pipe(inbox[2]));
    for (me = 0; me < 3; me++)
        if (!fork())
            play(atol(argv[1]), atoi(argv[2]), me ? atoi(argv[2 + me]) : 0), _exit(0);
    for (int status; wait(&status) > 0;)
        EQ(status, 0);
    return 0;
}
