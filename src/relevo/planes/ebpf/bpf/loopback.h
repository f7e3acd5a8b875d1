/* SPDX-License-Identifier: Apache-2.0 */
/*
 * lo is where the programs and the kernel's stack hand packets to each other. What comes in there is told apart by its Ethernet header,
 * which nothing else uses on lo. A copy (netfilter_admit.h) is not addressed to lo: the stack drops it before any filter or route sees it, so
 * that a program can leave it to that of another daemon.
 */
#pragma once
#include "packet.h"

#define SIGNATURE 0x766c6572 /* "relv": the end of a source MAC that only the programs write */
#define LOCAL_MAC 0x02       /* the first byte of an address that no card has from its maker */
#define PACKET_HOST 0
#define PACKET_OTHERHOST 3

/* Writes into the frame's header what it is when it comes in by lo. */
INLINE int sign(frame_t *frame, enum origin origin)
{
	__u16 *words = frame_begin(frame);

	if ((void *)words + sizeof(struct ethhdr) > frame_end(frame))
		return 0;
	words[0] = origin >= COPY ? LOCAL_MAC : 0;
	words[1] = words[2] = 0;
	words[3] = origin << 8 | LOCAL_MAC;
	words[4] = (__u16)SIGNATURE;
	words[5] = SIGNATURE >> 16;
	return 1;
}

/* Where a frame on lo comes from. The copy of a first packet is still addressed to the interface that it came in by. */
INLINE enum origin origin_on_lo(frame_t *frame)
{
	__u16 *words = frame_begin(frame);

	if ((void *)words + sizeof(struct ethhdr) <= frame_end(frame) && (words[4] | (__u32)words[5] << 16) == SIGNATURE &&
	    words[0] == (frame->pkt_type ? LOCAL_MAC : 0))
		return words[3] >> 8;
	return frame->pkt_type ? UNDECIDED : HERE;
}

/*
 * Has the kernel send a rewritten packet: it comes in by lo, and is routed, filtered, encrypted and accounted like one of this node. lo
 * accepts any source for that (forwarding.py).
 */
INLINE int hand_over(frame_t *frame)
{
	return sign(frame, FINISHED) ? bpf_redirect(LOOPBACK, BPF_F_INGRESS) : TC_ACT_SHOT;
}
