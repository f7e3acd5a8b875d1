/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Opens connections from many addresses as fast as one core can, and ends each when it is there: crowd ADDRESS PORT SOURCE COUNT, where
 * SOURCE is the first of COUNT addresses of this machine. What does not answer for a while is given up. At SIGTERM it prints how many
 * it has tried, how many were served, and the seconds that it took.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define OPEN 1024      /* at the same time */
#define PATIENCE 0.2   /* seconds for an answer */

struct attempt {
	int socket;
	double begun;
};

static volatile sig_atomic_t ended;

static void end(int number)
{
	ended = 1;
}

static double now(void)
{
	struct timespec at;

	clock_gettime(CLOCK_MONOTONIC, &at);
	return at.tv_sec + at.tv_nsec / 1e9;
}

/* Begins a connection from `source`; returns its socket, or -1. */
static int begin(const struct sockaddr_in *to, in_addr_t source)
{
	struct linger reset = {1, 0};
	struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = source};
	int sock = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), one = 1;

	if (sock < 0)
		return -1;
	setsockopt(sock, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)); /* no TIME_WAIT: ports are free at once */
	setsockopt(sock, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &one, sizeof(one));
	if (bind(sock, (struct sockaddr *)&from, sizeof(from)) == 0) {
		connect(sock, (const struct sockaddr *)to, sizeof(*to));
		return sock;
	}
	close(sock);
	return -1;
}

int main(int count, char **words)
{
	struct sockaddr_in to = {.sin_family = AF_INET};
	struct epoll_event ready[OPEN], wanted = {.events = EPOLLOUT};
	static struct attempt attempts[OPEN];
	long tried = 0, served = 0;
	int queue = epoll_create1(0), i, found, sources;
	double begun = now(), present;
	in_addr_t first;

	if (count != 5)
		return 2;
	to.sin_addr.s_addr = inet_addr(words[1]);
	to.sin_port = htons(atoi(words[2]));
	first = ntohl(inet_addr(words[3]));
	sources = atoi(words[4]);
	signal(SIGTERM, end);
	for (i = 0; i < OPEN; i++)
		attempts[i].socket = -1;
	while (!ended) {
		present = now();
		for (i = 0; i < OPEN; i++) {
			struct attempt *a = &attempts[i];

			if (a->socket >= 0 && present - a->begun < PATIENCE)
				continue;
			if (a->socket >= 0)
				close(a->socket);
			a->socket = begin(&to, htonl(first + tried % sources));
			a->begun = present;
			tried++;
			wanted.data.u32 = i;
			if (a->socket >= 0)
				epoll_ctl(queue, EPOLL_CTL_ADD, a->socket, &wanted);
		}
		found = epoll_wait(queue, ready, OPEN, 1);
		for (i = 0; i < found; i++) {
			struct attempt *a = &attempts[ready[i].data.u32];

			served += !(ready[i].events & (EPOLLERR | EPOLLHUP));
			close(a->socket);
			a->socket = -1;
		}
	}
	printf("%ld %ld %.3f\n", tried, served, now() - begun);
	return 0;
}
