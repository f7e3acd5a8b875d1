/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The shield: a client whom nobody knows proves that it has the address that it sends from, before it costs an entry or reaches a
 * server. Its SYN is answered with a SYN-ACK that acknowledges a number which it never sent. Only whoever has sent the SYN sees that
 * number, and a TCP stack sends it back in a reset (RFC 9293 §3.10.7.3). The address is then known for a while, and the client's next
 * SYN passes. Nothing is stored before the reset, and no sequence number is translated after it.
 */
#pragma once
#include "access.h"
#include "route.h"
#include "service.h"

#define PROOF_LIFE 600   /* seconds for which an address is known */
#define SHIELD_HOLD 60   /* seconds for which a shield stays up after the last second above its rate */
#define COOKIE_LIFE 8    /* seconds: a number is taken in the period in which it was sent, and in the next one */
#define GUESSES 10000    /* wrong resets a second and CPU from which on strangers get two questions */

INLINE struct guard *guard_at(__u32 service)
{
	return bpf_map_lookup_elem(&guards, &service);
}

/* What counts as one client: an IPv4 address, or the 64 bits of an IPv6 address that are its network's. */
INLINE void describe_client(const struct packet *p, struct address *client)
{
	*client = p->source;
	if (p->family == 6)
		client->half[1] = 0;
}

/* The number that proves, in one period of time, that the packet's sender has its address and port. */
GLOBAL __u32 cookie_of(__u32 period)
{
	struct shield_keys *keys = the_shield_keys();
	struct packet *p = the_packet();
	struct sip sip;

	if (!keys || !p)
		return 0;
	sip_begin(&sip, keys->key[0], keys->key[1]);
	sip_word(&sip, p->source.half[0]);
	sip_word(&sip, p->source.half[1]);
	sip_word(&sip, p->destination.half[0]);
	sip_word(&sip, p->destination.half[1]);
	return (__u32)sip_end(&sip, (__u64)period << 32 | (__u32)p->source_port << 16 | p->destination_port);
}

INLINE __u32 period_of(const struct settings *s, const struct packet *p)
{
	return p->now / (COOKIE_LIFE * s->hz);
}

/* Resets with a wrong number that this CPU has seen in the present second, and one more if `wrong`. */
INLINE __u32 guesses(const struct settings *s, const struct packet *p, int wrong)
{
	__u32 key = 0;
	__u64 *value = bpf_map_lookup_elem(&guessed, &key);

	if (!value)
		return 0;
	if (p->now - (__u32)(*value >> 32) >= s->hz)
		*value = (__u64)p->now << 32;
	*value += wrong;
	return (__u32)*value;
}

/*
 * The number that the answer to a SYN acknowledges. Firewalls between here and the client let an answer pass that acknowledges at most
 * 66 000 bytes less than was sent, and drop others. So the number is the last one up to the client's own whose lower 16 bits are the
 * cookie's. Who guesses finds one in 32 768 of these; so while somebody does, a second question has the cookie's other 16 bits.
 */
INLINE __u32 number_for(const struct settings *s, const struct packet *p, __u32 sequence)
{
	__u32 cookie = cookie_of(period_of(s, p));

	if (unlikely(p->standing == HALF_PROVEN))
		cookie >>= 16;
	return sequence - ((sequence - cookie) & 0xffff);
}

/* Whether the packet's sender has proven its address lately. The packet gets its standing. */
GLOBAL int is_known(void)
{
	struct packet *p = the_packet();
	struct address client;
	struct proof *proof;

	if (!p)
		return 0;
	describe_client(p, &client);
	proof = bpf_map_lookup_elem(&proofs, &client);
	p->standing = proof && !past(proof->expires, p->now) ? proof->standing : STRANGER;
	return p->standing == PROVEN;
}

#ifndef RELEVO_XDP

/* The standing that a reset gives its sender: STRANGER unless it has a number that the sender was sent. */
GLOBAL int accept_proof(__u32 number)
{
	struct settings *s = the_settings();
	struct packet *p = the_packet();
	__u32 present, former, known, second;
	struct address client;
	struct proof proof;

	if (!s || !p)
		return STRANGER;
	known = is_known();
	present = cookie_of(period_of(s, p));
	former = cookie_of(period_of(s, p) - 1);
	number &= 0xffff;
	second = p->standing != STRANGER && (number == present >> 16 || number == former >> 16);
	describe_client(p, &client);
	if (!second && number != (present & 0xffff) && number != (former & 0xffff)) {
		guesses(s, p, 1);
		if (p->standing == HALF_PROVEN) /* both in a row: else who guesses would try all numbers twice, not all pairs */
			bpf_map_delete_elem(&proofs, &client);
		return STRANGER;
	}
	proof.standing = known || second || guesses(s, p, 0) < GUESSES ? PROVEN : HALF_PROVEN;
	proof.expires = p->now + PROOF_LIFE * s->hz;
	bpf_map_update_elem(&proofs, &client, &proof, BPF_ANY);
	return proof.standing;
}

#endif

/*
 * A card takes the tag of a VLAN off before XDP sees the frame, and a question from there would go back without it. So XDP asks only
 * where TC has just asked: on this interface, for this virtual address, and of the same neighbour, whose MAC is `sender`. TC has frames
 * of a VLAN on the VLAN's interface. The note is an entry of `neighbours` with a multicast address, which no client or server has.
 */
INLINE struct neighbour *note_of(const struct packet *p, __u64 sender, __u32 interface, struct address *way)
{
	way->half[0] = sender << 16 | 0xff;
	way->half[1] = interface;
	return neighbour_of(p, &p->destination, way);
}

INLINE __u64 sender_of(frame_t *frame)
{
	__u16 *words = frame_begin(frame);

	return (void *)words + ETHERNET > frame_end(frame) ? 0 : words[3] | (__u64)words[4] << 16 | (__u64)words[5] << 32;
}

#ifndef RELEVO_XDP

GLOBAL int note_question(__u64 sender, __u32 interface)
{
	struct settings *s = the_settings();
	struct packet *p = the_packet();
	struct neighbour *note;
	struct address way;

	if (!s || !p)
		return 0;
	note = note_of(p, sender, interface, &way);
	if (note)
		renew(note, s, p, &p->destination, &way);
	return 0;
}

#else

INLINE int was_asked(const struct packet *p, __u64 sender, __u32 interface)
{
	struct address way;
	struct neighbour *note = note_of(p, sender, interface, &way);

	return note && is_current(note, p, &p->destination, &way);
}

#endif

/* Counts a stranger's SYN to a service. Returns whether its shield is up. CPUs that count at once may lose a few. */
INLINE int is_up(const struct settings *s, const struct packet *p, struct guard *g)
{
	__u32 passed = p->now - g->began;

	if (p->origin == COPY) /* the packet was counted before the host's filters saw it */
		return !g->above || (g->up && !past(g->until, p->now));
	if (passed >= s->hz) {
		g->rate = (g->strangers - g->before) * s->hz / passed;
		g->before = g->strangers;
		g->began = p->now;
	}
	ADD(g->strangers, 1);
	if (!g->above)
		return 1;
	if (g->strangers - g->before > g->above) {
		if (!g->up)
			g->since = p->now;
		g->up = 1;
		g->until = p->now + SHIELD_HOLD * s->hz;
	} else if (g->up && past(g->until, p->now)) {
		g->up = 0;
	}
	return g->up;
}

#ifdef RELEVO_XDP

/*
 * GO_ON for a packet that may open its connection here, DROP_DENIED, or REFUSED_STRANGER for a SYN to a service whose shield is up.
 * PASS_SLOW for what is TC's: it counts the SYNs that put a shield up, takes proofs, and schedules single packets, since one that cannot
 * be sent from here would be scheduled again.
 */
GLOBAL int meet_early(__u32 service_number, __u64 sender, __u32 interface)
{
	struct service *service = service_at(service_number);
	struct guard *g = guard_at(service_number);
	struct settings *s = the_settings();
	struct packet *p = the_packet();

	if (!service || !g || !s || !p)
		return PASS_SLOW;
	if (p->flags & SETTING_LISTINGS) {
		int access = access_of_source(0);

		if (access != ACCESS_UNLISTED)
			return access == ACCESS_DENIED ? DROP_DENIED : PASS_SLOW;
	}
	if (p->flags & (SETTING_MARKS | SETTING_LATE_MARKS)) /* a mark may give the packet another service */
		return PASS_SLOW;
	if (service->flags & SERVICE_SYN_PROOF && p->protocol == IPPROTO_TCP && !(service->flags & SERVICE_CLOSED)) {
		if ((p->tcp_flags & (TCP_SYN | TCP_ACK | TCP_RST)) != TCP_SYN)
			return PASS_SLOW;
		if (!is_known()) {
			if (!g->up || !was_asked(p, sender, interface) || !is_up(s, p, g))
				return PASS_SLOW;
			ADD(g->asked, 1);
			return REFUSED_STRANGER;
		}
	}
	return p->flags & SETTING_FILTERS || service->flags & SERVICE_ONE_PACKET ? PASS_SLOW : GO_ON;
}

#else

/*
 * GO_ON for a segment without connection that may go on to the service, REFUSED_STRANGER for a SYN whose sender shall prove itself, or
 * DROP_PROOF for the reset by which one did. `sequence` is the segment's.
 */
GLOBAL int shield(__u32 service_number, __u32 sequence)
{
	struct service *service = service_at(service_number);
	struct guard *g = guard_at(service_number);
	struct settings *s = the_settings();
	struct packet *p = the_packet();

	if (!service || !g || !s || !p || !(service->flags & SERVICE_SYN_PROOF) || service->flags & SERVICE_CLOSED)
		return GO_ON;
	if (p->tcp_flags & TCP_RST) {
		int standing = p->tcp_flags & TCP_ACK ? STRANGER : accept_proof(sequence);

		if (standing == PROVEN)
			ADD(g->proven, 1);
		return standing == STRANGER ? GO_ON : DROP_PROOF;
	}
	if (!(p->tcp_flags & TCP_SYN) || is_known() || !is_up(s, p, g))
		return GO_ON;
	if (p->tcp_flags & TCP_ACK) /* no client's: it may be the answer of another shield, and must not get one */
		return PASS_NO_CONNECTION;
	ADD(g->asked, 1);
	return REFUSED_STRANGER;
}

#endif
