/* SPDX-License-Identifier: Apache-2.0 */
/*
 * What is known of each source of a service that has limits. The sweep, which sees the whole table every few seconds, counts the open
 * connections anew; what was opened and closed since is added and subtracted. So no entry that vanishes can leave a source with a
 * connection too many for longer. Without a sweep for a while, nothing is refused for what is open.
 */
#pragma once
#include "connection.h"

INLINE struct census *the_census(void)
{
	__u32 key = 0;

	return bpf_map_lookup_elem(&censuses, &key);
}

INLINE void describe_source(__u32 service, const struct limit *l, const struct address *client, struct source_key *key)
{
	key->client.half[0] = client->half[0] & l->mask.half[0];
	key->client.half[1] = client->half[1] & l->mask.half[1];
	key->service = service;
	key->reserved = 0;
}

/* What is known of a client's source for a service; null if there is no memory for it. */
INLINE struct source *source_of(__u32 service, const struct limit *l, const struct address *client, __u32 now, __u32 hz)
{
	struct source fresh = {};
	struct source_key key;
	struct source *found;

	describe_source(service, l, client, &key);
	found = bpf_map_lookup_elem(&sources, &key);
	if (found)
		return found;
	fresh.tokens = (__u64)l->burst * hz;
	fresh.refilled = now;
	bpf_map_update_elem(&sources, &key, &fresh, BPF_NOEXIST);
	return bpf_map_lookup_elem(&sources, &key);
}

/* The source's part in a census, empty if it has none yet. */
INLINE struct share *share_of(struct source *s, __u32 number)
{
	struct share *share = number & 1 ? &s->odd : &s->even;

	if (share->census != number) {
		share->open = share->opened = share->ended = 0;
		share->census = number;
	}
	return share;
}

/* Whether a connection counts as open. A question does while its client may wait for the answer. */
INLINE int is_open(const struct settings *s, const struct connection *c, __u32 now)
{
	if (is_question(c))
		return !is_answered(c) && is_recent(s, c, now);
	return !(c->flags & CONNECTION_TEMPLATE) && (c->flags & CONNECTION_ACTIVE || c->state == STATE_UDP);
}

/* The limits that concern a connection, null if its service does not limit open ones; `service` is then its number. */
INLINE struct limit *limit_of(const struct connection *c, __u32 *service)
{
	__u32 number = c->server;
	struct server *server = bpf_map_lookup_elem(&servers, &number);
	struct limit *l;

	if (!server || server->generation != c->generation)
		return 0;
	*service = server->service;
	l = bpf_map_lookup_elem(&limits, service);
	return l && l->open ? l : 0;
}

/* Notes that a connection was closed, or a question answered. */
NOINLINE int note_end(const struct connection *c)
{
	struct census *census = the_census();
	struct source_key key;
	struct source *s;
	__u32 service;
	struct limit *l = limit_of(c, &service);

	if (!l || !census)
		return 0;
	describe_source(service, l, &c->client, &key);
	s = bpf_map_lookup_elem(&sources, &key);
	if (s)
		ADD(share_of(s, census->begun)->ended, 1);
	return 0;
}
