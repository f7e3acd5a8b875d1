/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The deny and allow lists. They are consulted only for packets without a connection, because denying a client also deletes its
 * connections.
 */
#pragma once
#include "count.h"

/* Returns the enum access of the packet's source. The match is counted if the source is denied, or if `last` is set. */
GLOBAL int lookup_access(__u32 last)
{
	struct scratch *work = get_scratch(0);
	struct packet *p = get_packet();
	struct listing *found;

	if (!work || !p)
		return ACCESS_UNLISTED;
	work->policy.prefix = 128;
	work->policy.address = p->source;
	found = bpf_map_lookup_elem(&listings, &work->policy);
	if (!found)
		return ACCESS_UNLISTED;
	if (last || found->access == ACCESS_DENIED)
		ADD(found->packets, 1);
	return found->access;
}
