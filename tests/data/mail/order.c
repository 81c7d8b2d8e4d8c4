/* Senders that are forked send numbered messages of all lengths; none is lost, doubled, reordered or changed. Arguments: senders, messages of each;
   and perhaps a file, until which is there they send more. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "mosix.h"

struct head {
	int sender, number, length, is_last;
};

static char text[300000], *until;

static int length(int sender, int number)
{
	int random = (number % 1000 * 7919 + sender * 104729) % 1000;
	return sizeof(struct head) + (random < 980 ? random : random < 999 ? random * 60 : 250000);
}

static void fail(const char *what, int a, int b)
{
	printf("%s: %d, %d: %s\n", what, a, b, strerror(errno));
	exit(1);
}

static void send_all(int owner, int sender, int count)
{
	char name[64];
	sprintf(name, "/proc/mosix/mbox/0.0.0.0/%d", owner);
	int them = open(name, sender % 2 ? 1 : 1 | O_CLOEXEC);
	if (them < 0)
		fail("open", sender, them);
	for (int number = 0, is_last = 0; !is_last; number++) {
		is_last = (number + 1) % count == 0 && (!until || !access(until, F_OK));
		struct head head = {sender, number, length(sender, number), is_last};
		memset(text, 'a' + number % 26, head.length);
		memcpy(text, &head, sizeof head);
		int sent = write(them, text, head.length);
		if (sent != head.length)
			fail("write", number, sent);
	}
	exit(0);
}

int main(int argc, char **argv)
{
	int senders = atoi(argv[1]), count = atoi(argv[2]), next[256] = {0};
	int mine = open("/proc/mosix/mybox", O_CREAT, 0), owner = getpid();
	until = argv[3];
	if (mine < 0)
		fail("mybox", mine, 0);
	for (int sender = 0; sender < senders; sender++)
		if (!fork())
			send_all(owner, sender, count);
	for (int left = senders; left > 0;) {
		int got = read(mine, text, sizeof text);
		struct head head;
		memcpy(&head, text, sizeof head);
		if (got < (int)sizeof head || got != head.length)
			fail("length", got, head.length);
		if (head.number != next[head.sender]++)
			fail("order", head.sender, head.number);
		left -= head.is_last;
		if (got != length(head.sender, head.number))
			fail("text", got, head.number);
		for (int at = sizeof head; at < got; at++)
			if (text[at] != 'a' + head.number % 26)
				fail("text", at, text[at]);
	}
	if (read(mine, text, -1) != -1 || errno != EAGAIN)
		fail("more than was sent", 0, 0);
	int status;
	while (wait(&status) > 0)
		if (status)
			fail("status", status, 0);
	puts("all have come");
	return 0;
}
