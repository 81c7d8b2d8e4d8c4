/* Usage: turns SEED STEPS. Workers on different nodes take turns to map, write, truncate, lock, unmap
 * and fork. After each step, prints what all mappings show and which files are locked or leased. */
#include "../guests/t.h"
#include <sys/file.h>
#include <sys/prctl.h>

enum { PAGE = 4096, LEN = 2 * PAGE, WORKERS = 3, SLOTS = 2, FILES = 4 };
enum { SHARED, PRIVATE, WRITABLE, KINDS };
enum { MAP, UNMAP, STORE, WRITE, TRUNCATE, FORK, MIGRATE, SHOW };

struct step { int op, slot, file, kind, flag, value, pages[FILES]; };
struct slot { volatile unsigned char *at; int file, kind; };
struct state { struct slot slots[SLOTS]; int is_remote; };

static const char *const names[FILES] = {"a", "b", "c", "d"};
static int requests[WORKERS][2], replies[WORKERS][2];

static int is_remote(void) { return open("/proc/self/whereami", O_CREAT, 0) > 0; }

/* With the flag, the mapping holds a lock. It replaces any previous one. */
static void map(struct slot *slot, const struct step *step) {
    int fd = open(names[step->file], step->kind == WRITABLE ? O_RDWR : O_RDONLY);
    int flags = (step->kind == PRIVATE ? MAP_PRIVATE : MAP_SHARED) | (slot->at ? MAP_FIXED : 0);
    CHECK(!step->flag || !flock(fd, LOCK_SH));
    void *at = mmap((void *)slot->at, LEN, PROT_READ | (step->kind == SHARED ? 0 : PROT_WRITE), flags, fd, 0);
    CHECK(at != MAP_FAILED && !close(fd));
    *slot = (struct slot){at, step->file, step->kind};
}

static void execute(struct slot *slots, const struct step *step) {
    struct slot *slot = &slots[step->slot];
    int fd, page = step->flag;
    switch (step->op) {
    case MAP:
        return map(slot, step);
    case UNMAP:
        if (slot->at && step->flag)
            CHECK(mmap((void *)slot->at, LEN, 0, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == slot->at);
        else if (slot->at)
            EQ(munmap((void *)slot->at, LEN), 0);
        slot->at = NULL;
        return;
    case STORE:
        if (slot->at && slot->kind != SHARED && page < step->pages[slot->file])
            slot->at[page * PAGE] = step->value;
        return;
    case WRITE:
        fd = open(names[step->file], O_WRONLY);
        CHECK(pwrite(fd, &step->value, 1, page % step->pages[step->file] * PAGE) == 1 && !close(fd));
        return;
    case TRUNCATE:
        EQ(truncate(names[step->file], step->pages[step->file] * PAGE), 0);
        return;
    case FORK:
        if (fork())
            _exit(0);
        return;
    case MIGRATE:
        /* It is refused with a private mapping of a file that has a writer. */
        open("/proc/self/migrate", O_WRONLY | O_CREAT, 2 + step->flag);
        return;
    case SHOW:
        for (slot = slots; slot < slots + SLOTS; slot++)
            for (page = 0; slot->at && page < step->pages[slot->file]; page++)
                printf(" %s%d=%d", names[slot->file], slot->kind, slot->at[page * PAGE]);
        printf(" |");
        fflush(stdout);
    }
}

static void start(int worker) {
    CHECK(!pipe(requests[worker]) && !pipe(replies[worker]));
    if (fork()) {
        close(replies[worker][1]);
        return;
    }
    for (int i = 0; i <= worker; i++)
        close(requests[i][1]);
    struct state state = {0};
    for (struct step step; read(requests[worker][0], &step, sizeof step) > 0;) {
        execute(state.slots, &step);
        state.is_remote = is_remote();
        CHECK(t_write_all(replies[worker][1], &state, sizeof state));
    }
    _exit(0);
}

static struct state ask(int worker, int op, struct step step) {
    struct state state;
    step.op = op;
    fflush(stdout);
    CHECK(t_write_all(requests[worker][1], &step, sizeof step));
    CHECK(t_read_all(replies[worker][0], &state, sizeof state));
    return state;
}

/* Returns a bit for each kind of mapping that was read remotely. */
static int show(struct step step) {
    int mapped = 0, kinds = 0;
    for (int worker = 0; worker < WORKERS; worker++) {
        struct state state = ask(worker, SHOW, step);
        for (struct slot *slot = state.slots; slot < state.slots + SLOTS; slot++)
            if (slot->at)
                mapped |= 1 << slot->file, kinds |= state.is_remote << slot->kind;
    }
    for (int file = 0; file < FILES; file++) {
        int fd = open(names[file], mapped >> file & 1 ? O_RDONLY : O_WRONLY | O_NONBLOCK);
        printf(" %s", fd < 0 ? "leased" : flock(fd, LOCK_EX | LOCK_NB) ? "locked" : "free");
        close(fd);
    }
    puts("");
    return kinds;
}

int main(int argc, char **argv) {
    static const int ops[] = {MAP, MAP, MAP, UNMAP, UNMAP, UNMAP, STORE, STORE, WRITE, TRUNCATE, FORK, MIGRATE};
    uint64_t seed = strtoull(argv[1], NULL, 10);
    struct step step = {0};
    int kinds = 0, status;
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    for (int file = 0; file < FILES; file++) {
        int fd = creat(names[file], 0600);
        CHECK(!ftruncate(fd, LEN) && !close(fd));
        step.pages[file] = 2;
    }
    for (int worker = 0; worker < WORKERS; worker++)
        start(worker);
#define BELOW(end) (int)((t_random(&seed) >> 11) % (end))
    for (int turn = 0; turn < atoi(argv[2]); turn++) {
        int worker = BELOW(WORKERS), op = ops[BELOW(sizeof ops / sizeof *ops)];
        step.slot = BELOW(SLOTS), step.file = BELOW(FILES), step.kind = BELOW(KINDS);
        step.flag = BELOW(2), step.value = 1 + BELOW(255);
        if (!ask(worker, -1, step).is_remote)
            ask(worker, MIGRATE, step);
        if (op == TRUNCATE)
            step.pages[step.file] ^= 3;
        printf("%d: worker %d op %d slot %d file %s:", turn, worker, op, step.slot, names[step.file]);
        ask(worker, op, step);
        CHECK(op != FORK || (wait(&status) > 0 && status == 0));
        kinds |= show(step);
    }
    for (int worker = 0; worker < WORKERS; worker++)
        close(requests[worker][1]);
    while (wait(&status) > 0)
        EQ(status, 0);
    fprintf(stderr, "%d kinds of mapping were read remotely\n", __builtin_popcount(kinds));
}
