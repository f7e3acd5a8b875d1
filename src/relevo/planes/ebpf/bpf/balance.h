/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The packet path: parse, find the connection (or open one), find the route, check the MTU, then rewrite and send. A packet
 * is not changed before it is certain that it can be sent, so a packet that XDP passes on reaches TC unchanged.
 *
 * Each of these steps returns a `reason`: GO_ON, or why the packet is not forwarded. The hook's program turns it into its own
 * return value. This file is compiled twice, for XDP (RELEVO_XDP) and for TC.
 */
#pragma once
#include "netfilter_admit.h"
#include "encapsulate.h"
#include "source_limit.h"
#include "connection_create.h"
#include "route.h"
#include "parse.h"
#include "rewrite.h"
#include "service.h"
#include "syn_challenge.h"
#include "tcp_state.h"
#ifdef RELEVO_XDP
#define RARE NOINLINE /* the way of known connections is shorter without it */
#else
#define RARE INLINE /* TC has no stack left for one more call */
#include "nat64.h"
#include "fragment.h"
#include "rewrite_icmp.h"
#endif

struct job {
	struct packet *packet;
	struct settings *settings;
	struct route route;
	struct connection *entry; /* null under one-packet scheduling */
	__u32 place;            /* the entry's slot */
	__u32 server;
	__u32 draining;         /* only the answers of its server keep the connection alive */
};

/* The client's address and port as the server sees them: with FULLNAT, a local address and port. */
INLINE void client_at_server(const struct connection *e, struct address *address, __be16 *port)
{
	__u32 number = e->snat_address;
	struct address *local;

	*address = e->client;
	*port = e->client_port;
	if (likely(!(e->flags & CONNECTION_FULLNAT)))
		return;
	*port = e->local_port;
	if (e->flags & CONNECTION_OWN_ADDRESS)
		return;
	local = bpf_map_lookup_elem(&snat_addresses, &number);
	if (local)
		*address = *local;
}

/* The route to a program of this node. */
INLINE enum reason route_home(struct route *route)
{
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	route->mtu = 0;
	route->through_kernel = 1;
	return GO_ON;
#endif
}

#ifndef RELEVO_XDP

/* The route between ends of the other IP version; `is_here` if it leads to a program of this node. */
INLINE enum reason route_across(frame_t *frame, struct job *job, const struct address *from, const struct address *to, int is_here)
{
	enum reason reason = is_here ? route_home(&job->route) : find_route(frame, job->packet, from, to, &job->route);

	return reason == PASS_LOCAL ? DROP_NO_ROUTE : reason;
}

#endif

/* Finds the route to the ends `t` of the other IP version, and rewrites the packet for it. */
INLINE enum reason forward_across(frame_t *frame, struct job *job, const struct translation *t, int is_here)
{
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	struct icmp_rewrite *r = the_icmp_rewrite();
	enum reason reason;

	if (!r)
		return DROP_REWRITE;
	r->outer = *t;
	reason = route_across(frame, job, &r->outer.source, &r->outer.destination, is_here);
	return reason == GO_ON ? cross(frame, job->packet, &job->route) : reason;
#endif
}

/* Finds the route to server `s` and rewrites the packet for it by the server's forwarding method. */
INLINE enum reason forward(frame_t *frame, struct job *job, const struct server *s, const struct translation *t)
{
	struct address source = anyone;
	struct packet *p = job->packet;
	enum reason reason;
	__u32 overhead;

	if (unlikely(s->forwarding == FORWARDING_FULLNAT)) {
		if (crosses(p, &s->address))
			return forward_across(frame, job, t, s->is_local);
		source = t->source;
	}
	reason = find_route(frame, p, &source, &s->address, &job->route);
	if (unlikely(reason != GO_ON))
		return reason == PASS_LOCAL && !s->is_local ? DROP_NO_ROUTE : reason;
	if (s->forwarding == FORWARDING_DR)
		job->route.through_kernel = 0; /* the packet still has the virtual address: the kernel would keep it */
	overhead = s->forwarding == FORWARDING_TUN ? tunnel_overhead(s) : 0;
	if (unlikely(overhead && job->settings->path_mtus))
		job->route.mtu = path_mtu(job->server, job->route.mtu);
	if (unlikely(!fits_mtu(frame, p, &job->route, overhead))) {
		job->route.mtu -= overhead; /* what the client may send */
		return p->dont_fragment ? REFUSED_TOO_BIG : AGAIN_CUT;
	}
#ifdef RELEVO_XDP
	if (job->route.interface != frame->ingress_ifindex && !has_exit(&job->route))
		return PASS_SLOW;
#endif
	if (s->forwarding == FORWARDING_NAT || s->forwarding == FORWARDING_FULLNAT)
		return translate(frame, p, t);
	reason = decrement_ttl(frame, p);
	if (reason == GO_ON && s->forwarding == FORWARDING_TUN)
		reason = encapsulate(frame, p, s);
	return reason;
}

/* A client's packet, to the server of its connection. */
INLINE enum reason to_server(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = job->entry;
	struct server *s = bpf_map_lookup_elem(&servers, &job->server);
	struct translation t;
	enum reason reason;

	if (!s)
		return DROP_ORPHAN;
	if (e) {
		client_at_server(e, &t.source, &t.source_port);
		t.destination_port = server_port(e, s);
	} else { /* one-packet scheduling: no connection entry */
		__u32 first = s->snat_first;
		struct address *local = crosses(p, &s->address) ? bpf_map_lookup_elem(&snat_addresses, &first) : 0;

		t.source = local ? *local : p->source;
		t.source_port = p->source_port;
		t.destination_port = s->port ? s->port : p->destination_port;
	}
	t.destination = s->address;
	if (unlikely(p->ttl <= 1))
		return REFUSED_TTL;
	reason = forward(frame, job, s, &t);
	if (reason == GO_ON || reason == PASS_LOCAL)
		count_traffic(job->server, TO_SERVER, p->length);
	return reason;
}

/* Finds the route to a client, and rewrites the packet to the ends `t`. */
INLINE enum reason forward_back(frame_t *frame, struct job *job, const struct translation *t, int is_here)
{
	struct packet *p = job->packet;
	enum reason reason = is_here ? route_home(&job->route) : find_route(frame, p, &t->source, &t->destination, &job->route);

	if (unlikely(reason != GO_ON))
		return reason;
	if (unlikely(!fits_mtu(frame, p, &job->route, 0)))
		return p->dont_fragment ? REFUSED_TOO_BIG : AGAIN_CUT;
#ifdef RELEVO_XDP
	if (job->route.interface != frame->ingress_ifindex && !has_exit(&job->route))
		return PASS_SLOW;
#endif
	return translate(frame, p, t);
}

/* A server's packet, to the client, from the virtual address. */
INLINE enum reason to_client(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = job->entry;
	struct translation t;
	enum reason reason;

	if (!e)
		return PASS_NOT_OURS;
	t.source = e->virtual;
	t.source_port = e->virtual_port;
	t.destination = e->client;
	t.destination_port = e->client_port;
	if (unlikely(p->ttl <= 1))
		return REFUSED_TTL;
	if (unlikely(e->flags & CONNECTION_FULLNAT) && crosses(p, &e->client))
		reason = forward_across(frame, job, &t, e->flags & CONNECTION_FROM_HERE);
	else
		reason = forward_back(frame, job, &t, e->flags & CONNECTION_FROM_HERE);
	if (reason != GO_ON)
		return reason;
	count_traffic(e->server, TO_CLIENT, p->length);
	advance(job->settings, p, job->place, e, TO_CLIENT);
	return GO_ON;
}

/* Makes the entry in slot `place` that of the job. Returns false when there is none. */
INLINE int take(struct job *job, __u32 place)
{
	job->place = place;
	job->entry = at_place(place);
	return !!job->entry;
}

#ifdef RELEVO_XDP

/* Makes the connection of a client's or of a server's packet that of the job. Returns false when there is none. */
INLINE int take_client(struct job *job)
{
	job->place = find_forward(job->settings, job->packet, &job->entry);
	return job->place != NOWHERE;
}

INLINE int take_server(struct job *job)
{
	job->place = find_reverse(job->settings, job->packet, &job->entry);
	return job->place != NOWHERE || take(job, find_translation(job->packet));
}

#else

/*
 * The slots of a client's and of a server's packet, or NOWHERE. A number from a global function is any number to the verifier: it
 * checks what follows once, not once for every slot and way that leads here. There is too much of that to be checked so often.
 */
GLOBAL __u32 place_of_client(void)
{
	struct settings *s = the_settings();
	struct packet *p = the_packet();

	return s && p ? find_forward(s, p, 0) : NOWHERE;
}

GLOBAL __u32 place_of_server(void)
{
	struct settings *s = the_settings();
	struct packet *p = the_packet();
	__u32 place;

	if (!s || !p)
		return NOWHERE;
	place = find_reverse(s, p, 0);
	return place == NOWHERE ? find_translation(p) : place;
}

INLINE int take_client(struct job *job)
{
	return take(job, place_of_client());
}

INLINE int take_server(struct job *job)
{
	return take(job, place_of_server());
}

#endif

/*
 * Whether a flow is to leave a server that takes nothing new (weight 0). UDP has no end, and a client that sends without a pause would
 * stay for ever: from now on only the server's answers keep the flow.
 */
INLINE int is_draining(const struct packet *p, const struct connection *e)
{
	return e->state == STATE_UDP && p->flags & SETTING_EXPIRE_QUIESCENT;
}

/* Whether the server of a draining flow answers no more. */
INLINE int is_unanswered(const struct settings *settings, const struct packet *p, const struct connection *e)
{
	return !(e->flags & CONNECTION_ASSURED) || !is_recent(settings, e, p->now);
}

/*
 * Whether a SYN on a connection's port is a new one, to be scheduled. By DR and TUN only the client's FIN passes, and the entry never
 * looks closed: a proxy that uses its ports again would stay with a server that takes nothing new.
 */
INLINE int begins_anew(const struct connection *e, const struct server *s)
{
	return is_over(e) || (!s->weight && (!(e->flags & CONNECTION_ACTIVE) || (s->is_spared && e->state != STATE_ESTABLISHED)));
}

/*
 * Finds the connection of a client's packet. A SYN that begins anew deletes it, so that a new one opens at once (port reuse).
 * A connection whose server was removed is deleted, and a TCP client gets a reset, unless orphans are kept.
 */
INLINE enum reason find_connection(struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e;
	struct server *s;

	if (!take_client(job))
		return PASS_NO_CONNECTION;
	e = job->entry;
	job->server = e->server;
	s = bpf_map_lookup_elem(&servers, &job->server);
	if (likely(s && s->generation == e->generation && !(unlikely(p->tcp_flags & TCP_SYN) && begins_anew(e, s)))) {
		if (likely(s->weight))
			return GO_ON;
		/*
		 * The server takes nothing new. A TCP connection stays with it in any case. A UDP flow leaves a server that has failed
		 * (spared) at once, and a drained one when that no longer answers it.
		 */
		job->draining = is_draining(p, e);
		if (s->is_spared ? e->state != STATE_UDP : !job->draining || !is_unanswered(job->settings, p, e))
			return GO_ON;
	}
	if (p->quoted)
		return PASS_NO_CONNECTION;
	if (s && s->generation != e->generation && (p->flags & SETTING_KEEP_ORPHANS))
		return DROP_ORPHAN;
	delete(job->place, p->source_port, 0);
	job->entry = 0;
	return p->protocol == IPPROTO_TCP && !(p->tcp_flags & TCP_SYN) ? REFUSED_ORPHAN : PASS_NO_CONNECTION;
}

INLINE void swap_ends(struct packet *p)
{
	struct address a = p->source;
	__be16 port = p->source_port;

	p->source = p->destination;
	p->destination = a;
	p->source_port = p->destination_port;
	p->destination_port = port;
}

#ifndef RELEVO_XDP

/* The addresses of the frame's IP header; `p` has those of the quoted packet. */
INLINE int outer_addresses(frame_t *frame, const struct packet *p, struct translation *t)
{
	if (p->family == 4) {
		struct iphdr *ip = frame_begin(frame) + ETHERNET;

		if ((void *)(ip + 1) > frame_end(frame))
			return 0;
		set_v4(&t->source, ip->saddr);
		set_v4(&t->destination, ip->daddr);
	} else {
		struct ipv6hdr *ip = frame_begin(frame) + ETHERNET;

		if ((void *)(ip + 1) > frame_end(frame))
			return 0;
		set_v6(&t->source, &ip->saddr);
		set_v6(&t->destination, &ip->daddr);
	}
	return 1;
}

/* An error, to the sender of a packet with the ends `quoted` of the other IP version. */
INLINE enum reason error_across(frame_t *frame, struct job *job, const struct translation *quoted, int is_here)
{
	enum reason reason = route_across(frame, job, &quoted->destination, &quoted->source, is_here);

	return reason == GO_ON ? cross_error(frame, job->packet) : reason;
}

/* An error from the client's side, to the server whose packet it quotes. `p` has source and destination as in a client's packet. */
INLINE enum reason error_to_server(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct server *s = bpf_map_lookup_elem(&servers, &job->server);
	struct icmp_rewrite *r = the_icmp_rewrite();
	enum reason reason;

	if (!s || !r || !job->entry || !outer_addresses(frame, p, &r->outer))
		return PASS_NO_CONNECTION;
	r->inner.source = s->address; /* as the server sent it */
	r->inner.source_port = server_port(job->entry, s);
	client_at_server(job->entry, &r->inner.destination, &r->inner.destination_port);
	if (s->forwarding == FORWARDING_FULLNAT && crosses(p, &s->address))
		return error_across(frame, job, &r->inner, s->is_local);
	reason = find_route(frame, p, &anyone, &s->address, &job->route);
	if (reason != GO_ON)
		return reason;
	if (s->forwarding == FORWARDING_NAT || s->forwarding == FORWARDING_FULLNAT) {
		r->outer.destination = s->address;
		swap_ends(p);
		return rewrite_icmp(frame, p, &r->outer, &r->inner);
	}
	reason = decrement_ttl(frame, p);
	return reason == GO_ON && s->forwarding == FORWARDING_TUN ? encapsulate(frame, p, s) : reason;
}

/* An error from the server's side, to the client whose packet it quotes. `p` has source and destination as in a server's packet. */
INLINE enum reason error_to_client(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = job->entry;
	struct icmp_rewrite *r = the_icmp_rewrite();
	enum reason reason;

	if (!e || !r)
		return PASS_NO_CONNECTION;
	r->inner.source = e->client;
	r->inner.source_port = e->client_port;
	r->inner.destination = e->virtual;
	r->inner.destination_port = e->virtual_port;
	if (crosses(p, &e->client))
		return error_across(frame, job, &r->inner, e->flags & CONNECTION_FROM_HERE);
	r->outer.source = e->virtual;
	r->outer.destination = e->client;
	reason = find_route(frame, p, &e->virtual, &e->client, &job->route);
	if (reason != GO_ON)
		return reason;
	swap_ends(p);
	return rewrite_icmp(frame, p, &r->outer, &r->inner);
}

/* Sends an ICMP error on to the sender of the packet that it quotes. */
NOINLINE enum reason balance_error(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;

	if (p->ttl <= 1)
		return PASS_NO_CONNECTION; /* no errors about errors */
	swap_ends(p); /* as in a reply to the quoted packet */
	if (maybe_virtual(job->settings, &p->destination) && find_connection(job) == GO_ON)
		return error_to_server(frame, job);
	if (maybe_server(job->settings, &p->source) && take_server(job))
		return error_to_client(frame, job);
	return PASS_NO_CONNECTION;
}

/*
 * Whether the packet may open a connection to `service`: GO_ON, or why not. What the host's filters have not seen yet goes to them.
 */
NOINLINE enum reason admit(frame_t *frame, struct job *job, __u32 number)
{
	struct service *service = service_at(number);
	struct packet *p = job->packet;
	enum reason reason;

	if (p->fragment == LATER_FRAGMENT)
		return service && !p->scheduled ? PASS_FILTERS : GO_ON; /* another CPU is about to show them the first one */
	if (service) {
		reason = may_open(p, service);
		if (reason != GO_ON)
			return reason;
	} else if (!(p->flags & SETTING_LATE_MARKS) || (p->protocol == IPPROTO_TCP && !(p->tcp_flags & TCP_SYN)) ||
		   place_of_server() != NOWHERE) {
		return PASS_NOT_OURS;
	}
	if (!is_for_here(frame, p))
		return GO_ON; /* the filters of input are for this node's addresses */
	return ask_filters(frame, p, service ? COPY : UNSEEN_COPY);
}

#endif

#ifndef RELEVO_XDP

/* Has the listings, and then the shield of a service, see a packet without connection. */
NOINLINE int meet_shield(frame_t *frame, struct packet *p, __u32 service)
{
	__be32 sequence = 0;
	enum reason reason;

	p->allowed = p->origin == HERE;
	if (service == NOWHERE || p->allowed)
		return GO_ON;
	if (p->flags & SETTING_LISTINGS) {
		int access = access_of_source(p->origin != COPY);

		p->allowed = access == ACCESS_ALLOWED;
		if (access != ACCESS_UNLISTED)
			return access == ACCESS_DENIED ? DROP_DENIED : GO_ON;
	}
	if (!(p->flags & SETTING_SHIELD) || p->protocol != IPPROTO_TCP || p->fragment == LATER_FRAGMENT)
		return GO_ON;
	if (p->tcp_flags & TCP_RST && bpf_skb_load_bytes(frame, p->l4 + __builtin_offsetof(struct tcphdr, seq), &sequence, 4))
		return GO_ON;
	reason = shield(service, be32(sequence));
	if (reason == REFUSED_STRANGER)
		note_question(sender_of(frame), frame->ifindex);
	return reason;
}

#endif

#ifdef RELEVO_XDP

/*
 * Whether a frame is for this host. While somebody listens to the whole network, the card takes the others too, and the kernel does not
 * say yet which they are. An interface with partial checksums is left to TC.
 */
INLINE int is_addressed_here(frame_t *frame)
{
	__u32 key = frame->ingress_ifindex, *device = bpf_map_lookup_elem(&devices, &key);
	__u8 *to = frame_begin(frame);

	return device && !(*device & PARTIAL_CHECKSUMS) && (void *)(to + ETHERNET) <= frame_end(frame) &&
	       *device >> DEVICE_ADDRESS == (to[3] | (__u32)to[4] << 8 | (__u32)to[5] << 16);
}

#endif

/* GO_ON if the packet may open a connection to `service`, as far as anything but the service itself has a say. */
INLINE enum reason may_enter(frame_t *frame, struct job *job, __u32 *service)
{
#ifdef RELEVO_XDP
	if (*service == NOWHERE)
		return PASS_NOT_OURS;
	job->packet->allowed = 0;
	return is_addressed_here(frame) ? meet_early(*service, sender_of(frame), frame->ingress_ifindex) : PASS_SLOW;
#else
	struct packet *p = job->packet;
	int asks = unlikely(p->flags & SETTING_FILTERS) && p->origin == OUTSIDE; /* what this node sends, they have seen */
	enum reason reason = GO_ON;

	if (asks && p->fragment != LATER_FRAGMENT && has_pass()) {
		*service = find_service();
		asks = 0;
	}
	if (unlikely(p->flags & (SETTING_SHIELD | SETTING_LISTINGS | SETTING_LIMITS)))
		reason = meet_shield(frame, p, *service);
	if (reason == GO_ON && asks)
		reason = admit(frame, job, *service);
	return reason == GO_ON && *service == NOWHERE ? PASS_NOT_OURS : reason;
#endif
}

/* Loads the connection that was just opened into `job`; one-packet scheduling makes no entry. */
INLINE void take_opened(struct job *job)
{
	struct scratch *work = the_scratch(0);

	job->entry = 0;
	if (!work)
		return;
	job->server = work->fresh.server;
	if (work->place == NOWHERE) {
#ifndef RELEVO_XDP
		if (unlikely(job->packet->fragment))
			record_scheduled(job->server);
#endif
		return;
	}
	take(job, work->place);
}

/* Opens a connection if there is a service for the packet. */
RARE enum reason begin_connection(frame_t *frame, struct job *job)
{
	enum reason reason;
	__u32 service;

#ifdef RELEVO_XDP
	job->packet->origin = OUTSIDE;
	job->packet->mark = 0;
#else
	job->packet->mark = job->packet->flags & SETTING_MARKS ? frame->mark : 0;
	/* A rule for ports marks answers too, and a bridge shows them to the rules first (br_netfilter). They are no new clients. */
	if (unlikely(job->packet->mark) && place_of_server() != NOWHERE)
		return PASS_NOT_OURS;
#endif
	service = find_service();
	reason = may_enter(frame, job, &service);
	if (reason != GO_ON)
		return reason;
	if (unlikely(job->packet->fragment == LATER_FRAGMENT && job->packet->scheduled)) {
		job->server = job->packet->scheduled;
		job->entry = 0;
		return GO_ON;
	}
	if (unlikely(job->packet->flags & SETTING_LIMITS)) {
		reason = exceeds_limit(service);
		if (reason != GO_ON)
			return reason;
	}
	reason = open_connection(service);
	if (reason == GO_ON)
		take_opened(job);
	return reason;
}

/* GO_ON for a packet of a connection, unless it is time for the host's filters to see one. */
INLINE enum reason review(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;

	if (!job->entry || !is_due(job->settings, p, job->entry))
		return GO_ON;
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	if (frame->ifindex == LOOPBACK || !is_for_here(frame, p)) {
		clear_doubt(job->settings, p, job->entry);
		return GO_ON;
	}
	job->entry->flags |= CONNECTION_DOUBTED;
	return ask_filters(frame, p, COPY);
#endif
}

/* Whether the packet may be to a virtual address or from a server. */
INLINE int is_ours(const struct settings *s, const struct packet *p)
{
	return maybe_virtual(s, &p->destination) || maybe_server(s, &p->source);
}

/* Parses, schedules and rewrites a frame. */
INLINE enum reason balance(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	enum reason reason;
	int opened;

	reason = parse(frame, job->settings, p);
	if (unlikely(reason != GO_ON)) {
		/* A first fragment this short hides its ports here, but not from a receiver that reassembles it (RFC 1858). */
		if (reason == PASS_MALFORMED && p->fragment && is_ours(job->settings, p))
			return DROP_FRAGMENT;
		return reason;
	}
	if (unlikely(p->quoted | p->fragment)) {
#ifdef RELEVO_XDP
		return PASS_SLOW;
#else
		if (p->quoted)
			return balance_error(frame, job);
		if (!is_ours(job->settings, p))
			return PASS_NOT_OURS;
		reason = follow_fragments(frame, job->settings, p);
		if (reason != GO_ON)
			return reason;
#endif
	}
	if (maybe_virtual(job->settings, &p->destination)) {
		reason = find_connection(job);
		opened = unlikely(reason == PASS_NO_CONNECTION);
		if (unlikely(opened))
			reason = begin_connection(frame, job);
		else if (likely(reason == GO_ON) && unlikely(p->flags & SETTING_FILTERS))
			reason = review(frame, job);
		if (likely(reason == GO_ON)) {
			reason = to_server(frame, job);
#ifdef RELEVO_XDP
			if (unlikely(opened && reason != GO_ON && job->entry))
				job->entry->packets = 0; /* TC sends the packet, and counts it */
#endif
			if (likely((reason == GO_ON || reason == PASS_LOCAL) && !opened && !job->draining))
				advance(job->settings, p, job->place, job->entry, TO_SERVER);
			return reason;
		}
		if (reason != PASS_NOT_OURS)
			return reason;
	}
	if (maybe_server(job->settings, &p->source) && take_server(job))
		return to_client(frame, job);
	return PASS_NOT_OURS;
}
