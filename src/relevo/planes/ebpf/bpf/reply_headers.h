/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the headers of a reply that the load balancer generates, in place of those of the received packet. */
#pragma once
#include "checksum.h"
#include "packet.h"

INLINE void swap_macs(struct ethhdr *e)
{
	__u8 mac[6];

	__builtin_memcpy(mac, e->h_dest, 6);
	__builtin_memcpy(e->h_dest, e->h_source, 6);
	__builtin_memcpy(e->h_source, mac, 6);
}

#define REPLY_TTL 64

/* Overwrites the IP header with one from `from` to `to`. */
INLINE int write_ip(frame_t *frame, const struct packet *p, const struct address *from, const struct address *to, __u8 protocol,
		    __u16 payload)
{
	struct ethhdr *ethernet = frame_begin(frame);

	if (p->family == 4) {
		struct iphdr *ip = (void *)(ethernet + 1);
		__u64 sum;

		if ((void *)(ip + 1) > frame_end(frame))
			return 0;
		*(__u16 *)ip = be16(0x4500);
		ip->tot_len = be16(sizeof(*ip) + payload);
		ip->id = 0;
		ip->frag_off = be16(0x4000);
		ip->ttl = REPLY_TTL;
		ip->protocol = protocol;
		ip->saddr = get_v4(from);
		ip->daddr = get_v4(to);
		sum = *(__u16 *)ip + ip->tot_len + ip->frag_off + *(__u16 *)&ip->ttl + (__u64)ip->saddr + ip->daddr;
		ip->check = (__sum16)~fold_16(sum);
	} else {
		struct ipv6hdr *ip = (void *)(ethernet + 1);

		if ((void *)(ip + 1) > frame_end(frame))
			return 0;
		*(__u32 *)ip = be32(0x60000000);
		ip->payload_len = be16(payload);
		ip->nexthdr = protocol;
		ip->hop_limit = REPLY_TTL;
		put_v6(&ip->saddr, from);
		put_v6(&ip->daddr, to);
	}
	swap_macs(ethernet);
	return 1;
}

INLINE __u16 ip_header(const struct packet *p)
{
	return p->family == 4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
}

INLINE __u64 sum_words(const __u16 *words, int count)
{
	__u64 sum = 0;
	int i;

#pragma unroll
	for (i = 0; i < count; i++)
		sum += words[i];
	return sum;
}
