/* SPDX-License-Identifier: Apache-2.0 */
/* A library that sends the clients' segments through a packet socket. They are valid for conntrack. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "segment.h"

#define BATCH 64
#define PAUSE_US 200
#define MAX_ATTEMPTS 25000 /* some seconds */
#define PORTS 50000 /* per client address and virtual port */

struct run {            /* the same segment on consecutive connections */
	__u32 next, end;
	__u32 offset;   /* from the first sequence number; the servers echo, so it is the same in both directions */
	__u32 network;  /* the first client address */
	__u32 clients, vip, flags, group;
};

struct frame {
	__u16 alignment;
	struct ethhdr ethernet;
	struct segment segment;
	__u8 payload[PAYLOAD];
};

static void fill(struct segment *s, const struct run *run, __u32 number)
{
	__u32 port = number / run->clients;

	*s = (struct segment){.ip = {.version = 4, .ihl = 5, .ttl = 64, .protocol = IPPROTO_TCP}, .header_length = 5 << 4};
	s->ip.tot_len = htons(sizeof(*s) + (run->flags & PSH ? PAYLOAD : 0));
	s->ip.saddr = htonl(run->network + number % run->clients);
	s->ip.daddr = htonl(run->vip);
	s->source = htons(1024 + port % PORTS);
	s->destination = htons(80 + port / PORTS % 2);
	s->sequence = htonl((number << OFFSET_BITS) + run->offset);
	s->acknowledged = run->flags & ACK ? s->sequence : 0;
	s->flags = run->flags;
	s->window = htons(0xff00 | run->group);
	set_checksums(s);
}

/* Returns 0, or an error number. It waits while the receive queue is full, so the rate adapts to the node. */
int send_run(int sock, const struct ethhdr *ethernet, struct run *run)
{
	struct mmsghdr messages[BATCH];
	struct frame frames[BATCH] = {};
	struct iovec parts[BATCH];
	int count, attempts = 0;

	while (run->next < run->end) {
		for (count = 0; count < BATCH && run->next + count < run->end; count++) {
			struct frame *f = &frames[count];

			f->ethernet = *ethernet;
			fill(&f->segment, run, run->next + count);
			parts[count] = (struct iovec){&f->ethernet, ETH_HLEN + ntohs(f->segment.ip.tot_len)};
			messages[count].msg_hdr = (struct msghdr){.msg_iov = &parts[count], .msg_iovlen = 1};
		}
		count = sendmmsg(sock, messages, count, 0);
		if (count > 0) {
			run->next += count;
			attempts = 0;
		} else if (errno == ENOBUFS && ++attempts < MAX_ATTEMPTS) {
			usleep(PAUSE_US); /* ksoftirqd may have to drain the queue, and a real-time thread does not yield to it */
		} else {
			return errno;
		}
	}
	return 0;
}
