// libs: -pthread
// variants: static
// Children that are stopped and continued again and again, in all that they may be at: each stop is told once, nothing of them
// goes on before they are continued, and all of it does then.
#include "t.h"
#include <pthread.h>

static int to[2], from[2];
static volatile sig_atomic_t told_stops, stops, continued;
static uint64_t chance = 88172645463325252u;

static void on_child(int signal, siginfo_t *info, void *context) {
    if (info->si_code == CLD_STOPPED)
        told_stops++;
}
static void on_cont(int signal, siginfo_t *info, void *context) { continued++; }

static void say(char byte) { CHECK(t_write_all(from[1], &byte, 1)); }
static char hear(void) {
    char byte;
    CHECK(t_read_all(from[0], &byte, 1));
    return byte;
}

static void *talk(void *unused) {
    for (;;) {
        say('t');
        t_spin(0.0002);
    }
}

/* Each child says 'b' when it begins. */
static void talks(void) { talk(NULL); }
static void talk_together(void) {
    pthread_t thread;
    for (int i = 0; i < 2; i++)
        EQ(pthread_create(&thread, NULL, talk, NULL), 0);
    talk(NULL);
}
static void *nap(void *unused) {
    for (;;) {
        t_sleep(0.001);
        say('t');
    }
}
static void nap_together(void) {
    pthread_t thread;
    for (int i = 0; i < 2; i++)
        EQ(pthread_create(&thread, NULL, i ? nap : talk, NULL), 0);
    nap(NULL);
}
static void answers(void) {
    char byte;
    while (t_read_all(to[0], &byte, 1))
        say(byte);
}
static void pauses(void) {
    t_handle(SIGCONT, on_cont, SA_RESTART);
    say('r');
    for (int seen = 0;;) {
        sigset_t cont, before;
        sigemptyset(&cont);
        sigaddset(&cont, SIGCONT);
        sigprocmask(SIG_BLOCK, &cont, &before);
        while (continued == seen)
            EQ(sigsuspend(&before), -1);
        seen = continued;
        sigprocmask(SIG_SETMASK, &before, NULL);
        say('c');
    }
}
static void naps(void) { nap(NULL); }

static pid_t child(void (*body)(void)) {
    EQ(pipe(to), 0);
    EQ(pipe(from), 0);
    pid_t kid = fork();
    CHECK(kid != -1);
    if (kid == 0) {
        setpgid(0, 0);
        close(to[1]);
        close(from[0]);
        signal(SIGCHLD, SIG_DFL);
        say('b');
        body();
        _exit(0);
    }
    close(to[0]);
    close(from[1]);
    EQ(hear(), 'b');
    return kid;
}

/* Something between nothing and this many seconds. */
static void a_while(double seconds) { t_sleep(seconds * (double)(t_random(&chance) % 1000) / 1000); }

static void stop(pid_t kid, int sig) {
    stops++;
    EQ(kill(kid, sig), 0);
    int status = t_told(kid, WUNTRACED);
    CHECK(WIFSTOPPED(status));
    EQ(WSTOPSIG(status), sig);
}

static void nothing_new(pid_t kid) {
    int status;
    EQ(waitpid(kid, &status, WUNTRACED | WCONTINUED | WNOHANG), 0);
}

static void cont(pid_t kid) {
    EQ(kill(kid, SIGCONT), 0);
    CHECK(WIFCONTINUED(t_told(kid, WCONTINUED)));
    nothing_new(kid);
}

static void end(pid_t kid) {
    EQ(kill(kid, SIGKILL), 0);
    EQ(t_wait(kid), SIGKILL);
    close(to[1]);
    close(from[0]);
}

/* What it has said until it was stopped is all that it says. */
static void silent(pid_t kid) {
    char bytes[4096];
    int flags = fcntl(from[0], F_GETFL);
    EQ(fcntl(from[0], F_SETFL, flags | O_NONBLOCK), 0);
    while (read(from[0], bytes, sizeof bytes) > 0)
        ;
    a_while(0.03);
    FAILS(read(from[0], bytes, 1), EAGAIN);
    EQ(fcntl(from[0], F_SETFL, flags), 0);
    nothing_new(kid);
}

static void talker(void (*body)(void)) {
    pid_t kid = child(body);
    for (int i = 0; i < 4; i++) {
        a_while(0.01);
        stop(kid, i % 2 ? SIGSTOP : SIGTSTP);
        silent(kid);
        cont(kid);
        for (int said = 0; said < 5; said++)
            EQ(hear(), 't');
    }
    stop(kid, SIGSTOP);
    a_while(0.02);
    end(kid);
}

static void reader(void) {
    pid_t kid = child(answers);
    for (char i = 0; i < 4; i++) {
        a_while(0.01);
        stop(kid, SIGSTOP);
        a_while(0.01);
        CHECK(t_write_all(to[1], &i, 1));
        silent(kid);
        cont(kid);
        EQ(hear(), i);
    }
    end(kid);
}

static void handler(void) {
    pid_t kid = child(pauses);
    EQ(hear(), 'r');
    for (int i = 0; i < 4; i++) {
        a_while(0.01);
        stop(kid, SIGSTOP);
        silent(kid);
        cont(kid);
        EQ(hear(), 'c');
    }
    end(kid);
}

/* What would end it waits, too. */
static void ended(void) {
    pid_t kid = child(talks);
    stop(kid, SIGSTOP);
    EQ(kill(kid, SIGTERM), 0);
    silent(kid);
    EQ(kill(kid, SIGCONT), 0);
    EQ(t_wait(kid), SIGTERM);
    close(to[1]);
    close(from[0]);
}

int main(int argc, char **argv) {
    t_init(argc, argv);
    t_handle(SIGCHLD, on_child, SA_RESTART);
    while (t_more()) {
        talker(talks);
        talker(talk_together);
        talker(nap_together);
        talker(naps);
        reader();
        handler();
        ended();
    }
    CHECK(told_stops <= stops);
    t_ok(__FILE__);
}
