#!/bin/bash
# With delay_loop 600, only the traffic of clients reveals a server that refuses, one that is silent, one with a wrong return
# route, and a service whose servers are all at their uthreshold. An outage of the node's own link removes no server.
# PLANE selects the data plane.
. "$(dirname "$0")/lib.sh"
PLANE=${PLANE:-ebpf}; lb "1 2 3 4"; for i in 1 2 3 4; do serve $i; done
conf() { { printf 'global_defs {\n  data_plane %s\n}\n' "$PLANE"; vi
  printf 'virtual_server 10.72.0.9 80 {\n  delay_loop 600\n  warmup 0\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n'
  for i in 1 2 3 4; do printf '  real_server 10.71.0.1%s 80 {\n    %s\n    TCP_CHECK {\n      connect_timeout 1\n    }\n  }\n' $i "$1"; done
  echo "}"; } >"$D/A.conf"; }
status() { "$RELEVO" status --run-dir "$D/A.run" "$@"; }
removed() { grep -qF "Removing service [10.71.0.1$1]" "$D/A.log"; }
logged() { grep -qF "$1" "$D/A.log"; }
conf ""; start A; within 20 "the first checks pass" 'sleep 1; [ "$(status | grep -c "TCP_CHECK ok")" = 4 ]'
ip netns exec "${P}C" "$PY" "$HERE/clients.py" & clients=$!; PIDS="$PIDS $!"; disown $!

if [ "$PLANE" != ipvs ]; then
  n sw ip link set "${P}Aeth0s" nomaster
  within 20 "the link to all servers fails" 'sleep 1; [ "$(status | grep -cE "handshakes: ([0-9]{3,}|[6-9][0-9]) failed")" = 4 ]'
  n sw ip link set "${P}Aeth0s" master br0
  ok "no server is removed for that" '! logged "Removing service"'
fi

unserve 1; within 20 "the server that refuses is removed" 'removed 1'
ok "its refused handshakes stay visible" 'status | grep -E "10.71.0.11:80 .*DOWN.* [1-9][0-9]* refused"'
n S2 ip addr flush dev eth0; within 20 "the silent server is removed" 'removed 2'

if [ "$PLANE" != proxy ]; then # the proxy's servers need no route to the clients
  n S3 ip route replace default via 10.71.0.99
  within 40 "a wrong return route is a problem" 'grep -q "10.71.0.13:80 passes its health checks.*return route" "$D/A.log"'
  kill -STOP $clients # the two counts are read one after the other, so a SYN in between would count as active
  [ "$PLANE" = ipvs ] || within 5 "status shows its half-open connections apart" 'status | grep -E "10.71.0.13:80 +UP +1 +0 +[1-9]"'
  kill -CONT $clients
  n S3 ip route replace default via 10.71.0.1
  within 20 "the problem is cleared" 'logged "Problem cleared: 10.71.0.13:80"'
fi

conf "uthreshold 1"; hup A
ip netns exec "${P}C" "$PY" -c 'import contextlib, socket, time
held = []
while True:
    with contextlib.suppress(OSError): held = [*held, socket.create_connection(("10.72.0.9", 80), 1)][:500]
    time.sleep(0.1)' & PIDS="$PIDS $!"; disown $!
within 20 "a full service is a problem" 'logged "is refusing new clients: all of its servers have reached"'
ok "it is critical" 'status --problems | grep "^CRITICAL TCP 10.72.0.9:80 is refusing"'
conf ""; hup A; within 30 "the problem is cleared" 'logged "Problem cleared: TCP 10.72.0.9:80 is refusing"'
ok "no healthy server was removed or blamed" '! removed 3 && ! removed 4 && ! logged "10.71.0.14:80 passes"'
