#!/bin/bash
# The master's interface loses its own address (network manager, ip addr flush) while the link stays up.
. "$(dirname "$0")/lib.sh"
sw; for x in A:1:150 B:2:100; do IFS=: read -r nd i pr <<<"$x"; node $nd 10.71.0.$i/24; inst V eth0 51 $pr 10.71.0.9/24 >"$D/$nd.conf"; done
start A; start B; within 15 "A is master" 'has A 10.71.0.9'; sleep 2
n A ip addr flush dev eth0
within 8 "A cannot send adverts: B is master, and A has released the VIP" 'has B 10.71.0.9 && ! has A 10.71.0.9'
n A ip addr add 10.71.0.1/24 dev eth0
within 10 "the address of A is restored: only A is master" 'has A 10.71.0.9 && ! has B 10.71.0.9'
stop A; within 5 "after a stop A still has its own address" 'has A 10.71.0.1'; ok "A no longer has the VIP" '! has A 10.71.0.9'
