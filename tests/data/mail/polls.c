/* A mailbox under poll, select and epoll, with a pipe beside it. */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/wait.h>
#include <unistd.h>

#include "mosix.h"

#define CHECK(what) ((what) ? (void)0 : fail(__LINE__, #what))

static void fail(int line, const char *what)
{
	printf("line %d: not %s (%s)\n", line, what, strerror(errno));
	exit(1);
}

static int ready(int epoll, int timeout)
{
	struct epoll_event event = {};
	int count = epoll_wait(epoll, &event, 1, timeout);
	return count == 1 ? event.data.fd : count ? -1 : 0;
}

int main(void)
{
	int mine = open("/proc/mosix/mybox", O_CREAT, 0), owner = getpid(), other[2], epoll = epoll_create1(0), edges = epoll_create1(0);
	char name[64], text[9];
	sprintf(name, "/proc/mosix/mbox/0.0.0.0/%d", owner);
	int them = open(name, 1);
	CHECK(mine > 0 && them > 0 && pipe(other) == 0);
	struct epoll_event event = {EPOLLIN, {.fd = mine}}, edge = {EPOLLIN | EPOLLET, {.fd = mine}}, pipes = {EPOLLIN, {.fd = other[0]}};
	CHECK(epoll_ctl(epoll, EPOLL_CTL_ADD, mine, &event) == 0 && epoll_ctl(epoll, EPOLL_CTL_ADD, other[0], &pipes) == 0);
	CHECK(epoll_ctl(edges, EPOLL_CTL_ADD, mine, &edge) == 0);
	struct pollfd both[2] = {{mine, POLLIN}, {them, POLLOUT}};
	CHECK(poll(both, 1, 0) == 0 && poll(both, 2, -1) == 1 && both[1].revents == POLLOUT && ready(epoll, 10) == 0);
	for (int round = 0; round < 20; round++) {
		if (!fork()) {
			usleep(round % 4 * 10000);
			_exit(write(them, "x", 1) != 1);
		}
		fd_set set;
		FD_ZERO(&set);
		FD_SET(mine, &set);
		switch (round % 4) {
		case 0:
			CHECK(poll(both, 1, -1) == 1 && both[0].revents == POLLIN);
			break;
		case 1:
			CHECK(select(mine + 1, &set, 0, 0, 0) == 1 && FD_ISSET(mine, &set));
			break;
		case 2:
			CHECK(ready(epoll, -1) == mine && ready(epoll, -1) == mine);
			break;
		default:
			CHECK(ready(edges, -1) == mine);
		}
		CHECK(read(mine, text, 9) == 1 && poll(both, 1, 0) == 0);
		while (ready(edges, 0))
			;
		CHECK(write(other[1], "p", 1) == 1 && ready(epoll, -1) == other[0] && read(other[0], text, 9) == 1);
		int status;
		CHECK(wait(&status) > 0 && status == 0);
	}
	puts("all waits end");
	return 0;
}
