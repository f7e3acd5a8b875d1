/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The programs and the kernel's stack exchange packets through lo. The Ethernet header, which is otherwise unused on lo, carries
 * a signature and the packet's origin. A copy (netfilter_admit.h) is not addressed to lo, so the stack drops it before filtering
 * or routing. A program can therefore safely pass a copy on to another daemon's program.
 */
#pragma once
#include "packet.h"

#define SIGNATURE 0x766c6572 /* "relv": the end of a source MAC that only the programs write */
#define LOCAL_MAC 0x02       /* first byte of a locally administered MAC address */
#define PACKET_HOST 0
#define PACKET_OTHERHOST 3

/* Writes the signature and the origin into the Ethernet header of a frame that will arrive on lo. */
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

/* The origin of a frame on lo. The copy of a first packet is still addressed to its original interface. */
INLINE enum origin origin_on_lo(frame_t *frame)
{
	__u16 *words = frame_begin(frame);

	if ((void *)words + sizeof(struct ethhdr) <= frame_end(frame) && (words[4] | (__u32)words[5] << 16) == SIGNATURE &&
	    words[0] == (frame->pkt_type ? LOCAL_MAC : 0))
		return words[3] >> 8;
	return frame->pkt_type ? PENDING_COPY : LOCAL_PROCESS;
}

/*
 * Sends a rewritten packet through the kernel's stack. It arrives on lo, and is routed, filtered, encrypted and accounted like a
 * local packet. For this, lo must accept any source address (loopback_sysctls.py).
 */
INLINE int send_through_stack(frame_t *frame)
{
	return sign(frame, FINISHED) ? bpf_redirect(LOOPBACK, BPF_F_INGRESS) : TC_ACT_SHOT;
}
