/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The packet path: parse, find or open the connection, find the route, check the MTU, then rewrite and send. A packet is modified
 * only once it is certain that it can be sent, so a packet that XDP passes on reaches TC unchanged.
 *
 * Each step returns an enum reason: CONTINUE, or why the packet is not forwarded. The hook's program converts that into its own
 * return value. This file is compiled twice, for XDP (RELEVO_XDP) and for TC.
 */
#pragma once
#include "netfilter_admit.h"
#include "encapsulate.h"
#include "host_socket.h"
#include "source_limit.h"
#include "connection_create.h"
#include "route.h"
#include "parse.h"
#include "rewrite.h"
#include "service.h"
#include "syn_challenge.h"
#include "sync_grace.h"
#include "tcp_state.h"
#ifndef RELEVO_XDP
#include "nat64_icmp.h"
#include "fragment.h"
#include "local_request.h"
#include "rewrite_icmp.h"
#endif

/*
 * XDP forwards established connections in fast_path.h, so here it can afford a call, whose stack frame does not add to the deep call
 * chains that open a connection. TC runs these functions for every packet.
 */
#ifdef RELEVO_XDP
#define INLINE_AT_TC NOINLINE
#else
#define INLINE_AT_TC INLINE
#endif

/* It has no pointer to the entry, because the verifier would check all following code once for each map that holds entries. */
struct job {
	struct packet *packet;
	struct settings *settings;
	struct route *route;
	__u32 slot_id;            /* of the connection; NO_INDEX under one-packet scheduling */
	__u32 server;
	__u32 picked;           /* the server that XDP's fast path has already picked for a SYN, or 0 */
	__u32 draining;         /* only replies from the server refresh the connection's timeout */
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
	if (e->flags & CONNECTION_OWN_ADDRESS) {
		*address = *own_address(e);
		return;
	}
	local = bpf_map_lookup_elem(&snat_addresses, &number);
	if (local)
		*address = *local;
}

#ifndef RELEVO_XDP

/* Finds the route between addresses of the other IP version. `to_local` means that the destination is a local process. */
INLINE enum reason route_nat64(frame_t *frame, struct job *job, const struct address *from, const struct address *to, int to_local)
{
	enum reason reason = to_local ? route_local(job->route) : find_route(frame, job->packet, from, to, job->route);

	return reason == PASS_LOCAL ? DROP_NO_ROUTE : reason;
}

/*
 * Routes a translated packet that has returned on lo to be fragmented, or one of its fragments. The kernel could fragment it, but
 * would decrement its TTL again and apply the firewall's forward chain.
 */
INLINE enum reason forward_translated(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	enum reason reason = route_nat64(frame, job, &p->source, &p->destination, 0);

	return reason == CONTINUE && !fits_mtu(frame, p, job->route, 0) ? REINJECT_FRAGMENTS : reason;
}

/* Whether a packet for a local server is translated. With DR and TUN, the server receives it on the VIP. */
NOINLINE int needs_local_translation(frame_t *frame, struct job *job)
{
	struct connection *e = entry_at(job->slot_id);
	struct server *s;

	if (e)
		return !(e->flags & CONNECTION_NO_OUTPUT);
	s = bpf_map_lookup_elem(&servers, &job->server);
	return s && !is_served_on_vip(frame, job->packet, s);
}

#endif

/* Finds the route to the endpoints `t`, which are of the other IP version, and translates the packet. */
INLINE enum reason forward_nat64(frame_t *frame, struct job *job, const struct translation *t, int to_local)
{
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	struct icmp_rewrite *r = get_icmp_rewrite();
	enum reason reason;

	if (!r)
		return DROP_REWRITE;
	r->outer = *t;
	reason = route_nat64(frame, job, &r->outer.source, &r->outer.destination, to_local);
	return reason == CONTINUE ? translate_nat64(frame, job->packet, job->route) : reason;
#endif
}

/* Finds the route to server `s` and rewrites the packet for it by the server's forwarding method. */
INLINE enum reason forward(frame_t *frame, struct job *job, const struct server *s, const struct translation *t)
{
	const struct address *source = &any_address;
	struct packet *p = job->packet;
	enum reason reason;
	__u32 overhead;

	if (unlikely(s->forwarding == FORWARDING_FULLNAT)) {
		if (needs_nat64(p, &s->address))
			return forward_nat64(frame, job, t, s->is_local);
		source = &t->source;
	}
	reason = find_route(frame, p, source, &s->address, job->route);
	if (unlikely(reason != CONTINUE))
		return reason == PASS_LOCAL && !s->is_local ? DROP_NO_ROUTE : reason;
	if (s->forwarding == FORWARDING_DR)
		job->route->through_kernel = 0; /* the destination is still the VIP, so the kernel would deliver it locally */
	overhead = s->forwarding == FORWARDING_TUN ? tunnel_overhead(s) : 0;
	if (unlikely(overhead && job->settings->path_mtus))
		job->route->mtu = path_mtu(job->server, job->route->mtu, p->now);
	if (unlikely(!fits_mtu(frame, p, job->route, overhead))) {
		job->route->mtu -= overhead; /* the MTU to report to the client */
		return p->dont_fragment ? REFUSED_TOO_BIG : REINJECT_FRAGMENTS;
	}
#ifdef RELEVO_XDP
	if (job->route->interface != frame->ingress_ifindex && !can_redirect(job->route))
		return PASS_SLOW;
#endif
	if (s->forwarding == FORWARDING_NAT || s->forwarding == FORWARDING_FULLNAT)
		return translate(frame, p, t);
	reason = decrement_ttl(frame, p);
	if (reason == CONTINUE && s->forwarding == FORWARDING_TUN)
		reason = encapsulate(frame, p, s);
	return reason;
}

/* Forwards a client's packet to the server of its connection. */
INLINE_AT_TC enum reason to_server(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = entry_at(job->slot_id);
	struct server *s = bpf_map_lookup_elem(&servers, &job->server);
	struct translation t;
	enum reason reason;

	if (!s || (!e && job->slot_id != NO_INDEX))
		return DROP_ORPHAN;
	if (e) {
		client_at_server(e, &t.source, &t.source_port);
		t.destination_port = server_port(e, s);
	} else { /* one-packet scheduling: no connection entry */
		__u32 first = s->snat_first;
		struct address *local = needs_nat64(p, &s->address) ? bpf_map_lookup_elem(&snat_addresses, &first) : 0;

		t.source = local ? *local : p->source;
		t.source_port = p->source_port;
		t.destination_port = s->port ? s->port : p->destination_port;
	}
	t.destination = s->address;
	if (unlikely(p->ttl <= 1))
		return REFUSED_TTL;
	reason = forward(frame, job, s, &t);
#ifndef RELEVO_XDP
	if (unlikely(reason == PASS_LOCAL) && needs_local_translation(frame, job))
		reason = deliver_locally(frame, p, &t, job->route);
#endif
	if (reason == CONTINUE || reason == PASS_LOCAL)
		count_traffic(job->server, TO_SERVER, p->length);
	return reason;
}

/* Finds the route to a client, and rewrites the packet to the endpoints `t`. */
INLINE enum reason forward_to_client(frame_t *frame, struct job *job, const struct translation *t, int to_local)
{
	struct packet *p = job->packet;
	enum reason reason = to_local ? route_local(job->route) : find_route(frame, p, &t->source, &t->destination, job->route);

	if (unlikely(reason != CONTINUE))
		return reason;
	if (unlikely(!fits_mtu(frame, p, job->route, 0)))
		return p->dont_fragment ? REFUSED_TOO_BIG : REINJECT_FRAGMENTS;
#ifdef RELEVO_XDP
	if (job->route->interface != frame->ingress_ifindex && !can_redirect(job->route))
		return PASS_SLOW;
#endif
	return translate(frame, p, t);
}

/*
 * Whether the daemon may need to capture a server's packets, which it cannot if XDP forwards them. During a handover, it resets the
 * FULLNAT connections that cannot move, with the sequence numbers of their servers.
 */
INLINE bool is_captured(const struct settings *s, const struct connection *e)
{
	return e->flags & CONNECTION_FULLNAT && s->flags & SETTING_SYNC_EAGER;
}

/* Forwards a server's packet to the client, with the VIP as its source. */
INLINE_AT_TC enum reason to_client(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = entry_at(job->slot_id);
	struct translation t;
	enum reason reason;

	if (!e)
		return PASS_NOT_OURS;
	if (unlikely(is_port_conflict(job->settings, p, e)))
		return DROP_AWAITING_SYNC;
#ifdef RELEVO_XDP
	if (unlikely(is_captured(job->settings, e)))
		return PASS_SLOW;
#endif
	job->server = e->server;
	t.source = e->virtual;
	t.source_port = e->virtual_port;
	t.destination = e->client;
	t.destination_port = e->client_port;
	if (unlikely(p->ttl <= 1))
		return REFUSED_TTL;
	if (unlikely(e->flags & CONNECTION_FULLNAT) && needs_nat64(p, &e->client))
		reason = forward_nat64(frame, job, &t, e->flags & CONNECTION_FROM_HERE);
	else
		reason = forward_to_client(frame, job, &t, e->flags & CONNECTION_FROM_HERE);
	if (unlikely(reason != CONTINUE)) {
		end_handshake(job->slot_id, result_of_reply(p), p->now); /* the server has responded, even if the client is unreachable */
		return reason;
	}
	count_traffic(job->server, TO_CLIENT, p->length);
	return CONTINUE;
}

/* Returns the slot for a server's packet, or NO_INDEX. */
GLOBAL __u32 find_server_slot(void)
{
	struct settings *s = get_settings();
	struct packet *p = get_packet();
	__u32 slot_id;

	if (!s || !p)
		return NO_INDEX;
	slot_id = find_reverse(s, p);
	return slot_id == NO_INDEX ? find_translation(p) : slot_id;
}

/*
 * Returns the slot for a client's packet, or NO_INDEX. The verifier treats the result of a global function as unknown,
 * so it checks the following code once, instead of once per slot and path. That code is too large for repeated checks.
 */
GLOBAL __u32 find_client_slot(void)
{
	struct settings *s = get_settings();
	struct packet *p = get_packet();

	return s && p ? find_forward(s, p) : NO_INDEX;
}

/* Loads the connection of a server's packet into the job. Returns false if there is none. */
INLINE int load_server_entry(struct job *job)
{
	job->slot_id = find_server_slot();
	return job->slot_id != NO_INDEX;
}

/*
 * Whether a UDP flow is being drained from a server with weight 0. UDP has no close, so a client that sends continuously would
 * stay forever. Only replies from the server therefore keep a draining flow alive.
 */
INLINE bool is_draining(const struct packet *p, const struct connection *e)
{
	return e->state == STATE_UDP && p->flags & SETTING_EXPIRE_QUIESCENT;
}

/* Whether the server of a draining flow has stopped replying. */
INLINE bool is_unanswered(const struct settings *settings, const struct packet *p, const struct connection *e)
{
	return !(e->flags & CONNECTION_ASSURED) || !is_recent(settings, e, p->now);
}

/*
 * Whether a SYN that matches an existing entry starts a new connection, which must be scheduled. With DR and TUN, only the
 * client's FIN is visible, so the entry never looks closed. A proxy that reuses its ports would otherwise stay on a drained
 * server.
 */
INLINE bool is_port_reuse(const struct connection *e, const struct server *s)
{
	return is_closed(e) || (!s->weight && (!(e->flags & CONNECTION_ACTIVE) || (s->is_retained && e->state != STATE_ESTABLISHED)));
}

/*
 * Finds the connection of a client's packet. If a SYN reuses the port, the entry is deleted, so that a new connection opens at
 * once. If the server was removed, the entry is deleted and a TCP client gets a reset, unless SETTING_KEEP_ORPHANS is set.
 */
INLINE enum reason find_connection(struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e;
	struct server *s;

	job->slot_id = find_client_slot();
	e = entry_at(job->slot_id);
	if (!e)
		return PASS_NO_CONNECTION;
	job->server = e->server;
	s = bpf_map_lookup_elem(&servers, &job->server);
	if (likely(s && s->generation == e->generation &&
		   !(unlikely(p->tcp_flags & TCP_SYN) && is_port_reuse(e, s)))) {
		if (likely(s->weight))
			return CONTINUE;
		/*
		 * The server has weight 0. A TCP connection always stays on it. A UDP flow leaves a failed server (`is_retained`) at once, and
		 * leaves a drained server when that server stops replying.
		 */
		job->draining = is_draining(p, e);
		if (s->is_retained ? e->state != STATE_UDP : !job->draining || !is_unanswered(job->settings, p, e))
			return CONTINUE;
	}
	if (p->quoted)
		return PASS_NO_CONNECTION;
	if (s && s->generation != e->generation && (p->flags & SETTING_KEEP_ORPHANS))
		return DROP_ORPHAN;
	delete(job->slot_id, p->source_port, 0);
	job->slot_id = NO_INDEX;
	return p->protocol == IPPROTO_TCP && !(p->tcp_flags & TCP_SYN) ? REFUSED_ORPHAN : PASS_NO_CONNECTION;
}

#ifndef RELEVO_XDP

/* Forwards an ICMP error to the sender of a packet with the endpoints `quoted`, which are of the other IP version. */
INLINE enum reason forward_error_nat64(frame_t *frame, struct job *job, const struct translation *quoted, int to_local)
{
	struct packet *p = job->packet;
	enum reason reason;

	p->mtu = find_route(frame, p, &p->destination, &p->source, job->route) == CONTINUE ? job->route->mtu : 0; /* of the quoted packet */
	reason = route_nat64(frame, job, &quoted->destination, &quoted->source, to_local);
	return reason == CONTINUE ? nat64_error(frame, p, job->route) : reason;
}

/* Forwards a client-side ICMP error to the server whose packet it quotes. `p` is oriented like a client's packet. */
INLINE enum reason error_to_server(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct server *s = bpf_map_lookup_elem(&servers, &job->server);
	struct connection *e = entry_at(job->slot_id);
	struct icmp_rewrite *r = get_icmp_rewrite();
	enum reason reason;

	if (!s || !r || !e || !outer_addresses(frame, p, &r->outer))
		return PASS_NO_CONNECTION;
	r->inner.source = s->address; /* as the server sent it */
	r->inner.source_port = server_port(e, s);
	client_at_server(e, &r->inner.destination, &r->inner.destination_port);
	if (s->forwarding == FORWARDING_FULLNAT && needs_nat64(p, &s->address))
		return forward_error_nat64(frame, job, &r->inner, s->is_local);
	reason = find_route(frame, p, &any_address, &s->address, job->route);
	if (reason == PASS_LOCAL && s->is_local && !(e->flags & CONNECTION_NO_OUTPUT))
		reason = route_local(job->route);
	if (reason != CONTINUE)
		return reason;
	if (s->forwarding == FORWARDING_NAT || s->forwarding == FORWARDING_FULLNAT) {
		r->outer.destination = s->address;
		swap_endpoints(p);
		return rewrite_icmp(frame, p, &r->outer, &r->inner);
	}
	reason = decrement_ttl(frame, p);
	return reason == CONTINUE && s->forwarding == FORWARDING_TUN ? encapsulate(frame, p, s) : reason;
}

/* Notifies the daemon if the ICMP error in `frame` is the server's own "port unreachable" (checks/closed_ports.py). */
INLINE void report_closed_port(frame_t *frame, struct job *job, struct connection *e, struct icmp_rewrite *r)
{
	struct handshakes *h = bpf_map_lookup_elem(&handshakes, &e->server);
	struct packet *p = job->packet;
	__u8 message[2]; /* type and code */

	if (!h || bpf_skb_load_bytes(frame, p->quoted - ICMP_ERROR_HEADER, message, sizeof(message)))
		return;
	if (!is_port_unreachable(p->family == 6, message[0], message[1]))
		return;
	if (outer_addresses(frame, p, &r->outer) && same_address(&r->outer.source, &p->source))
		notify_failure(job->settings, h, &e->server, p->now);
}

/* Forwards a server-side ICMP error to the client whose packet it quotes. `p` is oriented like a server's packet. */
INLINE enum reason error_to_client(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;
	struct connection *e = entry_at(job->slot_id);
	struct icmp_rewrite *r = get_icmp_rewrite();
	enum reason reason;

	if (!e || !r)
		return PASS_NO_CONNECTION;
	end_handshake(job->slot_id, HANDSHAKE_REFUSED, p->now);
	if (p->protocol == IPPROTO_UDP && e->flags & (CONNECTION_FULLNAT | CONNECTION_FROM_HERE))
		report_closed_port(frame, job, e, r);
	r->inner.source = e->client;
	r->inner.source_port = e->client_port;
	r->inner.destination = e->virtual;
	r->inner.destination_port = e->virtual_port;
	if (needs_nat64(p, &e->client))
		return forward_error_nat64(frame, job, &r->inner, e->flags & CONNECTION_FROM_HERE);
	r->outer.source = e->virtual;
	r->outer.destination = e->client;
	if (e->flags & CONNECTION_FROM_HERE)
		reason = route_local(job->route);
	else
		reason = find_route(frame, p, &r->outer.source, &r->outer.destination, job->route);
	if (reason != CONTINUE)
		return reason;
	swap_endpoints(p);
	return rewrite_icmp(frame, p, &r->outer, &r->inner);
}

/* Forwards an ICMP error to the sender of the packet that it quotes. */
NOINLINE enum reason balance_error(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;

	if (p->ttl <= 1)
		return PASS_NO_CONNECTION; /* no errors about errors */
	swap_endpoints(p); /* as in a reply to the quoted packet */
	if (maybe_virtual(job->settings, &p->destination) && find_connection(job) == CONTINUE)
		return error_to_server(frame, job);
	if (maybe_server(job->settings, &p->source) && load_server_entry(job))
		return error_to_client(frame, job);
	return PASS_NO_CONNECTION;
}

/*
 * Returns CONTINUE if the packet may open a connection to service `number`, or the reason why not. A packet that the host's firewall
 * has not checked yet is passed to it.
 */
NOINLINE enum reason check_firewall(frame_t *frame, struct job *job, __u32 number)
{
	struct service *service = service_at(number);
	struct packet *p = job->packet;
	enum reason reason;

	if (p->fragment == LATER_FRAGMENT)
		return service && !p->scheduled ? PASS_FILTERS : CONTINUE; /* another CPU is passing the first one to the firewall */
	if (service) {
		reason = may_open(p, service);
		if (reason != CONTINUE)
			return reason;
	} else if (!(p->flags & SETTING_LATE_MARKS) || (p->protocol == IPPROTO_TCP && !(p->tcp_flags & TCP_SYN)) ||
		   find_server_slot() != NO_INDEX) {
		return PASS_NOT_OURS;
	}
	if (!is_local_destination(frame, p))
		return CONTINUE; /* the input chain applies only to local addresses */
	return pass_to_firewall(frame, p, service ? COPY : UNCHECKED_COPY);
}

#endif

#ifndef RELEVO_XDP

/* Applies the access lists, and then the service's SYN challenge, to a packet without a connection. */
NOINLINE int check_flood_protection(frame_t *frame, struct packet *p, __u32 service)
{
	__be32 sequence = 0;
	enum reason reason;

	p->allowed = p->origin == LOCAL_PROCESS;
	if (service == NO_INDEX || p->allowed)
		return CONTINUE;
	if (p->flags & SETTING_LISTINGS) {
		int access = lookup_access(p->origin != COPY);

		p->allowed = access == ACCESS_ALLOWED;
		if (access != ACCESS_UNLISTED)
			return access == ACCESS_DENIED ? DROP_DENIED : CONTINUE;
	}
	if (!(p->flags & SETTING_SYN_CHALLENGE) || p->protocol != IPPROTO_TCP || p->fragment == LATER_FRAGMENT)
		return CONTINUE;
	if (p->tcp_flags & TCP_RST && bpf_skb_load_bytes(frame, p->l4 + __builtin_offsetof(struct tcphdr, seq), &sequence, 4))
		return CONTINUE;
	reason = check_syn_challenge(service, be32(sequence));
	if (reason == REFUSED_UNVERIFIED)
		mark_challenge_sent(sender_of(frame), frame->ifindex);
	return reason;
}

#endif

#ifdef RELEVO_XDP

/*
 * Whether a frame is addressed to this host. In promiscuous mode the NIC also receives frames for other hosts, and the kernel has
 * not classified them yet at XDP. An interface with partial checksums is left to TC.
 */
INLINE bool has_local_mac(frame_t *frame)
{
	__u32 key = frame->ingress_ifindex, *device = bpf_map_lookup_elem(&devices, &key);
	__u8 *to = frame_begin(frame);

	return device && !(*device & PARTIAL_CHECKSUMS) && (void *)(to + ETHERNET) <= frame_end(frame) &&
	       *device >> DEVICE_ADDRESS == (to[3] | (__u32)to[4] << 8 | (__u32)to[5] << 16);
}

#endif

/* Returns CONTINUE if the access lists, the SYN challenge and the firewall allow the packet to open a connection to `service`. */
INLINE enum reason check_admission(frame_t *frame, struct job *job, __u32 *service)
{
#ifdef RELEVO_XDP
	if (*service == NO_INDEX)
		return PASS_NOT_OURS;
	job->packet->allowed = 0;
	return has_local_mac(frame) ? check_flood_protection_xdp(frame, job->packet, *service) : PASS_SLOW;
#else
	struct packet *p = job->packet;
	int needs_firewall = unlikely(p->flags & SETTING_FILTERS) && p->origin == EXTERNAL; /* local packets have passed the firewall */
	enum reason reason = CONTINUE;

	if (needs_firewall && p->fragment != LATER_FRAGMENT && has_pass()) {
		*service = find_service();
		needs_firewall = 0;
	}
	if (unlikely(p->flags & (SETTING_SYN_CHALLENGE | SETTING_LISTINGS | SETTING_LIMITS)))
		reason = check_flood_protection(frame, p, *service);
	if (reason == CONTINUE && needs_firewall)
		reason = check_firewall(frame, job, *service);
	return reason == CONTINUE && *service == NO_INDEX ? PASS_NOT_OURS : reason;
#endif
}

/* Whether the packet is a fragment of a datagram that already has a server, under one-packet scheduling. */
INLINE bool is_scheduled(const struct packet *p)
{
	return p->fragment && p->scheduled;
}

/*
 * Returns CONTINUE if a packet without a connection is admitted to `service`, which a firewall mark may change. Both the general path
 * and XDP's fast path call this function and then `may_open`, so every admission rule belongs in one of the two.
 */
INLINE enum reason admit(frame_t *frame, struct job *job, __u32 *service)
{
	struct packet *p = job->packet;
	enum reason reason;

	if (accept_host_reply(frame, p, *service))
		return PASS_NOT_OURS;
	reason = check_admission(frame, job, service);
	if (reason != CONTINUE)
		return reason;
	return unlikely(p->flags & SETTING_LIMITS) && !is_scheduled(p) ? exceeds_limit(*service) : CONTINUE;
}

/* Loads the connection that was just opened into `job`; one-packet scheduling makes no entry. */
INLINE void load_new_entry(struct job *job)
{
	struct scratch *work = get_scratch(0);

	if (!work)
		return;
	job->server = work->fresh.server;
	job->slot_id = work->slot_id;
#ifndef RELEVO_XDP
	if (unlikely(job->slot_id == NO_INDEX && job->packet->fragment))
		record_scheduled(job->server);
#endif
}

/* Opens a connection if there is a service for the packet. */
INLINE enum reason begin_connection(frame_t *frame, struct job *job)
{
	enum reason reason;
	__u32 service;

#ifdef RELEVO_XDP
	job->packet->origin = EXTERNAL;
	job->packet->mark = 0;
#else
	job->packet->mark = job->packet->flags & SETTING_MARKS ? frame->mark : 0;
#endif
	/* A reply can match a service: by a mark rule for its ports, or because FULLNAT's source address is also a VIP. */
	if (unlikely(maybe_server(job->settings, &job->packet->source)) && find_server_slot() != NO_INDEX)
		return PASS_NOT_OURS;
#ifndef RELEVO_XDP
	if (unlikely(job->packet->origin == LOCAL_PROCESS) && is_loopback(&job->packet->source))
		return PASS_MARTIAN;
#endif
	service = find_service();
	reason = admit(frame, job, &service);
	if (reason != CONTINUE)
		return reason;
	if (unlikely(is_scheduled(job->packet))) {
		job->server = job->packet->scheduled;
		job->slot_id = NO_INDEX;
		return CONTINUE;
	}
	reason = open_connection(service, job->picked);
	if (reason == CONTINUE)
		load_new_entry(job);
	return reason;
}

/* Returns CONTINUE for a packet of an existing connection, unless a firewall recheck is due. */
INLINE enum reason recheck_firewall(frame_t *frame, struct job *job, struct connection *e)
{
	struct packet *p = job->packet;

	if (!is_recheck_due(job->settings, p, e))
		return CONTINUE;
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	if (frame->ifindex == LOOPBACK || !is_local_destination(frame, p)) {
		finish_recheck(job->settings, p, e);
		return CONTINUE;
	}
	e->flags |= CONNECTION_RECHECKING;
	return pass_to_firewall(frame, p, COPY);
#endif
}

/* Returns CONTINUE for a packet whose entry may be outdated, once its grace period has passed. */
INLINE enum reason await_newer_entry(frame_t *frame, struct packet *p, enum grace_case which)
{
#ifdef RELEVO_XDP
	return PASS_SLOW;
#else
	return awaits_sync(frame, p, which) ? DROP_AWAITING_SYNC : CONTINUE;
#endif
}

/* Returns CONTINUE if a client's packet may use the connection that was found for it. */
INLINE enum reason check_connection(frame_t *frame, struct job *job)
{
	struct connection *e = entry_at(job->slot_id);
	struct packet *p = job->packet;

	if (e && unlikely(is_outdated(job->settings, p, e)))
		return await_newer_entry(frame, p, UNKNOWN_REQUEST);
	return e && unlikely(p->flags & SETTING_FILTERS) ? recheck_firewall(frame, job, e) : CONTINUE;
}

/* Resets the packet count of a connection that XDP has opened, because TC sends and counts its first packet. */
INLINE void reset_packet_count(__u32 slot_id)
{
	struct connection *e = entry_at(slot_id);

	if (e)
		e->packets = 0;
}

/* Whether the packet may be addressed to a VIP or come from a real server. */
INLINE bool is_ours(const struct settings *s, const struct packet *p)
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
	if (unlikely(reason != CONTINUE)) {
		/* A first fragment this short hides its ports here, but not from a receiver that reassembles it (RFC 1858). */
		if (reason == PASS_MALFORMED && p->fragment && is_ours(job->settings, p))
			return DROP_FRAGMENT;
		return reason;
	}
#ifndef RELEVO_XDP
	if (unlikely(p->origin == TRANSLATED))
		return forward_translated(frame, job);
#endif
	if (unlikely(p->quoted | p->fragment)) {
#ifdef RELEVO_XDP
		return PASS_SLOW;
#else
		if (p->quoted)
			return balance_error(frame, job);
		if (!is_ours(job->settings, p))
			return PASS_NOT_OURS;
		reason = handle_fragment(frame, p);
		if (reason != CONTINUE)
			return reason;
#endif
	}
	if (maybe_virtual(job->settings, &p->destination)) {
		reason = find_connection(job);
		opened = unlikely(reason == PASS_NO_CONNECTION);
		if (unlikely(opened))
			reason = begin_connection(frame, job);
		else if (likely(reason == CONTINUE) && p->flags & (SETTING_SYNC_GRACE | SETTING_FILTERS))
			reason = check_connection(frame, job);
		if (likely(reason == CONTINUE)) {
			reason = to_server(frame, job);
#ifdef RELEVO_XDP
			if (unlikely(opened && reason != CONTINUE))
				reset_packet_count(job->slot_id);
#endif
			if (likely((reason == CONTINUE || reason == PASS_LOCAL) && !opened && !job->draining))
				advance(job->slot_id, TO_SERVER);
			return reason;
		}
		if (reason != PASS_NOT_OURS)
			return reason;
	}
	if (!maybe_server(job->settings, &p->source) || !load_server_entry(job))
		return PASS_NOT_OURS;
	reason = unlikely(is_rejection(p)) ? await_newer_entry(frame, p, REJECTION) : CONTINUE;
	if (likely(reason == CONTINUE))
		reason = to_client(frame, job);
	if (likely(reason == CONTINUE))
		advance(job->slot_id, TO_CLIENT);
	return reason;
}
