/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The grace period of connection sync. When the master changes, a segment can arrive before the sync message with its connection.
 * A client's segment would then be reset. A NAT server's segment would reach the client untranslated, and the client would reset
 * the server. The segments of an unknown connection are therefore dropped for a short time, and TCP retransmits them.
 *
 * The period starts with the first segment of each connection, so it ends even if the daemon has died. The daemon sets its length.
 */
#pragma once
#include "connection.h"

#define LONG_AGO (1U << 30) /* jiffies */

INLINE void fill_endpoint_key(struct endpoint_key *key, const struct address *address, __be16 port)
{
	__builtin_memset(key, 0, sizeof(*key));
	key->address = *address;
	key->port = port;
}

/* Ends the grace period of an imported connection, so that the next connection from its client port gets a new one. */
INLINE void forget_unknown(const struct connection *e)
{
	struct endpoint_key client;

	fill_endpoint_key(&client, &e->client, e->client_port);
	bpf_map_delete_elem(&unknown_clients, &client);
}

/* Whether a closed entry is too old for this segment, which may belong to a newer connection that the peer has opened. */
INLINE int is_outdated(const struct settings *s, const struct packet *p, const struct connection *e)
{
	return is_closed(e) && p->flags & SETTING_SYNC_GRACE && (is_idle(s, e, p->now) || is_unused_import(s, e));
}

/* Whether a packet comes from a real server that uses NAT. A server with port 0 serves all ports. */
INLINE int is_from_nat_server(const struct packet *p, struct endpoint_key *key)
{
	fill_endpoint_key(key, &p->source, p->source_port);
	if (bpf_map_lookup_elem(&nat_servers, key))
		return 1;
	key->port = 0;
	return !!bpf_map_lookup_elem(&nat_servers, key);
}

/* Whether to drop a packet that has no connection. */
INLINE int has_grace(const struct packet *p, enum direction direction)
{
	__u32 zero = 0, began, *first;
	struct sync_grace *grace = bpf_map_lookup_elem(&sync_grace, &zero);
	struct endpoint_key key;

	if (!grace || p->protocol != IPPROTO_TCP || p->quoted || p->fragment || (p->tcp_flags & (TCP_ACK | TCP_RST)) != TCP_ACK)
		return 0;
	if (direction == TO_SERVER)
		fill_endpoint_key(&key, &p->source, p->source_port);
	else if (is_from_nat_server(p, &key))
		fill_endpoint_key(&key, &p->destination, p->destination_port);
	else
		return 0;
	first = bpf_map_lookup_elem(&unknown_clients, &key);
	if (first && !(p->tcp_flags & TCP_SYN))
		return p->now - *first + 1 <= grace->jiffies; /* another CPU's clock may be one jiffy ahead */
	/* A SYN-ACK may start a connection that this node only routes, which must not be delayed. Any other client repeats its SYN. */
	began = p->tcp_flags & TCP_SYN ? p->now - LONG_AGO : p->now;
	bpf_map_update_elem(&unknown_clients, &key, &began, BPF_ANY);
	return !(p->tcp_flags & TCP_SYN);
}

#if !defined(RELEVO_XDP) && !defined(RELEVO_FILTERS)

/* Whether to drop the current packet, which has no connection. `direction` is an enum direction. */
GLOBAL int awaits_sync(__u32 direction)
{
	struct packet *p = get_packet();

	return p && has_grace(p, direction);
}

#endif
