/* Every flag, condition, request, error and name of direct_communication(7). What is wrong is printed; otherwise one line. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "mosix.h"

#define MYBOX "/proc/mosix/mybox"
#define CHECK(what) ((what) ? (void)0 : fail(__LINE__, #what))

static char text[100];
static int wrong, most = 20000;

static void fail(int line, const char *what)
{
	printf("line %d: not %s (%s)\n", line, what, strerror(errno));
	fflush(stdout);
	wrong = 1;
}

static int fails(int result, int error)
{
	return result == -1 && errno == error;
}

static int end_to(int pid)
{
	char name[64];
	sprintf(name, "/proc/mosix/mbox/0.0.0.0/%d", pid);
	return open(name, 1);
}

/* Reads a message and compares it. */
static int reads(int mine, const char *wanted)
{
	int got = read(mine, text, sizeof text);
	return got == (int)strlen(wanted) && !memcmp(text, wanted, got);
}

/* What is sent in this order before anything is looked at. */
static void send_several(int them, const char **texts)
{
	for (; *texts; texts++)
		CHECK(write(them, *texts, strlen(*texts)) == (int)strlen(*texts));
}

static volatile int signals;

static void count(int signal)
{
	signals += signal == SIGIO || signal == SIGALRM;
}

static void receiving(int mine, int them)
{
	const char *three[] = {"first", "", "third one", 0};
	struct iovec parts[2] = {{text, 2}, {text + 50, 40}};
	send_several(them, three);
	CHECK(read(mine, text, -1) == 5 && read(mine, text, -1) == 5);
	CHECK(open("/proc/self/message_length", 0) == 5);
	CHECK(readv(mine, parts, 2) == 5 && !memcmp(text, "fi", 2) && !memcmp(text + 50, "rst", 3));
	CHECK(read(mine, text, 10) == 0);
	CHECK(read(mine, text, 4) == 4 && !memcmp(text, "thir", 4));
	CHECK(open("/proc/self/message_length", 0) == 9);
	CHECK(open("/proc/self/sender_pid", 0) == getpid());
	CHECK(GET_IP("/proc/self/sender_home") != -1u && GET_IP("/proc/self/sender_location") != -1u);
	CHECK(fails(read(mine, text, -1), EAGAIN));
	CHECK(fails(read(mine, text, 0), EINVAL));
	CHECK(write(them, "x", 1) == 1 && fails(read(mine, (char *)8, 10), EFAULT) && reads(mine, "x"));
}

static void flags(int mine, int them)
{
	const char *several[] = {"much too long", "fits", "", "behind", 0};
	CHECK(open(MYBOX, O_CREAT, 8) == mine && fails(read(mine, text, 9), EAGAIN));
	send_several(them, several);
	CHECK(open(MYBOX, O_CREAT, 8 | 32 | 64) == mine);
	CHECK(read(mine, text, 4) == 4 && !memcmp(text, "fits", 4));
	CHECK(read(mine, text, 4) == 0 && read(mine, text, 90) == 0);
	CHECK(open(MYBOX, O_CREAT, 0) == mine && reads(mine, "much too long") && reads(mine, "behind"));
	CHECK(fails(open(MYBOX, O_CREAT, 128), EINVAL));
	signal(SIGIO, count);
	CHECK(open(MYBOX, O_CREAT, 16) == mine && write(them, "x", 1) == 1);
	for (int i = 0; i < 500 && !signals; i++)
		usleep(10000);
	CHECK(signals == 1 && reads(mine, "x") && open(MYBOX, O_CREAT, 0) == mine);
}

static void filters(int mine, int them)
{
	const char *several[] = {"alpha", "beta", "gamma", 0};
	struct interested one = {INTERESTED_IN_PATTERN, 3, 0, 0, 0, 0, 1, "eta"}, stored[9] = {};
	struct interests all = {9, stored};
	unsigned char bits[2] = {255, 255};
	send_several(them, several);
	CHECK(ioctl(mine, SIOCINTERESTED, &one) == 0 && reads(mine, "beta"));
	CHECK(fails(read(mine, text, -1), EAGAIN));
	one.conditions = INTERESTED_IN_MINLEN | INTERESTED_IN_MESSAGENO | INTERESTED_IN_OFFSET | PREVENT_REMOVAL;
	one.minlen = 5, one.msgno = 2, one.msgoffset = 2;
	CHECK(reads(mine, "mma") && reads(mine, "mma"));
	one.minlen = 6;
	CHECK(fails(read(mine, text, 9), ENODATA));
	one.conditions = INTERESTED_IN_MINLEN | INTERESTED_IN_MAXLEN;
	CHECK(fails(read(mine, text, 9), EINVAL));
	one.conditions = INTERESTED_IN_PID | INTERESTED_IN_HOME;
	one.pid = getpid();
	CHECK(reads(mine, "alpha"));
	CHECK((int)(long)&one == ioctl(mine, SIOCINTERESTED, 0) && reads(mine, "gamma"));
	for (int i = 0; i < 9; i++)
		stored[i].conditions = INTERESTED_IN_PATTERN, stored[i].testlen = 1, stored[i].testdata[0] = 'a' + i;
	CHECK(ioctl(mine, SIOCSTOREINTERESTS, &all) == 0 && write(them, "c", 1) == 1 && write(them, "i", 1) == 1);
	CHECK(ioctl(mine, SIOCWHICH, bits) == 9 && bits[0] == 4 && bits[1] == 1);
	all.number = 1025;
	CHECK(fails(ioctl(mine, SIOCSTOREINTERESTS, &all), EINVAL) && reads(mine, "c") && reads(mine, "i"));
}

static void sending(int mine, int them)
{
	char *large = calloc(1, (32 << 20) + 1);
	int ends[130], count, ended = fork();
	struct stat facts;
	if (!ended)
		_exit(0);
	waitpid(ended, 0, 0);
	CHECK(fails(write(them, large, (32 << 20) + 1), EINVAL) && fails(write(them, (char *)8, 10), EFAULT));
	CHECK(write(them, large, 32 << 20) == 32 << 20 && fcntl(them, F_SETFL, O_NONBLOCK) == 0);
	CHECK(fails(write(them, large, 1), ENOSPC));
	CHECK(read(mine, large, 1 << 25) == 1 << 25);
	free(large);
	for (count = 0; count < most && write(them, "x", 1) == 1; count++)
		;
	CHECK(count == most || count == 10000 && errno == ENOSPC);
	CHECK(fcntl(them, F_SETFL, 0) == 0);
	for (; count; count--)
		CHECK(reads(mine, "x"));
	CHECK(fails(open("/proc/mosix/mbox/0.0.0.0/77", 0), EINVAL) && fails(open("/proc/mosix/mbox/0.0.0.0/1", 1), ENOENT));
	CHECK(fails(open("/proc/mosix/mbox/1.2.3.4/77", 1), ENOENT));
	for (count = 0; count < 130 && (ends[count] = end_to(ended)) >= 0; count++)
		;
	CHECK(count == 127 && errno == EMFILE && fails(write(ends[0], "x", 1), ESRCH));
	while (count--)
		close(ends[count]);
	ends[0] = end_to(getppid());
	CHECK(fails(write(ends[0], "x", 1), EACCES) && close(ends[0]) == 0 && fails(write(mine, "x", 1), EBADF));
	CHECK(fails(read(them, text, 1), EBADF) && fstat(them, &facts) == 0 && S_ISFIFO(facts.st_mode));
}

/* What is interrupted by a handler fails, or is made again, as with a pipe. */
static void signalled(int mine)
{
	struct sigaction action = {.sa_handler = count};
	sigaction(SIGALRM, &action, 0);
	/* It repeats, because a migration can delay the read past the first alarm. */
	ualarm(50000, 500000);
	CHECK(fails(read(mine, text, 9), EINTR));
	ualarm(0, 0);
}

static void copies(int mine, int them)
{
	int saved = dup(0), other, status;
	CHECK(dup2(mine, 0) == 0 && close(mine) == 0 && write(them, "x", 1) == 1 && reads(0, "x"));
	CHECK(open(MYBOX, O_CREAT, 0) == 0 && dup2(0, mine) == mine);
	if (!fork()) {
		/* The end is inherited, the mailbox is not. */
		CHECK(fcntl(mine, F_GETFD) == -1 && dup2(them, 1) == 1);
		execlp("sh", "sh", "-c", "echo from a shell", (char *)0);
	}
	CHECK(reads(mine, "from a shell\n") && wait(&status) > 0 && status == 0);
	if (!fork()) {
		close(them);
		/* Closed at once: what was sent arrives. */
		other = end_to(getppid());
		CHECK(write(other, "last words", 10) == 10);
		kill(getpid(), SIGKILL);
	}
	CHECK(reads(mine, "last words") && wait(&status) > 0 && WTERMSIG(status) == SIGKILL);
	dup2(saved, 0);
	CHECK(close(mine) == 0);
	/* What crosses the end of the mailbox is lost. */
	for (int i = 0; i < 1000 && write(them, "x", 1) == 1; i++)
		usleep(10000);
	CHECK(errno == EACCES);
}

/* An argument: so many messages at a time, where that takes long. */
int main(int argc, char **argv)
{
	int mine = open(MYBOX, O_CREAT, 0), them = end_to(getpid());
	setvbuf(stdout, 0, _IOLBF, 0);
	if (argc > 1)
		most = atoi(argv[1]);
	CHECK(mine >= 0 && them >= 0);
	receiving(mine, them);
	flags(mine, them);
	filters(mine, them);
	sending(mine, them);
	signalled(mine);
	copies(mine, them);
	puts(wrong ? "not all" : "all is as the manual says");
	return wrong;
}
