/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Counts how the attempts of a service's clients end. handshake.h counts how its servers respond.
 *
 * A TCP connection has each of two flags until the first of these segments:
 *
 *     CONNECTION_INCOMPLETE   the client continues after its SYN (completed), or the server refuses
 *     CONNECTION_NO_DATA      the server sends data, the server ends the connection (ended without data), or the client does
 */
#pragma once
#include "connection.h"

#define OUTCOME_FLAGS (CONNECTION_INCOMPLETE | CONNECTION_NO_DATA)
#define UPLOAD_PACKETS 8 /* a client that sends more needs no data in return, and the server's ACKs return to the fast path */

/* The counters of the service of a connection, or null if its server was removed. */
INLINE struct outcomes *outcomes_of(const struct connection *e)
{
	struct server *s = bpf_map_lookup_elem(&servers, &e->server);

	return s && s->generation == e->generation ? bpf_map_lookup_elem(&outcomes, &s->service) : 0;
}

#define COUNT_OUTCOME(e, counter)                                                                                     \
	do {                                                                                                          \
		struct outcomes *counters = outcomes_of(e);                                                           \
		if (counters)                                                                                         \
			ADD(counters->counter, 1);                                                                    \
	} while (0)

/* The flags with which a TCP handshake begins. */
INLINE __u16 attempt_flags(const struct connection *e)
{
	return CONNECTION_HANDSHAKE | (e->flags & CONNECTION_NO_OUTPUT ? CONNECTION_INCOMPLETE : OUTCOME_FLAGS);
}

/* Handles the current packet, a client's segment after its SYN. A reset also shows that the client has received a SYN-ACK. */
GLOBAL int track_client_outcome(__u32 slot_id)
{
	struct connection *e = entry_at(slot_id);
	struct packet *p = get_packet();

	if (!e || !p)
		return 0;
	if (change_flags(slot_id, p->tcp_flags & (TCP_FIN | TCP_RST) ? OUTCOME_FLAGS : CONNECTION_INCOMPLETE, 0) & CONNECTION_INCOMPLETE)
		COUNT_OUTCOME(e, completed);
	return 0;
}

/* Handles the current packet, a server's segment other than its SYN-ACK. A peer may have forwarded the data of a synced entry. */
GLOBAL int track_server_outcome(__u32 slot_id)
{
	struct connection *e = entry_at(slot_id);
	struct packet *p = get_packet();
	struct handshakes *h;
	__u32 headers;

	if (!e || !p)
		return 0;
	headers = p->l4 - ETHERNET + p->l4_length;
	if (p->length > headers || e->packets > UPLOAD_PACKETS || e->flags & CONNECTION_FOREIGN) {
		change_flags(slot_id, CONNECTION_NO_DATA, 0);
		return 0;
	}
	if (!(p->tcp_flags & (TCP_FIN | TCP_RST)))
		return 0;
	if ((change_flags(slot_id, OUTCOME_FLAGS, 0) & OUTCOME_FLAGS) != CONNECTION_NO_DATA)
		return 0;
	h = bpf_map_lookup_elem(&handshakes, &e->server);
	if (h)
		ADD(h->ended_without_data, 1);
	return 0;
}

INLINE void track_outcome(const struct packet *p, __u32 slot_id, const struct connection *e, enum direction direction)
{
	if (!(e->flags & OUTCOME_FLAGS) || p->tcp_flags & TCP_SYN)
		return;
	if (direction == TO_SERVER)
		track_client_outcome(slot_id);
	else
		track_server_outcome(slot_id);
}
