#!/bin/bash
# Edge cases that need a real kernel: the primary address of a subnet is removed, the firewall ruleset is flushed, a VIP on a
# macvlan triggers an ARP request, adverts use another host's source address, and the address owner of a VIP returns.
. "$(dirname "$0")/lib.sh"
sw; node A 10.71.0.1/24; node R 10.71.0.2/24; fast=$'version 3\n  advert_int 0.2'
n A sysctl -qw net.ipv4.conf.all.promote_secondaries=0 net.ipv4.conf.eth0.promote_secondaries=0
{ inst V eth0 51 100 10.71.0.9/24 "$fast"$'\n  promote_secondaries\n  no_accept'
  inst M eth0 52 100 10.71.0.10/32 "$fast"$'\n  use_vmac'
  inst S eth0 53 100 10.71.0.11/24 "$fast"$'\n  mcast_src_ip 10.71.0.77'; } >"$D/A.conf"
start A; within 30 "A is master of all instances" 'has A 10.71.0.9 && has A 10.71.0.10 && has A 10.71.0.11'

ok "adverts use mcast_src_ip as their source" 'n R "$PY" -c "
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_RAW, 112); s.settimeout(5)
s.setsockopt(0, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(\"224.0.0.18\") + socket.inet_aton(\"10.71.0.2\"))
assert \"10.71.0.77\" in [s.recvfrom(99)[1][0] for _ in range(9)]"'

n A ip neigh flush all; n R ip neigh flush all
n A "$PY" -c 'import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("10.71.0.10", 0)); s.sendto(b"", ("10.71.0.2", 9))'
within 5 "A sends ARP requests from its own address" 'n R ip neigh show 10.71.0.1 | grep -q lladdr'

n A sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.vrrp/52.rp_filter=0; n R ip neigh flush all
refuses() { n R "$PY" -c 'import socket; socket.create_connection(("10.71.0.10", 9), 0.5)' 2>&1 | grep -q ConnectionRefused; }
within 2 "a VIP on a macvlan answers although rp_filter is strict for all" refuses
n A sysctl -qw net.ipv4.conf.all.rp_filter=0

drops() { n A nft list ruleset | grep -q drop; }
within 5 "no_accept installs its rules" drops; n A nft flush ruleset
within 10 "the rules return after a flush" drops
within 10 "the repair is logged" 'grep -q "nftables rules: restored them" "$D/A.log"'

n A ip addr add 10.71.0.33/24 dev eth0; n A ip addr del 10.71.0.1/24 dev eth0
ok "the host keeps its new address when the primary address is removed" 'has A 10.71.0.33'

within 10 "A is still master" 'has A 10.71.0.9'
n R ip addr add 10.71.0.9/24 dev eth0; inst V eth0 51 255 10.71.0.9/24 "$fast"$'\n  mcast_src_ip 10.71.0.9' >"$D/R.conf"; start R
within 30 "A releases the VIP when the address owner returns" '! has A 10.71.0.9'

stop A; within 10 "promote_secondaries is restored" '[ "$(n A sysctl -n net.ipv4.conf.eth0.promote_secondaries)" = 0 ]'
