/* Uses files in a directory at random, as fast as it can, and compares all that it gets with what they must have. A timer interrupts it.
 *
 *   churn DIRECTORY SECONDS      or until a file of that name is there
 *
 * It says whether it has seen the C library's code changed for the bypass, and whether it is changed at the end. */
#include "../guests/t.h"
#include <link.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <ucontext.h>

enum { FILES = 3, OPENS = 6, LONGEST = 1 << 20, MOST = 9000 };

static struct { char path[300], has[LONGEST + 2 * MOST]; long len; } files[FILES];
/* Copies of a descriptor have one position. */
static struct { int fd, file, appends; long own, *at; } opens[OPENS];
static char bytes[4 * MOST], got[MOST];
/* The C library's code, and a copy. */
static const char *code, *copy;
static size_t code_len;
static uint64_t state = 7;
static int zero;
static volatile sig_atomic_t ticked;

static long below(long end) { return (long)(t_random(&state) % (uint64_t)end); }
static int is_changed(void) { return memcmp(code, copy, code_len) != 0; }

static int finds_code(struct dl_phdr_info *object, size_t size, void *function) {
    (void)size;
    for (int i = 0; i < object->dlpi_phnum; i++) {
        const char *begin = (const char *)object->dlpi_addr + object->dlpi_phdr[i].p_vaddr;
        size_t len = object->dlpi_phdr[i].p_filesz;
        if (object->dlpi_phdr[i].p_type == PT_LOAD && begin <= (char *)function && (char *)function < begin + len)
            code = begin, code_len = len, copy = memcpy(malloc(len), begin, len);
    }
    return code != NULL;
}

/* A handler never finds its thread where mos has its code, nor the library changed. */
static void ticks(int signo, siginfo_t *info, void *context) {
    (void)signo, (void)info;
    CHECK(((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP] >> 32 != 0x5500);
    CHECK(!is_changed());
    ticked = 1;
}

static void was_written(int file, long at, const char *data, long len) {
    if (at > files[file].len)
        memset(files[file].has + files[file].len, 0, (size_t)(at - files[file].len));
    memcpy(files[file].has + at, data, (size_t)len);
    if (at + len > files[file].len)
        files[file].len = at + len;
}

static void was_read(int file, long at, long len, long result) {
    long left = files[file].len > at ? files[file].len - at : 0;
    EQ(result, left < len ? left : len);
    EQ(memcmp(got, files[file].has + at, (size_t)result), 0);
}

/* The last but one descriptor appends, and the last is a copy of the first. */
static void open_one(int i, int flags) {
    opens[i].file = i == OPENS - 1 ? 0 : i % FILES;
    opens[i].appends = i == OPENS - 2;
    opens[i].at = &opens[i == OPENS - 1 ? 0 : i].own;
    flags |= O_RDWR | O_CREAT | (opens[i].appends ? O_APPEND : 0);
    opens[i].fd = i == OPENS - 1 ? dup(opens[0].fd) : open(files[opens[i].file].path, flags, 0600);
    CHECK(opens[i].fd != -1);
    if (flags & O_TRUNC)
        files[opens[i].file].len = 0;
    opens[i].own = 0;
}

static void transfer(int i) {
    int fd = opens[i].fd, file = opens[i].file;
    long *at = opens[i].at, len = 1 + below(MOST), there = below(LONGEST), result;
    const char *data = bytes + below(3 * MOST);
    long begin = opens[i].appends ? files[file].len : *at;
    switch (below(8)) {
    case 0: was_read(file, *at, len, result = read(fd, got, (size_t)len)), *at += result; break;
    case 1: was_read(file, there, len, pread(fd, got, (size_t)len, there)); break;
    case 2: EQ(lseek(fd, there, SEEK_SET), *at = there); break;
    case 3: EQ(lseek(fd, 0, SEEK_CUR), *at); break;
    case 4:
        if (!opens[i].appends)
            EQ(pwrite(fd, data, (size_t)len, there), len), was_written(file, there, data, len);
        break;
    default:
        if (begin < LONGEST)
            EQ(write(fd, data, (size_t)len), len), was_written(file, begin, data, len), *at = begin + len;
    }
}

/* What the host has to do with. */
static void other(int i) {
    int fd = opens[i].fd, file = opens[i].file;
    struct stat facts;
    struct iovec part = {got, MOST};
    long result;
    switch (below(9)) {
    case 0: EQ(stat(files[file].path, &facts), 0), EQ(facts.st_size, files[file].len); break;
    case 1: EQ(ftruncate(fd, files[file].len /= 2), 0); break;
    case 2: EQ(lseek(fd, 0, SEEK_END), *opens[i].at = files[file].len); break;
    case 3: was_read(file, *opens[i].at, MOST, result = readv(fd, &part, 1)), *opens[i].at += result; break;
    case 4: FAILS(syscall(SYS_write, fd, NULL, 10), EFAULT), EQ(lseek(fd, *opens[i].at, SEEK_SET), *opens[i].at); break;
    case 5: EQ(read(zero, got, 8), 8), EQ(memcmp(got, "\0\0\0\0\0\0\0", 8), 0); break;
    case 6: FAILS(lseek(fd, -1, SEEK_SET), EINVAL), FAILS(read(-1, got, 1), EBADF), FAILS(write(1 << 20, got, 1), EBADF); break;
    default:
        if (i == 0 || i == OPENS - 1)
            break;
        /* For a while its number is that of something else. */
        EQ(dup2(zero, fd), fd);
        EQ(write(fd, bytes, 8), 8), EQ(read(fd, got, 8), 8), EQ(memcmp(got, "\0\0\0\0\0\0\0", 8), 0);
        EQ(close(fd), 0);
        FAILS(read(fd, got, 1), EBADF);
        open_one(i, below(2) ? O_TRUNC : 0);
    }
}

/* With so many descriptors; whether the library has been seen changed. */
static int steps(int descriptors) {
    static int said;
    int changed = 0;
    for (int step = 0; step < 1000; step++) {
        (below(300) ? transfer : other)((int)below(descriptors));
        changed |= step % 250 == 249 && is_changed();
    }
    /* A signal comes in calls that take the bypass, however slow the machine is. */
    if (changed && descriptors == FILES) {
        ticked = 0;
        EQ(setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, 1 + below(5000)}}, NULL), 0);
        while (!ticked)
            transfer(0);
    }
    if (changed && !said++)
        puts("bypassed"), fflush(stdout);
    return changed;
}

/* A child finds the files at home, and the library as it is. */
static void child_reads_all(void) {
    int status;
    pid_t child = fork();
    if (child == 0) {
        CHECK(!is_changed());
        for (int file = 0; file < FILES; file++)
            for (long at = 0; at <= files[file].len; at += MOST)
                was_read(file, at, MOST, pread(opens[file].fd, got, MOST, at));
        _exit(0);
    }
    EQ(waitpid(child, &status, 0), child);
    EQ(status, 0);
}

int main(int argc, char **argv) {
    t_init(argc - 1, argv + 1);
    CHECK(dl_iterate_phdr(finds_code, (void *)write));
    for (size_t i = 0; i < sizeof bytes; i++)
        bytes[i] = (char)t_random(&state);
    CHECK((zero = open("/dev/zero", O_RDWR)) != -1);
    for (int file = 0; file < FILES; file++)
        snprintf(files[file].path, sizeof files[file].path, "%s/%d", argv[1], file);
    for (int i = 0; i < FILES; i++)
        open_one(i, 0);
    struct sigaction action = {.sa_sigaction = ticks, .sa_flags = SA_SIGINFO | SA_RESTART};
    EQ(sigaction(SIGALRM, &action, NULL), 0);
    for (int round = 1; t_more(); round++) {
        /* A file that is open twice does not come to a guest, but one that is there can be opened again. */
        if (steps(FILES)) {
            for (int i = FILES; i < OPENS; i++)
                open_one(i, 0);
            steps(OPENS);
            for (int i = FILES; i < OPENS; i++)
                EQ(close(opens[i].fd), 0);
        }
        if (round % 50 == 0)
            child_reads_all();
    }
    puts(is_changed() ? "changed" : "as it was"), fflush(stdout);
    child_reads_all();
    t_ok(__FILE__);
}
