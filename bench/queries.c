/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Sends UDP queries at a constant rate, each on a new flow, like resolvers that query a name server.
 *
 *     queries serve PORT                            echoes every datagram
 *     queries ask ADDRESS PORT SOURCE RATE SECONDS  prints the queries sent, the replies received, and the seconds of sending
 *
 * SOURCE is the first of SOURCES local addresses. Each query contains its source address. A reply is counted only if it comes
 * from the service and arrives at that address.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define SOURCES (1 << 22)
#define BATCH 64
#define PAUSE_US 1000
#define REPLY_TIMEOUT_S 1.0 /* time to wait for the last replies */

static struct datagram {
	struct sockaddr_in peer;
	struct iovec vector;
	in_addr_t words[12]; /* the size of a typical DNS query */
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(struct in_pktinfo))];
} datagrams[BATCH];
static struct mmsghdr messages[BATCH];

static double now(void)
{
	struct timespec at;

	clock_gettime(CLOCK_MONOTONIC, &at);
	return at.tv_sec + at.tv_nsec / 1e9;
}

static struct in_pktinfo *own_address(struct datagram *d)
{
	return (struct in_pktinfo *)CMSG_DATA((struct cmsghdr *)d->control);
}

static int receive(int sock, int flags)
{
	for (int i = 0; i < BATCH; i++) {
		struct datagram *d = &datagrams[i];

		d->vector = (struct iovec){d->words, sizeof d->words};
		messages[i].msg_hdr = (struct msghdr){&d->peer, sizeof d->peer, &d->vector, 1, d->control, sizeof d->control};
	}
	return recvmmsg(sock, messages, BATCH, flags, NULL);
}

static long count_replies(int sock, const struct sockaddr_in *service)
{
	long valid = 0;

	for (int count; (count = receive(sock, MSG_DONTWAIT)) > 0;)
		for (struct datagram *d = datagrams; d < datagrams + count; d++)
			valid += d->words[0] == own_address(d)->ipi_addr.s_addr && !memcmp(&d->peer, service, sizeof *service);
	return valid;
}

/* Sends a query from `source`, using the buffers that `receive` has set up. */
static void send_query(int sock, const struct sockaddr_in *service, in_addr_t source)
{
	struct datagram *d = datagrams;

	*(struct cmsghdr *)d->control = (struct cmsghdr){CMSG_LEN(sizeof(struct in_pktinfo)), IPPROTO_IP, IP_PKTINFO};
	*own_address(d) = (struct in_pktinfo){.ipi_spec_dst.s_addr = source};
	d->words[0] = source;
	d->peer = *service;
	sendmsg(sock, &messages[0].msg_hdr, 0);
}

int main(int count, char **argv)
{
	struct sockaddr_in service = {.sin_family = AF_INET};
	int sock = socket(AF_INET, SOCK_DGRAM, 0);
	long sent = 0, answered = 0, rate, total;
	double started = now(), elapsed = 0;

	setsockopt(sock, SOL_SOCKET, SO_RCVBUFFORCE, &(int){1 << 25}, sizeof(int)); /* avoids drops while the process waits for a CPU */
	if (count == 3) {
		service.sin_port = htons(atoi(argv[2]));
		if (bind(sock, (struct sockaddr *)&service, sizeof service))
			return perror("bind"), 1;
		while ((count = receive(sock, MSG_WAITFORONE)) > 0)
			sendmmsg(sock, messages, count, 0);
	}
	if (count != 7)
		return 2;
	service.sin_addr.s_addr = inet_addr(argv[2]);
	service.sin_port = htons(atoi(argv[3]));
	rate = atol(argv[5]);
	total = rate * atol(argv[6]);
	setsockopt(sock, IPPROTO_IP, IP_PKTINFO, &(int){1}, sizeof(int));
	while (sent < total || now() - started < elapsed + REPLY_TIMEOUT_S) {
		long due = (now() - started) * rate;

		answered += count_replies(sock, &service);
		if (sent >= due || sent == total)
			usleep(PAUSE_US);
		for (int i = 0; i < BATCH && sent < due && sent < total; i++, elapsed = now() - started)
			send_query(sock, &service, htonl(ntohl(inet_addr(argv[4])) + sent++ % SOURCES));
	}
	printf("%ld %ld %.1f\n", sent, answered, elapsed);
	return 0;
}
