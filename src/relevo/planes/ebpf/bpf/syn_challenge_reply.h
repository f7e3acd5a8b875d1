/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The question by which a stranger proves its address. At XDP it is the answer to a SYN before the kernel allocates anything; TC has
 * those that XDP does not see.
 */
#pragma once
#include "reply_headers.h"
#include "syn_challenge.h"

/* A SYN-ACK that acknowledges what was not sent. Its window is that of an ordinary one: firewalls measure later segments by it. */
INLINE int write_question(struct tcphdr *tcp, const struct packet *p)
{
	struct settings *s = the_settings();
	__u32 sequence = be32(tcp->seq), number;
	__u16 *words = (void *)tcp;

	if (!s)
		return 0;
	number = number_for(s, p, sequence);
	if (number - sequence - 1 < p->length) /* once in 2^32: the client would take it for a right one */
		return 0;
	tcp->source = p->destination_port;
	tcp->dest = p->source_port;
	words[6] = be16(5 << 12 | TCP_SYN | TCP_ACK);
	words[7] = 0xffff;
	tcp->urg_ptr = 0;
	tcp->seq = be32(~number);
	tcp->ack_seq = be32(number);
	return 1;
}

#ifdef RELEVO_XDP

#define LEAST_FRAME 60 /* of Ethernet: the card may not fill up what XDP sends */

/* Turns a stranger's SYN into a question, and sends it back. Returns the program's return value. */
NOINLINE int ask(frame_t *frame, const struct packet *p)
{
	__u32 header = ip_header(p), length = ETHERNET + header + sizeof(struct tcphdr), present = frame_length(frame) + ETHERNET;
	struct tcphdr *tcp;

	if (p->l4 != ETHERNET + header) /* as at TC: with options, the TCP header has no fixed place */
		return XDP_DROP;
	if (length < LEAST_FRAME)
		length = LEAST_FRAME;
	if (present > length && bpf_xdp_adjust_tail(frame, (int)length - (int)present))
		return XDP_DROP;
	if (!write_ip(frame, p, &p->destination, &p->source, IPPROTO_TCP, sizeof(*tcp)))
		return XDP_DROP;
	tcp = frame_begin(frame) + ETHERNET + (p->family == 4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr));
	if ((void *)(tcp + 1) > frame_end(frame) || !write_question(tcp, p))
		return XDP_DROP;
	tcp->check = 0;
	tcp->check = (__sum16)~fold_16(sum_pseudo(&p->source, &p->destination, IPPROTO_TCP, sizeof(*tcp)) + sum_words((void *)tcp, 10));
	return XDP_TX;
}

#endif
