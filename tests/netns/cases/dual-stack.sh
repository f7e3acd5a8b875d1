#!/bin/bash
# dual_stack: the IPv4 and IPv6 VIPs fail over together, and neighbour caches are updated immediately. The case also covers
# use_vmac, no_accept and reloads.
. "$(dirname "$0")/lib.sh"
V4=10.71.0.9; V6=2001:db8::9
sw; for x in A:1 B:2 C:50; do node ${x%:*} 10.71.0.${x#*:}/24; n ${x%:*} ip addr add 2001:db8::${x#*:}/64 dev eth0 nodad; done
conf() { for x in A:150 B:100; do inst V eth0 51 ${x#*:} "$V4/24"$'\n'"$V6/64" "$(printf '%s\n' 'version 3' 'advert_int 0.2' "$@")" >"$D/${x%:*}.conf"; done; }
count() { n "$1" ip addr show | grep -cE " ($V4|$V6)/"; }
only() { [ "$(count "$1") $(count "$2")" = "2 0" ]; }
reach() { n C timeout 1 bash -c "</dev/tcp/$1/9" 2>&1 | grep -q refused; }
learnt() { [ "$(n C ip neigh show | grep -E "^($V4|$V6) " | grep -c " $1 ")" = 2 ]; }
mac() { n "$1" cat /sys/class/net/eth0/address; }
conf; start A; until_ 30 "has A $V4"; start B; until_ 30 "grep -q 'Entering BACKUP' $D/B.log"
ok "without dual_stack only the first address family is served, as in keepalived" '[ "$(count A)" = 1 ]'
conf dual_stack; hup A; hup B; within 15 "a reload adds the other family" "only A B && reach $V4 && reach $V6"
ok "status lists both VIPs" '"$RELEVO" status V --run-dir "$D/A.run" | grep -q "VIPs $V4/24 $V6/64"'
stop A; within 15 "both VIPs fail over, and the client's neighbour cache is updated" 'only B A && learnt "$(mac B)"'
conf dual_stack use_vmac; hup B; within 15 "both VIPs use the same virtual MAC address" "learnt 00:00:5e:00:01:33 && reach $V4 && reach $V6"
start A; within 30 "both VIPs keep the virtual MAC address after failback" "only A B && reach $V4 && reach $V6 && learnt 00:00:5e:00:01:33"
conf dual_stack use_vmac no_accept; hup A; within 15 "no_accept blocks both VIPs" "! reach $V4 && ! reach $V6"
n C ip neigh flush all; reach $V4; reach $V6; ok "ARP and NDP still resolve both VIPs" 'learnt 00:00:5e:00:01:33'
n A sysctl -qw net.ipv6.conf.all.disable_ipv6=1; within 15 "a master that loses IPv6 releases both VIPs" "only B A && reach $V4 && reach $V6"
