/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Exports connections for connection sync. The programs write entries in wire format to a ring, and the daemon packs them into
 * messages. A connection is synced by IPVS's rule (by packet count, by time since the last sync, or both), with five
 * differences:
 *
 * - A connection in use is synced again at the first packet after half of its timeout, so that peers do not expire it.
 * - A connection that this node has never synced, because the ring was full or it came from a peer, is synced at its next packet.
 * - A FULLNAT connection is synced as soon as it is established, so that the peers reserve its source port.
 * - A template is synced at most once a second.
 * - While the master changes (SETTING_SYNC_EAGER), a connection is synced at its first packet and at every change of state.
 */
#pragma once
#include "connection.h"
#include "service.h"

#define SYNC_IMPORTED 0x0020
#define SYNC_NO_OUTPUT 0x0080
#define SYNC_INACTIVE 0x0100
#define SYNC_TEMPLATE 0x1000
#define SYNC_METHOD_TUN 2
#define SYNC_METHOD_DR 3

#define SYNC_HEAD __builtin_offsetof(struct sync_entry, addresses)
#define SYNC_V4 (SYNC_HEAD + 3 * 4)
#define SYNC_V6 (SYNC_HEAD + 3 * 16)

#define LAST_SYNC_RETRIES 3
#define LAST_SYNC_TICK_BITS 14
#define TICKS_MAX (1 << (LAST_SYNC_TICK_BITS - 1)) /* half of the range: longer times are clamped to it */
#define MAX_TICK_SKEW 4                     /* another CPU's clock may be ahead by this much */

/* Returns the time `now` as `last_sync` stores it; never 0. */
INLINE __u16 last_sync_time(const struct settings *s, __u32 now)
{
	__u16 time = (__u16)(now >> (s->tick_shift & 31)) << 2;

	return time ? time : 1 << 2;
}

INLINE __u32 ticks_since(__u16 last_sync, __u16 time)
{
	__u32 ticks = (__u16)(time - (last_sync & ~LAST_SYNC_RETRIES)) >> 2;

	return ticks < (1 << LAST_SYNC_TICK_BITS) - MAX_TICK_SKEW ? ticks : 0;
}

INLINE __u32 in_ticks(const struct settings *s, __u32 jiffies)
{
	__u32 ticks = jiffies >> (s->tick_shift & 31);

	return ticks < TICKS_MAX ? ticks : TICKS_MAX;
}

INLINE __u32 sync_flags(const struct connection *e, const struct server *s)
{
	__u32 flags = 0;

	if (s->forwarding == FORWARDING_DR)
		flags = SYNC_METHOD_DR;
	else if (s->forwarding == FORWARDING_TUN)
		flags = SYNC_METHOD_TUN;
	if (e->flags & CONNECTION_TEMPLATE)
		return flags | SYNC_TEMPLATE | SYNC_INACTIVE;
	if (s->forwarding == FORWARDING_DR || s->forwarding == FORWARDING_TUN)
		flags |= SYNC_NO_OUTPUT;
	return e->flags & CONNECTION_ACTIVE ? flags : flags | SYNC_INACTIVE;
}

INLINE void write_sync_addresses(struct sync_entry *entry, const struct connection *e, const struct server *s, __be32 mark)
{
	__be32 *v4 = (__be32 *)entry->addresses;

	if (is_v4(&e->client)) {
		entry->type = 0;
		entry->length = be16(SYNC_V4);
		v4[0] = get_v4(&e->client);
		v4[1] = get_v4(&e->virtual);
		v4[2] = get_v4(&s->address);
		return;
	}
	entry->type = 1;
	entry->length = be16(SYNC_V6);
	put_v6(v4, &e->client);
	put_v6(v4 + 4, &e->virtual);
	put_v6(v4 + 8, &s->address);
	if (mark && (e->flags & CONNECTION_TEMPLATE)) { /* as IPVS writes it: the mark, then zeros */
		v4[4] = mark;
		v4[5] = v4[6] = v4[7] = 0;
	}
}

/* Whether only the template of this connection is synced (sync_persist_mode). */
INLINE bool template_suffices(const struct settings *s, const struct connection *e)
{
	return s->flags & SETTING_SYNC_TEMPLATES_ONLY && !(e->flags & CONNECTION_TEMPLATE) && persistence_of(e);
}

INLINE bool is_half_open(__u8 state)
{
	return state == STATE_SYN_RECV || state == STATE_SYNACK;
}

/* The idle jiffies that an entry reports. From them, a peer determines whether its connection on the same ports is newer. */
INLINE __u32 reported_idle(const struct settings *s, const struct connection *e, __u32 now)
{
	return e->flags & (CONNECTION_TEMPLATE | CONNECTION_ACTIVE) || e->state == STATE_UDP || !is_idle(s, e, now) ? 0 : idle(s, e, now);
}

INLINE long output_entry(struct sync_entry *entry)
{
	return entry->type ? bpf_ringbuf_output(&sync_ring, entry, SYNC_V6, 0) : bpf_ringbuf_output(&sync_ring, entry, SYNC_V4, 0);
}

/*
 * Writes a group's template twice: with the firewall mark for IPVS, and then with the address and port of a member. The second
 * form also suits peers that have another mark for the group, or no group.
 */
INLINE long output_group_template(struct sync_entry *entry, const struct service *service, const struct server *s)
{
	__be32 *addresses = (__be32 *)entry->addresses;

	entry->protocol = 0;
	if (!entry->type)
		addresses[1] = entry->mark;
	if (output_entry(entry))
		return 1;
	entry->protocol = service->protocol;
	entry->mark = 0;
	entry->virtual_port = service->port;
	entry->server_port = s->port ? s->port : service->port;
	if (entry->type)
		put_v6(addresses + 4, &service->address);
	else
		addresses[1] = get_v4(&service->address);
	return output_entry(entry);
}

#define SYNC_OPTION_FULLNAT 32

/* Follows the entry of a FULLNAT connection (wire/sync/ipvs_sync.py). The addresses may be of another IP version than the entry's. */
struct fullnat_option {
	__u8 type, length;
	__be16 source_port;
	__be32 source[4], server[4];
};

/* Writes the first `length` bytes of the scratch's `entry`, and its `translation` as an option. `length` must be a constant. */
INLINE long output_with_option(struct scratch *work, __u32 length)
{
	__u32 *record = bpf_ringbuf_reserve(&sync_ring, length + sizeof(struct fullnat_option), 0);
	struct fullnat_option *option;

	if (!record)
		return 1;
	work->entry.length = be16(length + sizeof(*option));
	__builtin_memcpy(record, &work->entry, length);
	option = (void *)record + length;
	option->type = SYNC_OPTION_FULLNAT;
	option->length = sizeof(*option) - __builtin_offsetof(struct fullnat_option, source_port);
	option->source_port = work->translation.local_port;
	put_v6(option->source, &work->translation.local);
	put_v6(option->server, &work->translation.remote);
	bpf_ringbuf_submit(record, 0);
	return 0;
}

INLINE long output_fullnat_entry(struct scratch *work, const struct connection *e, const struct server *s)
{
	translation_of(e, s, &work->translation);
	return work->entry.type ? output_with_option(work, SYNC_V6) : output_with_option(work, SYNC_V4);
}

enum export_result { NOTHING_TO_EXPORT, EXPORTED, RING_FULL };

/* Writes the entry in slot `number` into the ring, using scratch buffer `scratch`. Returns an enum export_result. */
GLOBAL int export_connection(__u32 number, __u32 scratch)
{
	struct settings *settings = get_settings();
	struct scratch *work = get_scratch(scratch);
	struct connection *e = entry_at(number);
	struct service_group *group;
	struct sync_entry *entry;
	struct service *service;
	struct server *s;
	__be32 mark = 0;
	__u32 key, now = (__u32)bpf_jiffies64(), idle_jiffies;
	long failed;

	if (!settings || !work || !e)
		return NOTHING_TO_EXPORT;
	key = e->server;
	s = bpf_map_lookup_elem(&servers, &key);
	if (!s || s->generation != e->generation)
		return NOTHING_TO_EXPORT;
	if (e->flags & CONNECTION_TEMPLATE && is_v4(&e->client) != is_v4(&s->address))
		return NOTHING_TO_EXPORT; /* the addresses of an entry have one IP version */
	key = s->service;
	service = bpf_map_lookup_elem(&services, &key);
	if (!service)
		return NOTHING_TO_EXPORT;
	group = group_of(service, key);
	if (e->flags & CONNECTION_GROUP && !group)
		return NOTHING_TO_EXPORT; /* the service has left the group */
	if (group && (e->flags & CONNECTION_GROUP || !(e->flags & CONNECTION_TEMPLATE)))
		mark = be32(group->mark);
	else if (!service->protocol)
		mark = get_v4(&service->address);
	entry = &work->entry;
	entry->protocol = e->protocol;
	entry->flags = be32(sync_flags(e, s) | (is_unused_import(settings, e) ? SYNC_IMPORTED : 0));
	idle_jiffies = reported_idle(settings, e, now);
	entry->client_port = e->client_port;
	entry->virtual_port = e->virtual_port;
	entry->server_port = server_port(e, s);
	entry->mark = mark;
	if (e->flags & CONNECTION_TEMPLATE) {
		entry->state = be16(e->flags & CONNECTION_ASSURED ? 1 : 0);
		entry->seconds = be32(service->persistence / settings->hz);
		if (!e->virtual_port)
			entry->server_port = 0; /* one template for every port */
	} else {
		entry->state = e->state == STATE_UDP ? 0 : be16(e->state);
		entry->seconds = be32(settings->timeout[e->state & (TIMEOUTS - 1)] / settings->hz - idle_jiffies / settings->hz);
	}
	write_sync_addresses(entry, e, s, mark);
	if (unlikely(e->flags & CONNECTION_GROUP))
		failed = output_group_template(entry, service, s);
	else if (e->flags & CONNECTION_FULLNAT)
		failed = output_fullnat_entry(work, e, s);
	else
		failed = output_entry(entry);
	if (failed)
		return RING_FULL;
	if (!is_half_open(e->state)) /* otherwise it must be synced again once it is established */
		e->last_sync = last_sync_time(settings, now - idle_jiffies);
	return EXPORTED;
}

/* The states that are synced to peers. A half-open connection is not, because it may never be established. */
INLINE bool is_synced_state(__u8 state)
{
	return state == STATE_ESTABLISHED || state == STATE_FIN_WAIT || state == STATE_CLOSE || state == STATE_CLOSE_WAIT ||
	       state == STATE_TIME_WAIT || state == STATE_UDP;
}

INLINE bool can_sync(const struct connection *e, int with_half_open)
{
	return e->flags & CONNECTION_TEMPLATE || is_synced_state(e->state) || (with_half_open && is_half_open(e->state));
}

/* Whether a peer may be able to continue a connection. The server identifies a FULLNAT connection by its source address and port. */
INLINE bool is_transferable(const struct settings *s, const struct connection *e)
{
	if (likely(!(e->flags & CONNECTION_FULLNAT)))
		return 1;
	if (!(s->flags & SETTING_SYNC_FULLNAT) || e->flags & CONNECTION_OWN_ADDRESS)
		return 0;
	return !is_short_flow(e); /* these may occupy all ports, and a peer could not distinguish them from streams */
}

/* The due_* functions return NOT_DUE, 0 for a sync that is due, or the number of the retry. */
#define NOT_DUE (-1)

/*
 * The time-based rule (sync_refresh_period, sync_retries): a sync is due after the period or half of the timeout, whichever is
 * shorter. Within that time there are `sync_retries` retries, in case a message was lost.
 */
INLINE int due_by_time(const struct settings *s, __u16 last_sync, __u32 since, __u32 timeout)
{
	__u32 refresh = in_ticks(s, s->sync_refresh), half = in_ticks(s, timeout) / 2;

	if (since >= (refresh < half ? refresh : half))
		return 0;
	if ((last_sync & LAST_SYNC_RETRIES) >= s->sync_retries || since < (refresh + 7) / 8)
		return NOT_DUE;
	return (last_sync & LAST_SYNC_RETRIES) + 1;
}

INLINE int due_by_count(const struct settings *s, __u16 packets, int last_sync)
{
	__u16 period = s->sync_period, first = s->sync_threshold ? s->sync_threshold : period;

	if (!last_sync && packets > first)
		return 1;
	if (period)
		return packets % period == s->sync_threshold;
	return s->sync_refresh || packets == s->sync_threshold;
}

INLINE int connection_due(const struct settings *s, const struct connection *e, __u16 time, __u32 changed)
{
	__u32 timeout = s->timeout[e->state & (TIMEOUTS - 1)], since = ticks_since(e->last_sync, time);
	int due = 0;

	if (changed && e->state != STATE_ESTABLISHED)
		return 0;
	if (s->flags & SETTING_SYNC_EAGER && !e->last_sync)
		return 0;
	if (changed && e->flags & CONNECTION_FULLNAT)
		return 0;
	if (e->last_sync && since > in_ticks(s, timeout) / 2)
		return 0;
	if (s->sync_refresh && e->last_sync && !changed)
		due = due_by_time(s, e->last_sync, since, timeout);
	return due_by_count(s, e->packets, e->last_sync) ? due : NOT_DUE;
}

/* The rule for a template. One of its connections has just passed a packet, and was also synced if `with_connection`. */
INLINE int template_due(const struct settings *s, const struct connection *t, __u16 time, int with_connection)
{
	__u32 since = ticks_since(t->last_sync, time), timeout;

	if (!t->last_sync)
		return 0;
	if (since < in_ticks(s, s->hz))
		return NOT_DUE;
	timeout = persistence_of(t);
	if (s->sync_refresh)
		return due_by_time(s, t->last_sync, since, timeout);
	return with_connection || since > in_ticks(s, timeout) / 2 ? 0 : NOT_DUE;
}

/* Exports the entry in slot `number` as retry `due`. If the ring is full, the next packet or the daemon tries again. */
INLINE void export_due(__u32 number, struct connection *e, int due)
{
	int result = export_connection(number, 0);

	if (result == EXPORTED) {
		e->last_sync |= due;
	} else if (result == RING_FULL) {
		e->last_sync = 0;
		count(COUNT_SYNC_LOST);
	}
}

INLINE void maybe_sync_template(const struct settings *s, __u32 number, struct connection *t, __u16 time, int with_connection)
{
	int due = template_due(s, t, time, with_connection);

	if (due != NOT_DUE)
		export_due(number, t, due);
}

/* Exports the connection in slot `number`, and its template, if a sync is due. `changed`: the last packet changed its state. */
GLOBAL int maybe_sync(__u32 number, __u32 changed, __u32 now)
{
	struct connection *e = entry_at(number), *template;
	struct settings *settings = get_settings();
	int due;
	__u16 time;

	if (!settings || !e || !can_sync(e, settings->flags & SETTING_SYNC_EAGER))
		return 0;
	time = last_sync_time(settings, now);
	due = connection_due(settings, e, time, changed);
	template = template_of(e, e->control);
	if (!is_transferable(settings, e)) {
		due = changed ? 0 : NOT_DUE; /* only for its template */
	} else if (due != NOT_DUE) {
		if (template_suffices(settings, e) && !(settings->flags & SETTING_SYNC_EAGER))
			e->last_sync = time | due; /* its template is then synced as often as the connection would be */
		else
			export_due(number, e, due);
	}
	if (template)
		maybe_sync_template(settings, e->control - 1, template, time, due != NOT_DUE);
	return 0;
}
