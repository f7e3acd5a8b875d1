/* SPDX-License-Identifier: Apache-2.0 */
/*
 * FULLNAT between IPv4 and IPv6 (RFC 7915; TC only). The connection is looked up as usual, and the packet's IP header is
 * replaced. Options and extension headers are discarded, except for the fragment header.
 *
 * The new endpoints are in `get_icmp_rewrite()` and the new header is built in `get_draft()`, because neither fits on the stack.
 * Headers are stored with a helper, which also updates any packet checksum that the NIC has computed.
 */
#pragma once
#include "reply_headers.h"
#include "fragment.h"
#include "rewrite_icmp.h"

#define GROWTH (sizeof(struct ipv6hdr) - sizeof(struct iphdr))
#define DONT_FRAGMENT 0x4000

/* The header fields that both IP versions have, apart from the addresses. */
struct header {
	__u32 payload;          /* bytes */
	__be16 identification;
	__u16 fragment;         /* flags and offset, in IPv4 format */
	__u8 protocol, ttl, traffic_class;
};

INLINE void draft_v4(struct iphdr *ip, const struct address *from, const struct address *to, const struct header *h)
{
	*(__be16 *)ip = be16(0x4500 | h->traffic_class);
	ip->tot_len = h->payload + sizeof(*ip) > 0xffff ? 0 : be16(h->payload + sizeof(*ip)); /* 0: a GSO packet above 64 KiB */
	ip->id = h->identification;
	ip->frag_off = be16(h->fragment);
	ip->ttl = h->ttl;
	ip->protocol = h->protocol;
	ip->saddr = get_v4(from);
	ip->daddr = get_v4(to);
	ip->check = 0;
	ip->check = header_checksum(ip);
}

INLINE void draft_v6(struct ipv6hdr *ip, const struct address *from, const struct address *to, const struct header *h)
{
	*(__be32 *)ip = be32(6U << 28 | (__u32)h->traffic_class << 20);
	ip->payload_len = h->payload > 0xffff ? 0 : be16(h->payload);
	ip->nexthdr = h->protocol;
	ip->hop_limit = h->ttl;
	put_v6(&ip->saddr, from);
	put_v6(&ip->daddr, to);
}

/* Changes the frame's protocol to the other IP version, and resizes its IP header. */
INLINE int change_version(frame_t *frame, const struct packet *p)
{
	__be16 type = p->family == 4 ? be16(ETH_P_IPV6) : be16(ETH_P_IP);

	return !bpf_skb_change_proto(frame, type, 0) && !bpf_skb_store_bytes(frame, ETHERNET - sizeof(type), &type, sizeof(type), 0);
}

INLINE enum reason store_draft(frame_t *frame, const struct draft *draft, __u32 length)
{
	return bpf_skb_store_bytes(frame, ETHERNET, draft->bytes, length, BPF_F_RECOMPUTE_CSUM) ? DROP_REWRITE : GO_ON;
}

/* -- TCP and UDP ---------------------------------------------------------------------------------------------------- */

#define SUM_STEP 512 /* the most that bpf_csum_diff takes before Linux 6.13 */

/* The sum of the draft's first `length` bytes. */
GLOBAL __u32 sum_payload(__u32 length)
{
	struct draft *draft = get_draft();
	__u32 at, sum = 0;

	if (!draft || length > DRAFT_BYTES)
		return 0;
	__builtin_memset(draft->bytes + length, 0, 3); /* the helper requires whole words */
	for (at = 0; at < DRAFT_BYTES; at += SUM_STEP) {
		__s32 left = length - at;

		__asm__ volatile("" : "+r"(left)); /* keeps the compiler from bounding the loop by `length`, which Linux 6.1 rejects */
		if (left <= 0)
			break;
		sum = bpf_csum_diff(0, 0, draft->bytes + at, LENGTH(left >= SUM_STEP ? SUM_STEP : (left + 3) & ~3, SUM_STEP - 1), sum);
	}
	return sum;
}

/* Adds a checksum to an IPv4 datagram without one, because IPv6 requires it. This is impossible for a fragment (§4.5). */
NOINLINE enum reason complete_checksum(frame_t *frame, const struct packet *p, const struct translation *t, struct draft *draft)
{
	__u32 at = p->l4 + checksum_offset(IPPROTO_UDP), length = p->length - (p->l4 - ETHERNET);
	__sum16 check = 0;

	if (bpf_skb_load_bytes(frame, at, &check, sizeof(check)) || check)
		return GO_ON;
	if (p->fragment != WHOLE)
		return DROP_FRAGMENT;
	if (length > DRAFT_BYTES || bpf_skb_load_bytes(frame, p->l4, draft->bytes, LENGTH(length, 0x3fff)))
		return DROP_REWRITE;
	check = ~fold_16(sum_payload(length) + sum_pseudo(&t->source, &t->destination, IPPROTO_UDP, length));
	check = check ? check : 0xffff;
	return bpf_skb_store_bytes(frame, at, &check, sizeof(check), BPF_F_RECOMPUTE_CSUM) ? DROP_REWRITE : GO_ON;
}

/* Rewrites the ports and the checksum. Length and protocol contribute equally to both pseudo-headers. */
NOINLINE int nat64_transport(frame_t *frame, const struct packet *p, const struct translation *t)
{
	__u64 addresses = (__u32)~fold_32(sum_address(&p->source) + sum_address(&p->destination));

	addresses += sum_address(&t->source) + sum_address(&t->destination);
	return correct_checksum(frame, p, addresses,
				port_difference(p->source_port, t->source_port) + port_difference(p->destination_port, t->destination_port)) &&
	       write_ports(frame, p, t);
}

/* Converts the IPv4 header in the draft to an IPv6 header (§4.1). */
GLOBAL int draft_as_v6(void)
{
	struct icmp_rewrite *r = get_icmp_rewrite();
	struct draft *draft = get_draft();
	struct packet *p = get_packet();
	struct extension *extension;
	struct header h = {};
	__u16 fragment;

	if (!r || !draft || !p)
		return 0;
	h.traffic_class = ((struct iphdr *)draft->bytes)->tos;
	fragment = be16(((struct iphdr *)draft->bytes)->frag_off);
	h.payload = p->length - (p->l4 - ETHERNET) + (p->fragment ? sizeof(*extension) : 0);
	h.protocol = p->fragment ? IPPROTO_FRAGMENT : p->protocol;
	h.ttl = p->ttl - 1;
	draft_v6((void *)draft->bytes, &r->outer.source, &r->outer.destination, &h);
	extension = (void *)draft->bytes + sizeof(struct ipv6hdr);
	extension->next = p->protocol;
	extension->length = 0;
	extension->offset = be16(fragment << 3 | !!(fragment & MORE_FRAGMENTS));
	extension->identification = p->identification << 16; /* in network order, that is the lower half */
	return 1;
}

/* Converts IPv6 to IPv4 (§5.1). An IPv6 sender never goes below 1280 bytes, so packets up to that size may be fragmented. */
GLOBAL int draft_as_v4(void)
{
	struct icmp_rewrite *r = get_icmp_rewrite();
	struct draft *draft = get_draft();
	struct packet *p = get_packet();
	struct header h = {};

	if (!r || !draft || !p)
		return 0;
	h.traffic_class = be16(*(__be16 *)draft->bytes) >> 4;
	h.payload = p->length - (p->l4 - ETHERNET);
	h.protocol = p->protocol;
	h.ttl = p->ttl - 1;
	if (p->fragment) {
		__u16 offset = be16(((struct extension *)(draft->bytes + sizeof(struct ipv6hdr)))->offset);

		h.identification = p->identification >> 16;
		h.fragment = offset >> 3 | (offset & 1 ? MORE_FRAGMENTS : 0);
	} else if (p->length > MIN_MTU_V6) {
		h.fragment = DONT_FRAGMENT;
	} else {
		h.identification = bpf_get_prandom_u32();
	}
	draft_v4((void *)draft->bytes, &r->outer.source, &r->outer.destination, &h);
	return 1;
}

NOINLINE enum reason nat64_header(frame_t *frame, const struct packet *p, struct draft *draft)
{
	__s32 extra_headers = p->l4 - ETHERNET - ip_header(p);
	int is_v6_fragment = p->family == 6 && p->fragment;

	if (is_v6_fragment && extra_headers != sizeof(struct extension))
		return DROP_FRAGMENT; /* removing other extension headers would invalidate the fragment offsets */
	if (bpf_skb_load_bytes(frame, ETHERNET, draft->bytes, is_v6_fragment ? sizeof(struct ipv6hdr) + sizeof(struct extension) : 8))
		return DROP_REWRITE;
	if ((extra_headers && bpf_skb_adjust_room(frame, -extra_headers, BPF_ADJ_ROOM_NET, BPF_F_ADJ_ROOM_FIXED_GSO)) ||
	    !change_version(frame, p))
		return DROP_REWRITE;
	if (p->family == 6)
		return draft_as_v4() ? store_draft(frame, draft, sizeof(struct iphdr)) : DROP_REWRITE;
	if (!draft_as_v6() || (p->fragment && bpf_skb_adjust_room(frame, sizeof(struct extension), BPF_ADJ_ROOM_NET, 0)))
		return DROP_REWRITE;
	return store_draft(frame, draft, sizeof(struct ipv6hdr) + (p->fragment ? sizeof(struct extension) : 0));
}

/* Returns GO_ON if the translated packet fits its route. Otherwise, sets the route's MTU to the sender's maximum. */
INLINE enum reason fit_other_version(frame_t *frame, const struct packet *p, struct route *route)
{
	__u32 header = p->family == 6 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr) + (p->fragment ? sizeof(struct extension) : 0);
	__u32 growth = header - (p->l4 - ETHERNET);

	/* Use the minimum MTU: IPv6 routers do not fragment, and an error about a fragment would match no connection. */
	if (p->fragment && !p->dont_fragment)
		route->mtu = MIN_MTU_V6;
	if (fits_mtu(frame, p, route, growth))
		return GO_ON;
	if (!p->dont_fragment) {
		route->mtu = MIN_MTU_V6 - GROWTH - sizeof(struct extension);
		return AGAIN_CUT;
	}
	route->mtu -= growth;
	if (p->family == 4 || route->mtu >= MIN_MTU_V6)
		return REFUSED_TOO_BIG;
	route->mtu = MIN_MTU_V6;
	route->through_kernel = 1; /* the kernel fragments it */
	return fits_mtu(frame, p, route, 0) ? GO_ON : REFUSED_TOO_BIG;
}

/* Translates the packet to the endpoints `outer` of the other IP version, if the result fits its route. */
NOINLINE enum reason translate_nat64(frame_t *frame, const struct packet *p, struct route *route)
{
	struct icmp_rewrite *r = get_icmp_rewrite();
	struct draft *draft = get_draft();
	enum reason reason = fit_other_version(frame, p, route);

	if (reason != GO_ON)
		return reason;
	if (!r || !draft)
		return DROP_REWRITE;
	if (p->fragment != LATER_FRAGMENT) {
		if (!nat64_transport(frame, p, &r->outer))
			return DROP_REWRITE;
		if (p->family == 4 && p->protocol == IPPROTO_UDP)
			reason = complete_checksum(frame, p, &r->outer, draft);
	}
	return reason == GO_ON ? nat64_header(frame, p, draft) : reason;
}

/* -- ICMP errors ---------------------------------------------------------------------------------------------------- */

/* An error is rebuilt. It quotes only the IP header and eight bytes, which the receiver needs to find the socket. */
struct error_v4 {
	struct iphdr ip;
	struct icmp_header icmp;
	struct iphdr quoted;
	struct ports ports;
	__be32 sequence;
};

struct error_v6 {
	struct ipv6hdr ip;
	struct icmp_header icmp;
	struct ipv6hdr quoted;
	struct ports ports;
	__be32 sequence;
};

/* Converts an ICMP error to ICMPv6 (§4.2). The type is 0 if there is no equivalent. */
INLINE struct icmp_header as_icmp_v6(const struct icmp_header *icmp)
{
	__u32 mtu = be16(icmp->mtu) + GROWTH;

	if (icmp->type == 11) /* time exceeded */
		return (struct icmp_header){.type = 3, .code = icmp->code};
	if (icmp->type != 3)
		return (struct icmp_header){};
	switch (icmp->code) {
	case 4: /* fragmentation needed */
		return (struct icmp_header){.type = 2, .mtu = be16(mtu > MIN_MTU_V6 ? mtu : MIN_MTU_V6)};
	case 2: /* protocol unreachable */
	case 3: /* port unreachable */
		return (struct icmp_header){.type = 1, .code = 4};
	case 9: /* prohibited */
	case 10:
	case 13:
		return (struct icmp_header){.type = 1, .code = 1};
	}
	return (struct icmp_header){.type = 1}; /* no route */
}

/* Converts an ICMPv6 error to ICMP (§5.2). */
INLINE struct icmp_header as_icmp_v4(const struct icmp_header *icmp)
{
	__u32 mtu = be16(icmp->mtu);

	if (icmp->type == 3) /* time exceeded */
		return (struct icmp_header){.type = 11, .code = icmp->code};
	if (icmp->type == 2) /* packet too big */
		return (struct icmp_header){.type = 3, .code = 4, .mtu = be16((mtu > MIN_MTU_V6 ? mtu : MIN_MTU_V6) - GROWTH)};
	if (icmp->type != 1)
		return (struct icmp_header){};
	switch (icmp->code) {
	case 4: /* port unreachable */
		return (struct icmp_header){.type = 3, .code = 3};
	case 1: /* prohibited */
	case 5:
	case 6:
		return (struct icmp_header){.type = 3, .code = 10};
	}
	return (struct icmp_header){.type = 3, .code = 1}; /* host unreachable */
}

#define RECEIVED_ERROR 128 /* draft offset of the received error's ICMP header, after the new error */

/* Builds the ICMPv6 error for the ICMP error in the draft. Returns false if there is no equivalent. */
GLOBAL int draft_error_v6(void)
{
	struct icmp_rewrite *r = get_icmp_rewrite();
	struct draft *draft = get_draft();
	struct packet *p = get_packet();
	struct header h = {};
	struct error_v4 *previous;
	struct error_v6 *error;

	if (!r || !draft || !p)
		return 0;
	previous = (void *)draft->bytes + RECEIVED_ERROR - sizeof(previous->ip);
	error = (void *)draft->bytes;
	h = (struct header){.payload = be16(previous->quoted.tot_len) - sizeof(previous->quoted), .protocol = p->protocol,
			    .ttl = previous->quoted.ttl};
	draft_v6(&error->quoted, &r->inner.source, &r->inner.destination, &h);
	h = (struct header){.payload = sizeof(*error) - sizeof(error->ip), .protocol = IPPROTO_ICMPV6, .ttl = p->ttl - 1};
	draft_v6(&error->ip, &r->inner.destination, &r->inner.source, &h);
	error->ports = (struct ports){r->inner.source_port, r->inner.destination_port};
	error->sequence = previous->sequence;
	error->icmp = as_icmp_v6(&previous->icmp);
	error->icmp.checksum = ~fold_16((__u32)bpf_csum_diff(0, 0, &error->icmp, sizeof(*error) - sizeof(error->ip), 0) +
					sum_pseudo(&r->inner.destination, &r->inner.source, IPPROTO_ICMPV6, h.payload));
	return error->icmp.type;
}

/* Builds the ICMP error for the ICMPv6 error in the draft. */
GLOBAL int draft_error_v4(void)
{
	struct icmp_rewrite *r = get_icmp_rewrite();
	struct draft *draft = get_draft();
	struct packet *p = get_packet();
	struct header h = {};
	struct error_v6 *previous;
	struct error_v4 *error;

	if (!r || !draft || !p)
		return 0;
	previous = (void *)draft->bytes + RECEIVED_ERROR - sizeof(previous->ip);
	error = (void *)draft->bytes;
	h = (struct header){.payload = be16(previous->quoted.payload_len), .protocol = p->protocol, .ttl = previous->quoted.hop_limit};
	draft_v4(&error->quoted, &r->inner.source, &r->inner.destination, &h);
	h = (struct header){.payload = sizeof(*error) - sizeof(error->ip), .protocol = IPPROTO_ICMP, .ttl = p->ttl - 1};
	draft_v4(&error->ip, &r->inner.destination, &r->inner.source, &h);
	error->ports = (struct ports){r->inner.source_port, r->inner.destination_port};
	error->sequence = previous->sequence;
	error->icmp = as_icmp_v4(&previous->icmp);
	error->icmp.checksum = ~fold_16((__u32)bpf_csum_diff(0, 0, &error->icmp, sizeof(*error) - sizeof(error->ip), 0));
	return error->icmp.type;
}

/*
 * Translates an ICMP error to the other IP version, quoting a packet with the endpoints `inner`. Its source is that packet's
 * destination, because the reporting router has no address of the receiver's IP version. An error that has no equivalent is
 * passed to the stack unchanged.
 */
NOINLINE enum reason nat64_error(frame_t *frame, const struct packet *p)
{
	__u32 previous = p->family == 4 ? sizeof(struct error_v4) - sizeof(struct iphdr) : sizeof(struct error_v6) - sizeof(struct ipv6hdr);
	__u32 length = p->family == 4 ? sizeof(struct error_v6) : sizeof(struct error_v4);
	struct draft *draft = get_draft();

	if (!draft || bpf_skb_load_bytes(frame, p->quoted - ICMP_ERROR_HEADER, draft->bytes + RECEIVED_ERROR, previous))
		return DROP_REWRITE;
	if (!(p->family == 4 ? draft_error_v6() : draft_error_v4()))
		return PASS_PROTOCOL;
	if (!change_version(frame, p) || bpf_skb_change_tail(frame, ETHERNET + length, 0))
		return DROP_REWRITE;
	return store_draft(frame, draft, length);
}
