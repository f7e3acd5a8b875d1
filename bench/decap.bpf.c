/* SPDX-License-Identifier: Apache-2.0 */
/* Runs on a real server: removes the outer header of an IPv4-in-IPv4 packet. */
#include "kernel.h"

SEC("tc")
int unwrap(struct __sk_buff *skb)
{
	void *begin = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct iphdr *ip = begin + sizeof(struct ethhdr);

	if ((void *)(ip + 1) > end || skb->protocol != be16(ETH_P_IP) || ip->protocol != IPPROTO_IPIP)
		return TC_ACT_UNSPEC;
	return bpf_skb_adjust_room(skb, -(int)sizeof(*ip), BPF_ADJ_ROOM_MAC, 0) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

char license_string[] SEC("license") = "Dual BSD/GPL";
