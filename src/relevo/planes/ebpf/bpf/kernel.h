/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The kernel's interface: helpers by number, map definitions, byte order. Only the stable user-space API is used, so the
 * objects need neither kernel headers nor BTF of the machine they run on.
 */
#pragma once
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <linux/types.h>
#include <linux/udp.h>
#include <stdbool.h>

#define SEC(name) __attribute__((section(name), used))
#define INLINE static __attribute__((always_inline)) inline
/*
 * A function that the verifier checks only once. It must check its pointer arguments for null. It cannot take the frame,
 * because a kernel without its own BTF rejects a context argument.
 */
#define GLOBAL __attribute__((noinline))
#define NOINLINE static __attribute__((noinline))
#define likely(x) __builtin_expect(!!(x), 1)
#define unlikely(x) __builtin_expect(!!(x), 0)
/* Keeps the compiler from moving a check away from the access it guards. */
#define barrier() __asm__ volatile("" ::: "memory")
/* Hides the value of `x` from the compiler, so that it does not restructure the code that computes `x`. */
#define OPAQUE(x) __asm__ volatile("" : "+r"(x))
/* Bounds `x` by `mask` in the register that is used next, so that the verifier sees the bound. */
#define BOUND(x, mask) __asm__ volatile("%0 &= %1" : "+r"(x) : "i"(mask))

/* `x`, which is 1 … mask + 1, bounded for the verifier: it accepts it as the length of a helper's buffer. */
#define LENGTH(x, mask)                                                                                               \
	({                                                                                                            \
		__u32 length_ = (x) - 1;                                                                              \
		BOUND(length_, mask);                                                                                 \
		length_ + 1;                                                                                          \
	})

/* The compiler turns a call through such a constant into the instruction "call helper number N", as for libbpf's definitions. */
static void *(*bpf_map_lookup_elem)(void *map, const void *key) = (void *)BPF_FUNC_map_lookup_elem;
static long (*bpf_map_update_elem)(void *map, const void *key, const void *value, __u64 flags) = (void *)BPF_FUNC_map_update_elem;
static long (*bpf_map_delete_elem)(void *map, const void *key) = (void *)BPF_FUNC_map_delete_elem;
static __u32 (*bpf_get_prandom_u32)(void) = (void *)BPF_FUNC_get_prandom_u32;
static __u64 (*bpf_jiffies64)(void) = (void *)BPF_FUNC_jiffies64;
static long (*bpf_spin_lock)(struct bpf_spin_lock *lock) = (void *)BPF_FUNC_spin_lock;
static long (*bpf_spin_unlock)(struct bpf_spin_lock *lock) = (void *)BPF_FUNC_spin_unlock;
static long (*bpf_fib_lookup)(void *ctx, struct bpf_fib_lookup *params, int length, __u32 flags) = (void *)BPF_FUNC_fib_lookup;
static long (*bpf_redirect)(__u32 interface, __u64 flags) = (void *)BPF_FUNC_redirect;
static long (*bpf_clone_redirect)(struct __sk_buff *skb, __u32 interface, __u64 flags) = (void *)BPF_FUNC_clone_redirect;
static __s64 (*bpf_csum_diff)(const void *from, __u32 from_size, const void *to, __u32 to_size, __u32 seed) = (void *)BPF_FUNC_csum_diff;
static long (*bpf_redirect_peer)(__u32 interface, __u64 flags) = (void *)BPF_FUNC_redirect_peer;
static long (*bpf_redirect_map)(void *map, __u64 key, __u64 flags) = (void *)BPF_FUNC_redirect_map;
static long (*bpf_redirect_neigh)(__u32 interface, struct bpf_redir_neigh *neighbour, int length, __u64 flags) = (void *)BPF_FUNC_redirect_neigh;
static long (*bpf_skb_pull_data)(struct __sk_buff *skb, __u32 length) = (void *)BPF_FUNC_skb_pull_data;
static long (*bpf_skb_change_tail)(struct __sk_buff *skb, __u32 length, __u64 flags) = (void *)BPF_FUNC_skb_change_tail;
static long (*bpf_skb_change_proto)(struct __sk_buff *skb, __be16 protocol, __u64 flags) = (void *)BPF_FUNC_skb_change_proto;
static long (*bpf_skb_adjust_room)(struct __sk_buff *skb, __s32 difference, __u32 mode, __u64 flags) = (void *)BPF_FUNC_skb_adjust_room;
static long (*bpf_l4_csum_replace)(struct __sk_buff *skb, __u32 offset, __u64 from, __u64 to, __u64 flags) = (void *)BPF_FUNC_l4_csum_replace;
static long (*bpf_skb_load_bytes)(const void *skb, __u32 offset, void *to, __u32 length) = (void *)BPF_FUNC_skb_load_bytes;
static long (*bpf_skb_store_bytes)(struct __sk_buff *skb, __u32 offset, const void *from, __u32 length, __u64 flags) = (void *)BPF_FUNC_skb_store_bytes;
static struct bpf_sock *(*bpf_sk_lookup_tcp)(void *ctx, struct bpf_sock_tuple *tuple, __u32 size, __u64 netns, __u64 flags) = (void *)BPF_FUNC_sk_lookup_tcp;
static struct bpf_sock *(*bpf_sk_lookup_udp)(void *ctx, struct bpf_sock_tuple *tuple, __u32 size, __u64 netns, __u64 flags) = (void *)BPF_FUNC_sk_lookup_udp;
static struct bpf_sock *(*bpf_skc_lookup_tcp)(void *ctx, struct bpf_sock_tuple *tuple, __u32 size, __u64 netns, __u64 flags) = (void *)BPF_FUNC_skc_lookup_tcp;
static long (*bpf_skb_change_type)(struct __sk_buff *skb, __u32 type) = (void *)BPF_FUNC_skb_change_type;
static long (*bpf_set_hash)(struct __sk_buff *skb, __u32 hash) = (void *)BPF_FUNC_set_hash;
static void (*bpf_set_hash_invalid)(struct __sk_buff *skb) = (void *)BPF_FUNC_set_hash_invalid;
static long (*bpf_skb_change_head)(struct __sk_buff *skb, __u32 length, __u64 flags) = (void *)BPF_FUNC_skb_change_head;
static long (*bpf_skb_vlan_pop)(struct __sk_buff *skb) = (void *)BPF_FUNC_skb_vlan_pop;
static __s64 (*bpf_csum_update)(struct __sk_buff *skb, __wsum difference) = (void *)BPF_FUNC_csum_update;
static long (*bpf_sk_release)(struct bpf_sock *socket) = (void *)BPF_FUNC_sk_release;
static long (*bpf_xdp_adjust_tail)(struct xdp_md *xdp, int difference) = (void *)BPF_FUNC_xdp_adjust_tail;
static long (*bpf_xdp_adjust_head)(struct xdp_md *xdp, int difference) = (void *)BPF_FUNC_xdp_adjust_head;
static long (*bpf_ringbuf_output)(void *ring, void *data, __u64 size, __u64 flags) = (void *)BPF_FUNC_ringbuf_output;
static void *(*bpf_ringbuf_reserve)(void *ring, __u64 size, __u64 flags) = (void *)BPF_FUNC_ringbuf_reserve;
static void (*bpf_ringbuf_submit)(void *data, __u64 flags) = (void *)BPF_FUNC_ringbuf_submit;
static __u64 (*bpf_ktime_get_ns)(void) = (void *)BPF_FUNC_ktime_get_ns;

/* A map definition as libbpf reads it from BTF: a number is the length of an array type. */
#define __uint(name, value) int(*name)[value]
#define __type(name, type) type *name

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the programs support little-endian machines only"
#endif
#define be16(x) __builtin_bswap16(x)
#define be32(x) __builtin_bswap32(x)
#define be64(x) __builtin_bswap64(x)

INLINE bool is_port_unreachable(bool is_ipv6, __u8 type, __u8 code)
{
	return is_ipv6 ? type == 1 && code == 4 : type == 3 && code == 3; /* RFC 4443 §3.1, RFC 792 */
}
