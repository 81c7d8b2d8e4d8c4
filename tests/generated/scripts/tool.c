/* The commands of the generated scripts. A program in C keeps their runs short.
 *
 * tool rows NAME COUNT [OPTION...]   Prints COUNT rows.
 *     -c         Copies standard input first.
 *     -e         Writes to standard error.
 *     -o FILE    Writes to FILE.
 *     -g MOMENT  Passes the gate at the first, middle or last row, or when its output is closed.
 *     -p PLACE   Runs on the server, at home, or where mos puts it.
 * tool remote COMMAND...             Moves to the server, and executes the command.
 * tool terminal COMMAND...           Copies the command's output from a pseudoterminal.
 *
 * With -DPRELOAD, this is a library that stops the compiler pass $PASS at the gate.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pty.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { HOME = 0, SERVER = 2, ROW_BYTES = 16, MAX_WRITES = 20 };

static int is(const char *one, const char *other) { return one && !strcmp(one, other); }

static _Noreturn void fail(const char *what)
{
    fprintf(stderr, "tool: %s: %s\n", what, strerror(errno));
    exit(1);
}

/* See program.Program. A native run has no gate. */
static int is_gate_closed(void)
{
    char path[PATH_MAX];
    const char *gate = getenv("GATE");
    return gate && snprintf(path, sizeof path, "%s/open", gate) && access(path, F_OK);
}

static int node(void) { return open("/proc/self/whereami", O_CREAT, 0); }

static void move_to(int target)
{
    if (is_gate_closed() && node() != target)
        open("/proc/self/migrate", O_WRONLY | O_CREAT, target);
}

static void pass_gate(void)
{
    char path[PATH_MAX], directory[PATH_MAX];
    if (!is_gate_closed())
        return;
    int server = node();
    snprintf(path, sizeof path, "%s/%d", getenv("GATE"), server > 0 ? server : SERVER);
    if (!getcwd(directory, sizeof directory) || chdir(path))
        fail(path);
    for (int pause = 20000; is_gate_closed(); pause += pause < 200000 ? 10000 : 0)
        usleep(pause);
    if (chdir(directory))
        fail(directory);
}

#ifdef PRELOAD

static void stop_pass(void)
{
    if (is(getenv("PASS"), program_invocation_short_name)) {
        move_to(SERVER);
        pass_gate();
    }
}

/* Under -pipe, cc1 opens no output. */
__attribute__((constructor)) static void start(void)
{
    if (is(getenv("MOMENT"), "first"))
        stop_pass();
}

static FILE *open_and_stop(const char *path, const char *mode)
{
    FILE *(*real)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen");
    FILE *file = real(path, mode);
    if (file && *mode == 'w')
        stop_pass();
    return file;
}

FILE *fopen(const char *path, const char *mode) { return open_and_stop(path, mode); }
FILE *fopen64(const char *path, const char *mode) { return open_and_stop(path, mode); }

#else

static void write_all(int fd, const char *data, ssize_t size)
{
    for (ssize_t done; size > 0; data += done, size -= done)
        if ((done = write(fd, data, size)) < 0)
            fail("write");
}

/* The master of a pseudoterminal ends with EIO. */
static void copy(int from, int to)
{
    char data[PIPE_BUF];
    for (ssize_t size; (size = read(from, data, sizeof data)) > 0;)
        write_all(to, data, size);
}

/* Each write is atomic and has whole rows, so that two tools can share their output. */
static void print(int fd, const char *name, int first, int end)
{
    char data[PIPE_BUF + 1];
    int size = 0, limit = end - first > MAX_WRITES ? PIPE_BUF : ROW_BYTES;
    for (int row = first; row < end; row++) {
        size += sprintf(data + size, "row-%.1s-%09d\n", name, row);
        if (size == limit || row == end - 1) {
            write_all(fd, data, size);
            size = 0;
        }
    }
}

static void compute_until_moved(void)
{
    while (is_gate_closed() && !node() && clock() < CLOCKS_PER_SEC / 5)
        for (volatile int it = 0; it < 5000000; it++)
            ;
}

static int rows(int count, char **words)
{
    const char *name = words[0], *moment = NULL, *place = NULL, *path = NULL;
    int total = atoi(words[1]), fd = 1, copies = 0;
    for (int option; (option = getopt(count - 1, words + 1, "ceo:g:p:")) != -1;) {
        copies |= option == 'c';
        fd = option == 'e' ? 2 : fd;
        path = option == 'o' ? optarg : path;
        moment = option == 'g' ? optarg : moment;
        place = option == 'p' ? optarg : place;
    }
    signal(SIGXFSZ, SIG_IGN);
    if (is(place, "mos"))
        compute_until_moved();
    else if (place)
        move_to(is(place, "home") ? HOME : SERVER);
    if (path && (fd = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0666)) < 0)
        fail(path);
    if (is(moment, "first"))
        pass_gate();
    if (copies)
        copy(0, fd);
    print(fd, name, 0, total / 2);
    if (is(moment, "middle"))
        pass_gate();
    print(fd, name, total / 2, total);
    if (is(moment, "last"))
        pass_gate();
    if (close(fd))
        fail("close");
    if (is(moment, "closed"))
        pass_gate();
    return 0;
}

static _Noreturn void execute(char **command)
{
    execvp(*command, command);
    fail(*command);
}

static int terminal(char **command)
{
    int master, slave, status;
    struct termios modes = {0};
    cfmakeraw(&modes);
    if (openpty(&master, &slave, NULL, &modes, NULL))
        fail("openpty");
    pid_t child = fork();
    if (!child) {
        dup2(slave, 1);
        close(slave);
        close(master);
        execute(command);
    }
    close(slave);
    copy(master, 1);
    if (waitpid(child, &status, 0) < 0)
        fail("waitpid");
    return status != 0;
}

int main(int count, char **words)
{
    if (is(words[1], "rows"))
        return rows(count - 2, words + 2);
    if (is(words[1], "terminal"))
        return terminal(words + 2);
    move_to(SERVER);
    execute(words + 2);
}

#endif
