/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Opens and closes TCP connections from many addresses as fast as one CPU core can: connection_flood ADDRESS PORT SOURCE COUNT.
 * SOURCE is the first of COUNT local addresses. Attempts without a response time out. On SIGTERM, the program prints the number
 * of attempts, the number of established connections, and the elapsed seconds.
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

#define OPEN 1024   /* concurrent attempts */
#define TIMEOUT 0.2 /* connect timeout in seconds */

struct attempt {
	int socket;
	double started;
};

static volatile sig_atomic_t stopped;

static void stop(int number)
{
	stopped = 1;
}

static double now(void)
{
	struct timespec at;

	clock_gettime(CLOCK_MONOTONIC, &at);
	return at.tv_sec + at.tv_nsec / 1e9;
}

/* Starts a connection from `source` and returns its socket, or -1. */
static int start_connection(const struct sockaddr_in *to, in_addr_t source)
{
	struct linger reset = {1, 0};
	struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = source};
	int sock = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), one = 1;

	if (sock < 0)
		return -1;
	setsockopt(sock, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)); /* reset on close: avoids TIME_WAIT, so the port is free immediately */
	setsockopt(sock, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &one, sizeof(one));
	if (bind(sock, (struct sockaddr *)&from, sizeof(from)) == 0) {
		connect(sock, (const struct sockaddr *)to, sizeof(*to));
		return sock;
	}
	close(sock);
	return -1;
}

int main(int argc, char **argv)
{
	struct sockaddr_in to = {.sin_family = AF_INET};
	struct epoll_event ready[OPEN], wanted = {.events = EPOLLOUT};
	static struct attempt attempts[OPEN];
	long tried = 0, served = 0;
	int queue = epoll_create1(0), i, found, sources;
	double started = now(), present;
	in_addr_t first;

	if (argc != 5)
		return 2;
	to.sin_addr.s_addr = inet_addr(argv[1]);
	to.sin_port = htons(atoi(argv[2]));
	first = ntohl(inet_addr(argv[3]));
	sources = atoi(argv[4]);
	signal(SIGTERM, stop);
	for (i = 0; i < OPEN; i++)
		attempts[i].socket = -1;
	while (!stopped) {
		present = now();
		for (i = 0; i < OPEN; i++) {
			struct attempt *a = &attempts[i];

			if (a->socket >= 0 && present - a->started < TIMEOUT)
				continue;
			if (a->socket >= 0)
				close(a->socket);
			a->socket = start_connection(&to, htonl(first + tried % sources));
			a->started = present;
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
	printf("%ld %ld %.3f\n", tried, served, now() - started);
	return 0;
}
