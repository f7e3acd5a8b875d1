/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The host's filters (nftables, iptables) have their say about every new connection, and about a UDP flow once a second. The packet
 * goes up the kernel's stack as it came, where a program behind the filters (filters.bpf.c) takes it. That program can send nothing, so
 * the packet comes back to TC in one of two ways, never in both:
 *
 *   at once   A copy is queued for lo, and comes in next. It goes on if the program has admitted its original by then.
 *   late      Else the program writes the packet into a ring, from which the daemon sends it to lo (late.py): what a filter has held
 *             back, and what the kernel has put together from fragments.
 *
 * Original and copy have the same ticket, a random number in place of their hash. Each packet of a batch so has its own verdict.
 */
#pragma once
#include "connection.h"

#define PASS_LIFE 4 /* seconds: RADIUS and SIP repeat a request after three at most */

/* Describes the pass of the packet's client or, without `personal`, of anybody who sends to its address and port. */
INLINE void describe_pass(const struct packet *p, struct pass_key *key, int personal)
{
	__builtin_memset(key, 0, sizeof(*key));
	key->virtual = p->destination;
	key->virtual_port = p->destination_port;
	key->protocol = p->protocol;
	if (personal) {
		key->client = p->source;
		key->client_port = p->source_port;
	}
}

/* CONNECTION_ODD in every other period of about a second. It is no whole second, which a client's timer would keep step with. */
INLINE __u16 parity_of(const struct settings *s, __u32 now)
{
	return now >> (s->tick_shift + 2) & 1 ? CONNECTION_ODD : 0;
}

/*
 * Whether the filters shall see this packet of a connection. UDP has no end, so that a ban would never hold: they see the first datagram
 * of each period, and every one after it until one passes.
 */
INLINE int is_due(const struct settings *s, const struct packet *p, const struct connection *e)
{
	return p->protocol == IPPROTO_UDP && p->fragment != LATER_FRAGMENT &&
	       ((e->flags & (CONNECTION_ODD | CONNECTION_DOUBTED)) != parity_of(s, p->now) || has_rested(s, e, p->now));
}

/* Leaves a flow alone for the rest of this period. */
INLINE void clear_doubt(const struct settings *s, const struct packet *p, struct connection *e)
{
	e->flags = (e->flags & ~(CONNECTION_ODD | CONNECTION_DOUBTED)) | parity_of(s, p->now);
}

#if !defined(RELEVO_XDP) && !defined(RELEVO_FILTERS)
#include "fragment.h"

/* Stores the admission of a packet whose copy will have this origin. Returns its ticket, or 0. */
GLOBAL __u32 issue_ticket(__u32 origin)
{
	struct admission admission = {.origin = origin};
	__u32 ticket = bpf_get_prandom_u32() | 1; /* 0 is the hash of a packet that has none */

	return bpf_map_update_elem(&admissions, &ticket, &admission, BPF_ANY) ? 0 : ticket;
}

/* Has the filters see a packet. Of a fragment no copy is made: they see the datagram whole. */
INLINE enum reason ask_filters(frame_t *frame, const struct packet *p, enum origin copy)
{
	__u32 ticket;

	if (p->fragment) {
		record_filtered();
		return PASS_FILTERS;
	}
	ticket = issue_ticket(copy);
	if (!ticket)
		return PASS_FILTERS; /* it comes back late */
	bpf_set_hash(frame, ticket);
	if (bpf_clone_redirect(frame, LOOPBACK, BPF_F_INGRESS))
		bpf_map_delete_elem(&admissions, &ticket);
	return PASS_FILTERS;
}

/*
 * Whether the filters need not see the packet, which then gets the firewall mark that they have given. While no daemon runs, nobody
 * sends on what they admit late: its client's next try passes instead. A reset opens nothing, and may be a proof for the shield of a
 * service by mark; the filters would take it for invalid.
 */
GLOBAL int has_pass(void)
{
	struct settings *s = the_settings();
	struct packet *p = the_packet();
	struct pass_key key;
	struct pass *pass;
	int personal;

	if (!s || !p)
		return 0;
	personal = !(p->tcp_flags & TCP_RST);
	describe_pass(p, &key, personal);
	pass = bpf_map_lookup_elem(&passes, &key);
	if (!pass || (personal && p->now - pass->issued > PASS_LIFE * s->hz))
		return 0;
	p->mark = pass->mark;
	if (personal)
		bpf_map_delete_elem(&passes, &key);
	return 1;
}

#endif
