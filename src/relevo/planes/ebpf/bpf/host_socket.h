/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Lookups of the host's sockets. A service for many ports may cover the source ports of this node's own connections, such as
 * health checks and DNS queries. The replies to those connections must reach the stack.
 */
#pragma once
#include "netfilter_admit.h"
#include "service.h"

#define SOCKET_CONNECTED 1 /* the kernel's values for these states; an unconnected UDP socket has neither */
#define SOCKET_LISTENING 10

/* Fills in `tuple` for a socket lookup. Returns its length. */
INLINE __u32 fill_socket_tuple(struct bpf_sock_tuple *tuple, const struct packet *p, const struct address *to, __be16 port)
{
	if (is_v4(to)) {
		tuple->ipv4.saddr = get_v4(&p->source);
		tuple->ipv4.daddr = get_v4(to);
		tuple->ipv4.sport = p->source_port;
		tuple->ipv4.dport = port;
		return sizeof(tuple->ipv4);
	}
	put_v6(tuple->ipv6.saddr, &p->source);
	put_v6(tuple->ipv6.daddr, to);
	tuple->ipv6.sport = p->source_port;
	tuple->ipv6.dport = port;
	return sizeof(tuple->ipv6);
}

/* Whether a local socket matches the untranslated TCP segment: a connected socket or, for a SYN, a listening one. */
NOINLINE int is_expected(frame_t *frame, const struct packet *p)
{
	struct bpf_sock_tuple tuple = {};
	struct bpf_sock *socket;
	__u32 length = fill_socket_tuple(&tuple, p, &p->destination, p->destination_port);
	int found;

	socket = bpf_skc_lookup_tcp(frame, &tuple, length, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return 0;
	found = socket->state != SOCKET_LISTENING || p->tcp_flags & TCP_SYN;
	bpf_sk_release(socket);
	return found;
}

/* Whether a local socket is connected to the packet's source. */
NOINLINE int has_connected_socket(frame_t *frame, const struct packet *p)
{
	struct bpf_sock_tuple tuple = {};
	__u32 length = fill_socket_tuple(&tuple, p, &p->destination, p->destination_port), state;
	int is_tcp = p->protocol == IPPROTO_TCP;
	struct bpf_sock *socket;

	if (is_tcp)
		socket = bpf_sk_lookup_tcp(frame, &tuple, length, BPF_F_CURRENT_NETNS, 0);
	else
		socket = bpf_sk_lookup_udp(frame, &tuple, length, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return 0;
	state = socket->state;
	bpf_sk_release(socket);
	return is_tcp ? state != SOCKET_LISTENING : state == SOCKET_CONNECTED;
}

/*
 * Whether a packet to service `number` is a reply to one of this node's own connections. At TC, such a packet gets a ticket, so that the
 * netfilter program leaves it in the stack. Single ports need no lookup, because the daemon reserves them (ephemeral_ports.py).
 */
INLINE int accept_host_reply(frame_t *frame, const struct packet *p, __u32 number)
{
	struct service *service;

	if (p->protocol == IPPROTO_TCP && !(p->tcp_flags & TCP_ACK))
		return 0;
	service = service_at(number);
	if (!service || (service->port == p->destination_port && !(service->flags & SERVICE_RANGE)))
		return 0;
	if (!has_connected_socket(frame, p))
		return 0;
#ifndef RELEVO_XDP
	if (frame->ifindex != LOOPBACK)
		bpf_set_hash(frame, issue_ticket(HOST_REPLY));
#endif
	return 1;
}
