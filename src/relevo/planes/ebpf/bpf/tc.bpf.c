/* SPDX-License-Identifier: Apache-2.0 */
/* The TC program, at ingress. It handles everything, on every Ethernet device, and forwards GSO packets whole. */
#include "balance.h"
#include "reply.h"

#define TCP_LISTEN 10 /* the kernel's number of the state */

/* Fills in `tuple` for a socket look-up. Returns its length. */
INLINE __u32 describe_ends(struct bpf_sock_tuple *tuple, const struct packet *p, const struct address *to, __be16 port)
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

/* Whether a socket of this node expects the TCP segment as it is: that of its connection or, for a SYN, a listening one. */
NOINLINE int is_expected(frame_t *frame, const struct packet *p)
{
	struct bpf_sock_tuple tuple = {};
	struct bpf_sock *socket;
	__u32 length = describe_ends(&tuple, p, &p->destination, p->destination_port);
	int found;

	socket = bpf_skc_lookup_tcp(frame, &tuple, length, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return 0;
	found = socket->state != TCP_LISTEN || p->tcp_flags & TCP_SYN;
	bpf_sk_release(socket);
	return found;
}

/*
 * A service whose address another node has is closed: its packets only pass through. If the address is already on this node,
 * the node is taking over right now. The local stack would reply with a reset, so the packet is dropped and the client
 * retransmits it. A node that is also a real server has the address always: what the active director sends it is served.
 */
NOINLINE enum reason closed(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;

	if (!is_for_here(frame, p))
		return PASS_CLOSED;
	if (!(p->flags & SETTING_SERVES_ITSELF))
		return DROP_NOT_YET;
	return p->protocol != IPPROTO_TCP || is_expected(frame, p) ? PASS_CLOSED : DROP_NOT_YET;
}

/*
 * Assigns a segment to a server on this node to the socket that listens at the server's address and port; nothing is translated.
 * The kernel's connection then has the virtual address, so replies are sent from it and later segments reach it without help. Until
 * there is a connection, every segment needs the listener: a SYN cookie comes back in an ACK.
 */
NOINLINE void deliver(frame_t *frame, struct job *job)
{
	struct server *s = bpf_map_lookup_elem(&servers, &job->server);
	struct packet *p = job->packet;
	struct bpf_sock_tuple tuple = {};
	struct bpf_sock *socket;
	__u32 length;

	if (!s || p->protocol != IPPROTO_TCP || s->forwarding == FORWARDING_DR || s->forwarding == FORWARDING_TUN)
		return;
	if (!(p->tcp_flags & TCP_SYN) && is_expected(frame, p))
		return;
	length = describe_ends(&tuple, p, &s->address, s->port ? s->port : p->destination_port);
	socket = bpf_sk_lookup_tcp(frame, &tuple, length, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return;
	bpf_sk_assign(frame, socket, 0);
	bpf_sk_release(socket);
}

/* Fragments or drops the packet, or turns it into a reply, by its `reason`. */
NOINLINE int refuse(frame_t *frame)
{
	struct packet *p = the_packet();

	if (!p)
		return TC_ACT_SHOT;
	if (p->reason == AGAIN_CUT && !cut(frame))
		p->reason = p->fragment == LATER_FRAGMENT ? DROP_TOO_BIG : REFUSED_TOO_BIG;
	count(p->reason);
	return p->reason < DROP_TABLE_FULL ? reply(frame) : TC_ACT_SHOT;
}

/*
 * Sends a reply to where the packet came from. For a packet that came by lo, that is by the route: given to the kernel, the reply would
 * count as forwarded, which many firewalls forbid.
 */
NOINLINE int send_back(frame_t *frame, struct job *job)
{
	struct packet *p = job->packet;

	if (frame->ifindex != LOOPBACK && !has_policy(&p->source))
		return bpf_redirect(frame->ifindex, 0);
	return find_route(frame, p, &p->destination, &p->source, &job->route) == GO_ON ? leave(frame, &job->route) : hand_over(frame);
}

/* Packets that are not ours continue to the next program (TC_ACT_UNSPEC, which equals TCX_NEXT). */
INLINE int finish(frame_t *frame, struct job *job, enum reason reason)
{
	if (likely(reason == GO_ON))
		return leave(frame, &job->route);
	if (unlikely(reason == PASS_CLOSED))
		reason = closed(frame, job);
	if (unlikely(reason == PASS_LOCAL))
		deliver(frame, job);
	if (reason < REFUSED_NO_DESTINATION) {
		count(reason);
		if (job->packet->origin >= COPY && reason != PASS_LOCAL) /* it may be another daemon's, and is not the stack's */
			bpf_skb_change_type(frame, PACKET_OTHERHOST);
		return TC_ACT_UNSPEC;
	}
	/* In the map, not as arguments: the verifier then checks the rest once, not once for every path that leads here. */
	job->packet->reason = reason;
	job->packet->mtu = job->route.mtu;
	return refuse(frame) == REPLY_READY ? send_back(frame, job) : TC_ACT_SHOT;
}

#define VLAN_NUMBER 0xfff

/* A tag of VLAN 0 only has a priority (802.1p), and the kernel ignores it. Returns false for other tags. */
INLINE int drop_priority_tag(frame_t *frame)
{
	return !(frame->vlan_tci & VLAN_NUMBER) && !bpf_skb_vlan_pop(frame);
}

/*
 * The origin of a copy whose original the filters have admitted; FINISHED for any other, also for that of another daemon. The copy is
 * signed, and gets the firewall mark: so do the fragments that may be cut from it.
 */
INLINE enum origin redeem(frame_t *frame)
{
	__u32 ticket = frame->hash;
	struct admission *admission = bpf_map_lookup_elem(&admissions, &ticket);
	enum origin origin;

	if (!admission)
		return FINISHED;
	origin = admission->origin;
	if (origin != FINISHED && !admission->admitted) {
		admission->copy_dropped = 1;
		count(DROP_FILTERED);
		return FINISHED;
	}
	frame->mark = admission->mark;
	bpf_map_delete_elem(&admissions, &ticket);
	bpf_set_hash_invalid(frame);
	return origin != FINISHED && sign(frame, origin) ? origin : FINISHED;
}

/* The origin of a frame on lo; FINISHED for one to leave alone. */
NOINLINE enum origin receive(frame_t *frame)
{
	enum origin origin = origin_on_lo(frame);

	if (origin == UNDECIDED)
		origin = redeem(frame);
	if (origin >= COPY)
		bpf_skb_change_type(frame, PACKET_HOST);
	return origin;
}

/* Whether to leave a frame to the stack at once: one for another host, and one of a VLAN, which comes again by the VLAN's interface. */
INLINE int is_foreign(frame_t *frame)
{
	return frame->pkt_type || (frame->vlan_present && !drop_priority_tag(frame));
}

SEC("tc")
int relevo_tc(struct __sk_buff *frame)
{
	struct job job = {};

	job.packet = the_packet();
	job.settings = the_settings();
	if (!job.packet || !job.settings)
		return TC_ACT_UNSPEC;
	job.packet->origin = likely(frame->ifindex != LOOPBACK) ? OUTSIDE : receive(frame);
	if (job.packet->origin == FINISHED || is_foreign(frame))
		return TC_ACT_UNSPEC;
	return finish(frame, &job, balance(frame, &job));
}

#define LATE_LIFE 30 /* seconds: after an older packet nobody asks any more */

/* The daemon runs this on a record of the ring `late`, or on a fragment of it: it comes in by lo as an admitted copy (netfilter_admit.h). */
SEC("tc")
int relevo_resume(struct __sk_buff *frame)
{
	struct late_packet *header = frame_begin(frame);
	struct settings *settings = the_settings();

	if (!settings || (void *)(header + 1) > frame_end(frame))
		return TC_ACT_SHOT;
	frame->mark = header->mark;
	if ((__u32)bpf_jiffies64() - header->admitted > LATE_LIFE * settings->hz || !sign(frame, header->origin) ||
	    bpf_clone_redirect(frame, LOOPBACK, BPF_F_INGRESS))
		count(DROP_LATE);
	return TC_ACT_OK;
}

/* Never called. The compiler lists the types that __sk_buff only points to in the order of their places in its own memory, which is
 * another one now and then. With one of the two described here, the same source gives the same object. */
int name_types(struct bpf_sock *socket)
{
	return 0;
}

char terms[] SEC("license") = "Dual BSD/GPL";
