/* SPDX-License-Identifier: Apache-2.0 */
/* The generated TCP segments. A connection is a number, from which its address, ports and sequence numbers follow. */
#pragma once
#include <linux/if_ether.h>
#include <linux/ip.h>

#define OFFSET_BITS 7 /* of a sequence number; the other bits are the connection's number */
#define GROUPS 8      /* a segment carries its group of counters in the low bits of its window */
#define PAYLOAD 10    /* zero bytes, in a segment with PSH */

enum { SYN = 0x02, RST = 0x04, PSH = 0x08, ACK = 0x10 };

struct segment {
	struct iphdr ip;
	__be16 source, destination;
	__be32 sequence, acknowledged;
	__u8 header_length, flags;
	__be16 window, check, urgent;
};

static inline __u16 checksum(__u32 sum, const void *data, int words)
{
	const __u16 __attribute__((may_alias)) *word = data;

	while (words--)
		sum += *word++;
	sum = (sum & 0xffff) + (sum >> 16);
	return ~(sum + (sum >> 16));
}

static inline void set_checksums(struct segment *s)
{
	__u16 pseudo_header = s->ip.protocol + __builtin_bswap16(s->ip.tot_len) - sizeof(s->ip);

	s->ip.check = s->check = 0;
	s->ip.check = checksum(0, s, 10);
	s->check = checksum(__builtin_bswap16(pseudo_header), &s->ip.saddr, 14); /* the addresses and the TCP header are adjacent */
}
