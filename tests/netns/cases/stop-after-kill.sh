#!/bin/bash
# After a kill of all processes, relevo stop removes the VIP with its routes, rules and no_accept table, and leaves the static address.
. "$(dirname "$0")/lib.sh"
sw; node A 10.71.0.1/24
{ printf 'static_ipaddress {\n  10.71.0.5/24 dev eth0\n}\n'
  inst V eth0 51 100 10.71.0.9/24 $'version 3\n no_accept\n advert_int 0.1\n virtual_routes {\n 10.9.0.0/24 via 10.71.0.2 dev eth0\n }\n virtual_rules {\n from 10.71.0.9 lookup 5\n }'; } >"$D/A.conf"
relevo() { n A "$RELEVO" "$@" --run-dir "$D/A.run"; }
entries() { { n A ip route; n A ip rule; } | grep -cE '10.9.0.0/24|lookup 5'; }
is_master() { has A 10.71.0.9 && [ "$(entries)" = 2 ] && relevo status | grep -q MASTER; }
start A; within 30 "the node is master" is_master
p=$(cat "$D/A.pid"); kill -STOP "$p"; kill -9 $(pgrep -P "$p") "$p"; until_ 5 "! kill -0 $p"
ok "the kill leaves the VIP" 'has A 10.71.0.9'
ok "the kill leaves the no_accept table" 'n A nft list table inet relevo'
ok "relevo stop succeeds" relevo stop
ok "the VIP, the route and the rule are removed" '! has A 10.71.0.9 && [ "$(entries)" = 0 ]'
ok "the no_accept table is removed" '! n A nft list table inet relevo'
ok "the other addresses stay" 'has A 10.71.0.1 && has A 10.71.0.5'
ok "a second relevo stop finds no daemon" '! relevo stop && relevo stop 2>&1 | grep -q "no daemon is running"'
start A; within 30 "the node is master again" is_master; stop A
ok "a clean stop leaves nothing to remove" '! relevo stop'
