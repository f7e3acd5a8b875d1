/* SPDX-License-Identifier: Apache-2.0 */
/*
 * NAT and FULLNAT servers on this node. Their packets are translated like those of any other server:
 *
 *     request   client → TC ingress (translates) → lo → the host's DNAT rules → a process, or a container
 *     reply     server → TC egress (local_reply.h) → lo → TC ingress (translates) → client
 *
 * A reply to an address of this node takes lo without the egress program.
 */
#pragma once
#include "connection_update.h"
#include "ipsec.h"
#include "parse.h"
#include "service.h"

/*
 * Selects the source of a new connection to a local server of the same IP version.
 *
 * A remote client keeps its address even with FULLNAT: the host undoes a container's DNAT before the egress program, but after every
 * program for incoming packets. The VIP is the source if the egress program would never see the reply, because the kernel sends
 * nothing from a loopback address, or encrypts the reply first. 127.0.0.1 as the source would give clients the rights of local users.
 */
INLINE void select_local_source(struct connection *c, const struct server *s)
{
	if (is_loopback(&s->address) || has_policy(&c->client)) {
		c->flags |= CONNECTION_FULLNAT | CONNECTION_OWN_ADDRESS;
		c->snat_address = SNAT_FROM_VIP;
	} else if (c->flags & CONNECTION_FULLNAT && !(c->flags & CONNECTION_FROM_HERE)) {
		c->flags |= CONNECTION_OWN_ADDRESS;
	}
}

/* Whether this node translates the replies of the connection's server on their way to the client, and that server is local. */
GLOBAL int has_local_replies(__u32 slot_id)
{
	struct settings *settings = get_settings();
	struct connection *e = entry_at(slot_id);
	struct service *service;
	struct server *s;

	if (!settings || !e || e->flags & CONNECTION_NO_OUTPUT)
		return 0;
	if (e->flags & CONNECTION_FULLNAT && !(e->flags & CONNECTION_OWN_ADDRESS))
		return 0; /* the node that has the source address translates them */
	s = bpf_map_lookup_elem(&servers, &e->server);
	if (!s || !s->is_local || s->generation != e->generation)
		return 0;
	if (!is_unused_import(settings, e))
		return 1;
	service = service_at(s->service);
	return service && !(service->flags & SERVICE_CLOSED); /* otherwise the master translates them */
}

/* Returns the slot of the connection for which `reply` comes from a local server, or NO_INDEX. */
GLOBAL __u32 find_local_reply(const struct packet *reply)
{
	struct settings *s = get_settings();
	__u32 slot_id;

	if (!s || !reply)
		return NO_INDEX;
	slot_id = find_reverse(s, reply);
	if (slot_id == NO_INDEX)
		slot_id = find_translation(reply);
	return has_local_replies(slot_id) ? slot_id : NO_INDEX;
}

INLINE bool may_be_for_local_server(const struct settings *s, const struct packet *p)
{
	return p->flags & SETTING_SERVES_ITSELF && maybe_server(s, &p->destination);
}

/*
 * A client or a health check may connect directly to a local server, from the port of an earlier connection through the VIP. This
 * deletes the earlier entry, which would translate the replies. An open TCP connection keeps its entry.
 */
GLOBAL int yield_to_direct_connection(void)
{
	struct packet *reply = get_expected_reply();
	struct packet *p = get_packet();
	struct connection *e;
	__u32 slot_id;

	if (!p || !reply || p->fragment == LATER_FRAGMENT || p->quoted)
		return 0;
	if (p->protocol == IPPROTO_TCP && (p->tcp_flags & (TCP_SYN | TCP_ACK)) != TCP_SYN)
		return 0;
	*reply = *p;
	swap_endpoints(reply);
	slot_id = find_local_reply(reply);
	e = entry_at(slot_id);
	if (e && (e->state == STATE_UDP || is_closed(e)))
		delete(slot_id, e->client_port, 0);
	return 0;
}
