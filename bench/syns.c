/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Sends SYNs from random addresses in 11.0.0.0/8: syns INTERFACE FROM_MAC TO_MAC ADDRESS PORT RATE. RATE is in packets per second,
 * and 0 means as fast as one CPU core can. On SIGTERM, the program prints the number of packets sent and the elapsed seconds.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <linux/if_packet.h>
#include <net/ethernet.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define BATCH 64

struct frame {
	uint8_t to[6], from[6];
	uint16_t kind;
	struct iphdr ip;
	struct tcphdr tcp;
} __attribute__((packed));

static volatile sig_atomic_t stopped;

static void stop(int number)
{
	stopped = 1;
}

/* Adds the 16-bit words of `data`, read in network byte order, to `sum`. */
static uint32_t sum(uint32_t sum, const void *data, int words)
{
	const uint8_t *bytes = data;
	int i;

	for (i = 0; i < words; i++)
		sum += bytes[2 * i] << 8 | bytes[2 * i + 1];
	return sum;
}

static uint16_t checksum(uint32_t initial, const void *data, int words)
{
	uint32_t all = sum(initial, data, words);

	while (all >> 16)
		all = (all & 0xffff) + (all >> 16);
	return htons(~all);
}

static void read_mac(uint8_t *mac, const char *text)
{
	int i;

	for (i = 0; i < 6; i++)
		mac[i] = strtol(text + 3 * i, 0, 16);
}

static uint64_t next(void)
{
	static uint64_t state = 88172645463325252ULL; /* xorshift */

	state ^= state << 13;
	state ^= state >> 7;
	return state ^= state << 17;
}

static void forge(struct frame *f)
{
	uint64_t number = next();

	f->ip.saddr = htonl(11 << 24 | (number & 0xffffff));
	f->ip.check = 0;
	f->ip.check = checksum(0, &f->ip, sizeof(f->ip) / 2);
	f->tcp.source = htons(1024 + (number >> 24 & 0x7fff));
	f->tcp.seq = number >> 32;
	f->tcp.check = 0;
	f->tcp.check = checksum(sum(IPPROTO_TCP + sizeof(f->tcp), &f->ip.saddr, 4), &f->tcp, sizeof(f->tcp) / 2);
}

static double now(void)
{
	struct timespec at;

	clock_gettime(CLOCK_MONOTONIC, &at);
	return at.tv_sec + at.tv_nsec / 1e9;
}

int main(int count, char **argv)
{
	struct sockaddr_ll at = {.sll_family = AF_PACKET, .sll_halen = 6};
	int sock = socket(AF_PACKET, SOCK_RAW, 0), one = 1, i, done, rate;
	struct frame frames[BATCH] = {};
	struct mmsghdr messages[BATCH] = {};
	struct iovec parts[BATCH];
	double started, ahead;
	uint64_t sent = 0;

	if (count != 7 || sock < 0)
		return 2;
	rate = atoi(argv[6]);
	at.sll_ifindex = if_nametoindex(argv[1]);
	setsockopt(sock, SOL_PACKET, PACKET_QDISC_BYPASS, &one, sizeof(one));
	signal(SIGTERM, stop);
	for (i = 0; i < BATCH; i++) {
		struct frame *f = &frames[i];

		read_mac(f->from, argv[2]);
		read_mac(f->to, argv[3]);
		f->kind = htons(ETHERTYPE_IP);
		f->ip = (struct iphdr){.version = 4, .ihl = 5, .tot_len = htons(sizeof(f->ip) + sizeof(f->tcp)), .ttl = 64,
				       .protocol = IPPROTO_TCP, .daddr = inet_addr(argv[4])};
		f->tcp.dest = htons(atoi(argv[5]));
		f->tcp.doff = 5;
		f->tcp.syn = 1;
		f->tcp.window = htons(64240);
		parts[i] = (struct iovec){f, sizeof(*f)};
		messages[i].msg_hdr = (struct msghdr){.msg_name = &at, .msg_namelen = sizeof(at), .msg_iov = &parts[i], .msg_iovlen = 1};
	}
	started = now();
	while (!stopped) {
		for (i = 0; i < BATCH; i++)
			forge(&frames[i]);
		done = sendmmsg(sock, messages, BATCH, 0);
		if (done > 0)
			sent += done;
		if (rate && (ahead = started + (double)sent / rate - now()) > 0)
			usleep(ahead * 1e6);
	}
	printf("%llu %.3f\n", (unsigned long long)sent, now() - started);
	return 0;
}
