// variants: static
// What a process reads of its memory, time and signals, and that these files are files: parts, positions, copies, children, directories.
#include "t.h"
#include <sys/uio.h>

static char text[1 << 16], more[1 << 16];

/* All that is left of an open file, in pieces of this size. */
static size_t rest(int fd, char *to, size_t piece) {
    size_t have = 0;
    ssize_t n;
    while ((n = read(fd, to + have, piece)) > 0)
        have += (size_t)n;
    EQ(n, 0);
    to[have] = 0;
    return have;
}

static char *whole(const char *path) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    CHECK(fd != -1);
    CHECK(rest(fd, text, sizeof text - 1) > 0);
    close(fd);
    return text;
}

/* A number in a text like that of `status`. */
static unsigned long value(const char *from, const char *key, int base) {
    char *line = strstr(from, key);
    CHECK(line);
    return strtoul(line + strlen(key), NULL, base);
}

static void handler(int signal) { (void)signal; }

static void status(void) {
    const size_t size = 8 << 20;
    char *area = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(area != MAP_FAILED);
    memset(area, 7, size);
    char *all = whole("/proc/self/status");
    unsigned long resident = value(all, "\nVmRSS:", 10), mapped = value(all, "\nVmSize:", 10);
    CHECK(resident >= size / 1024 && mapped >= resident);
    CHECK(value(all, "\nVmPeak:", 10) >= mapped && value(all, "\nVmHWM:", 10) >= resident);
    EQ(value(all, "\nRssAnon:", 10) + value(all, "\nRssFile:", 10) + value(all, "\nRssShmem:", 10), resident);
    EQ(value(all, "\nSigBlk:", 16) >> (SIGUSR1 - 1) & 1, 1);
    EQ(value(all, "\nSigCgt:", 16) >> (SIGUSR2 - 1) & 1, 1);
    EQ(value(all, "\nSigIgn:", 16) >> (SIGWINCH - 1) & 1, 1);
    EQ(value(all, "\nTracerPid:", 10), 0);
    munmap(area, size);
}

/* The fields of `stat` behind the name. */
static void check_stat(const char *line, int tid) {
    EQ(atoi(line), tid);
    char *field = strrchr(line, ')');
    CHECK(field);
    int count = 2;
    for (char *at = field; (at = strchr(at, ' ')); at++) {
        count++;
        if (count == 4)
            EQ(atoi(at), getppid());
        if (count == 20)
            EQ(atoi(at), 1);
        if (count == 23)
            CHECK(strtoul(at, NULL, 10) % 4096 == 0 && strtoul(at, NULL, 10) > 0);
        if (count == 32)
            EQ(strtoul(at, NULL, 10) >> (SIGUSR1 - 1) & 1, 1);
    }
    EQ(count, 52);
    EQ(line[strlen(line) - 1], '\n');
}

static void positions(void) {
    int fd = open("/proc/self/stat", O_RDONLY);
    struct stat facts;
    CHECK(fd != -1 && fstat(fd, &facts) == 0);
    CHECK(S_ISREG(facts.st_mode) && facts.st_size == 0);
    EQ(read(fd, text, 5), 5);
    EQ(lseek(fd, 0, SEEK_CUR), 5);
    size_t have = 5 + rest(fd, text + 5, 7);
    check_stat(text, getpid());
    CHECK(lseek(fd, 0, SEEK_CUR) >= (off_t)have);
    EQ(read(fd, more, 10), 0);
    EQ(lseek(fd, 0, SEEK_SET), 0);
    int copy = dup(fd);
    EQ(read(copy, more, 4), 4);
    struct iovec parts[] = {{more + 4, 3}, {more + 7, 0}, {more + 7, sizeof more - 8}};
    ssize_t n = readv(fd, parts, 3);
    CHECK(n > 3);
    more[4 + n] = 0;
    check_stat(more, getpid());
    EQ(read(copy, more, 10), 0);
    off_t end = lseek(copy, 0, SEEK_CUR);
    n = pread(fd, more, sizeof more - 1, 0);
    CHECK(n > 0);
    more[n] = 0;
    check_stat(more, getpid());
    /* The text is made anew, also natively, and may have become longer. */
    EQ(lseek(copy, 0, SEEK_CUR), end);
    FAILS(pread(fd, more, 10, -1), EINVAL);
    char *volatile nowhere = (char *)8;
    EQ(read(fd, nowhere, 0), 0);
    lseek(fd, 0, SEEK_SET);
    FAILS(read(fd, nowhere, 10), EFAULT);
    close(copy);
    /* It is about who has opened it. */
    int own = getpid(), ends[2];
    CHECK(pipe(ends) == 0);
    pid_t child = fork();
    if (child == 0) {
        dup2(fd, 0);
        dup2(ends[1], 1);
        execlp("head", "head", "-c", "20", (char *)NULL);
        _exit(1);
    }
    close(ends[1]);
    rest(ends[0], more, 64);
    close(ends[0]);
    EQ(atoi(more), own);
    int ended;
    EQ(waitpid(child, &ended, 0), child);
    EQ(ended, 0);
    /* The child has moved the position of both. */
    CHECK(lseek(fd, 0, SEEK_CUR) >= 20);
    lseek(fd, 0, SEEK_SET);
    rest(fd, text, sizeof text - 1);
    check_stat(text, own);
    close(fd);
}

static void directories(void) {
    int dir = open("/proc/self", O_RDONLY | O_DIRECTORY);
    int fd = openat(dir, "statm", O_RDONLY);
    CHECK(fd != -1);
    rest(fd, text, 64);
    close(fd);
    unsigned long size, resident, shared;
    EQ(sscanf(text, "%lu %lu %lu", &size, &resident, &shared), 3);
    CHECK(size >= resident && resident >= shared && resident > 0);
    snprintf(more, sizeof more, "task/%d/stat", getpid());
    fd = openat(dir, more, O_RDONLY);
    CHECK(fd != -1);
    rest(fd, text, 4096);
    check_stat(text, getpid());
    close(fd);
    close(dir);
    /* Others have files of these names, too. */
    char place[] = "/tmp/mos-itself-XXXXXX";
    CHECK(mkdtemp(place));
    dir = open(place, O_RDONLY | O_DIRECTORY);
    fd = openat(dir, "status", O_RDWR | O_CREAT, 0600);
    EQ(write(fd, "mine", 4), 4);
    EQ(pread(fd, more, 64, 0), 4);
    EQ(memcmp(more, "mine", 4), 0);
    close(fd);
    unlinkat(dir, "status", 0);
    close(dir);
    rmdir(place);
}

static void rollup(void) {
    int fd = open("/proc/self/smaps_rollup", O_RDONLY);
    CHECK(fd != -1 && rest(fd, text, 4096) > 0);
    close(fd);
    CHECK(strstr(text, "[rollup]\n") && value(text, "\nRss:", 10) > 0);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGUSR1);
    sigprocmask(SIG_BLOCK, &blocked, NULL);
    signal(SIGUSR2, handler);
    signal(SIGWINCH, SIG_IGN);
    char first = argv[0][0];
    while (t_more()) {
        status();
        check_stat(whole("/proc/thread-self/stat"), getpid());
        positions();
        directories();
        rollup();
        /* As programs do that say what they are at. */
        argv[0][0] = first = first == '/' ? '=' : '/';
        EQ(whole("/proc/self/cmdline")[0], first);
        t_spin(0.002);
    }
    t_ok(__FILE__);
}
