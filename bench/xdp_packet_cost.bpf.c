/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Measures the XDP program's cost per packet of an established flow. The packet is restored before every run, for one flow or for
 * many in turn. `cost_restore` measures only the restoring, and `cost_empty` an empty program.
 *
 * With a tunnel the packet grows, so the next run removes its outer header. `cost_room` only adds and removes that headroom.
 */
#define RELEVO_XDP
#include "balance.h"

#define FRAME 64
#define OUTER 20                /* bytes of an IPv4 header */

struct plan {
	__u32 flows;            /* number of flows used in turn */
	__u32 next;
	__u32 step;             /* stride between flows; coprime to `flows`, to avoid sequential memory access */
	__u32 server;
	__u32 generation;
	__u8 frame[FRAME];        /* Ethernet, IPv4, UDP */
};

struct {
	NUMBER(type, BPF_MAP_TYPE_ARRAY);
	NUMBER(map_flags, BPF_F_MMAPABLE);
	NUMBER(max_entries, 1);
	TYPE(key, __u32);
	TYPE(value, struct plan);
} plans SEC(".maps");

/* Flow `n`: 10.8.0.0/13 and 32 ports. */
INLINE __be32 client_of(__u32 n)
{
	return be32(0x0a080000 + (n >> 5));
}

INLINE __be16 port_of(__u32 n)
{
	return be16(1024 + (n & 31));
}

INLINE struct plan *get_plan(void)
{
	__u32 key = 0;

	return bpf_map_lookup_elem(&plans, &key);
}

INLINE int restore(frame_t *frame, struct plan *plan)
{
	__u64 *to = frame_begin(frame), *from = (void *)plan->frame;
	__u32 n = plan->next;
	struct iphdr *ip;
	int i;

	if ((void *)(to + 8) > frame_end(frame))
		return 0;
#pragma unroll
	for (i = 0; i < 8; i++)
		to[i] = from[i];
	ip = (void *)to + ETHERNET;
	ip->saddr = client_of(n);
	*(__be16 *)(ip + 1) = port_of(n);
	n += plan->step;
	plan->next = n >= plan->flows ? n - plan->flows : n;
	return 1;
}

SEC("xdp")
int cost_empty(struct xdp_md *frame)
{
	return XDP_DROP;
}

SEC("xdp")
int cost_restore(struct xdp_md *frame)
{
	struct plan *plan = get_plan();

	return plan && restore(frame, plan) ? XDP_DROP : XDP_PASS;
}

INLINE int shrink(frame_t *frame)
{
	return (long)frame_end(frame) - (long)frame_begin(frame) <= FRAME || !bpf_xdp_adjust_head(frame, OUTER);
}

SEC("xdp")
int cost_room(struct xdp_md *frame)
{
	struct plan *plan = get_plan();

	if (!plan || !shrink(frame) || !restore(frame, plan))
		return XDP_PASS;
	return bpf_xdp_adjust_head(frame, -OUTER) ? XDP_PASS : XDP_DROP;
}

SEC("xdp")
int cost_forward(struct xdp_md *frame)
{
	struct plan *plan = get_plan();
	struct job job = {};

	if (!plan || !shrink(frame) || !restore(frame, plan))
		return XDP_PASS;
	job.packet = get_packet();
	job.settings = get_settings();
	if (!job.packet || !job.settings)
		return XDP_PASS;
	if (balance(frame, &job) != GO_ON)
		return XDP_PASS;
	return transmit(frame, &job.route);
}

/* Inserts the next flow. */
SEC("xdp")
int cost_fill(struct xdp_md *frame)
{
	struct plan *plan = get_plan();
	struct scratch *work = get_scratch(1);
	__u32 now = (__u32)bpf_jiffies64();
	struct iphdr *ip;

	if (!plan || !work)
		return XDP_PASS;
	ip = (void *)plan->frame + ETHERNET;
	__builtin_memset(&work->fresh, 0, sizeof(work->fresh));
	set_v4(&work->fresh.client, client_of(plan->next));
	set_v4(&work->fresh.virtual, ip->daddr);
	work->fresh.client_port = port_of(plan->next);
	work->fresh.virtual_port = ((__be16 *)(ip + 1))[1];
	work->fresh.protocol = IPPROTO_UDP;
	work->fresh.state = STATE_UDP;
	work->fresh.server = plan->server;
	work->fresh.generation = plan->generation;
	work->fresh.expires = now + (1U << 30);
	plan->next += 1;
	return insert(now, 1) == NOWHERE ? XDP_PASS : XDP_DROP;
}

/* Refreshes the server's entry in `neighbours`, because no TC program does so in this benchmark. */
SEC("xdp")
int cost_neighbour(struct xdp_md *frame)
{
	struct plan *plan = get_plan();
	struct packet *p = get_packet();
	struct server *s;
	struct neighbour *neighbour;

	if (!plan || !p || !parse_ethernet(frame, p))
		return XDP_PASS;
	s = bpf_map_lookup_elem(&servers, &plan->server);
	if (!s)
		return XDP_PASS;
	neighbour = neighbour_of(p, &any_address, &s->address);
	if (!neighbour)
		return XDP_PASS;
	neighbour->source = any_address;
	neighbour->destination = s->address;
	neighbour->interface = frame->ingress_ifindex;
	neighbour->mac_suffix = p->mac_suffix;
	neighbour->lifetime = 1U << 30;
	neighbour->expires = (__u32)bpf_jiffies64() + neighbour->lifetime;
	return XDP_DROP;
}

char license_string[] SEC("license") = "Dual BSD/GPL";
