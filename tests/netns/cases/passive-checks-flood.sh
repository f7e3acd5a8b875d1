#!/bin/bash
# With DR and sh, forged SYNs reach only the server that has no real client. Then all replies to the client are lost. Neither
# removes a server or raises a problem, and the checks keep their rate limit.
. "$(dirname "$0")/lib.sh"
sw; node A 10.72.0.1/24; mkns C; wire C eth0 "" 10.72.0.50/24
for i in 1 2; do mkns S$i; wire S$i eth0 "" 10.72.0.1$i/24
  n S$i sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2; n S$i ip addr add 10.72.0.9/32 dev lo; serve $i; done
conf() { { printf 'global_defs {\n  data_plane ebpf\n}\n'; inst V eth0 51 255 10.72.0.9/24
  printf 'virtual_server 10.72.0.9 80 {\n  delay_loop 600\n  warmup 0\n  lb_algo %s\n  lb_kind DR\n  protocol TCP\n' "$1"
  for i in 1 2; do printf '  real_server 10.72.0.1%s 80 {\n    TCP_CHECK {\n      connect_timeout 1\n    }\n  }\n' $i; done
  echo "}"; } >"$D/A.conf"; }
relevo() { "$RELEVO" "$1" --run-dir "$D/A.run" "${@:2}"; }
server_of() { relevo trace "$1" 10.72.0.9:80 | grep -oE '10\.72\.0\.1[12]:80' | head -1; }
balancer() { sleep 1; relevo status --json | "$PY" -c "import json, sys
balancer = json.load(sys.stdin)['balancer']; handshakes = [server['handshakes'] for server in balancer['services'][0]['servers']]
sys.exit(not ($1))"; }
quiet() { ! grep -E "Removing service|passes its health checks|is refusing" "$D/A.log"; }
conf sh; start A; within 20 "the service responds" '[[ "$(ask 1)" = S?=1 ]]'
for last in $(seq 100 140); do [ "$(server_of 10.72.0.$last)" != "$(server_of 10.72.0.50)" ] && break; done
began=$SECONDS
ip netns exec "${P}C" "$PY" "$HERE/clients.py" & PIDS="$PIDS $!"; disown $!
ip netns exec "${P}C" "$PY" "$HERE/clients.py" "10.72.0.$last" & FLOOD=$!; PIDS="$PIDS $!"; disown $!
within 6 "the flood triggers four checks" 'balancer "balancer[\"checks_triggered\"] >= 4"'
ok "one server has only failures" 'balancer "any(each[\"failed\"] > 1000 and not each[\"succeeded\"] for each in handshakes)"'
ok "their intervals double from 5 s" '[ $((SECONDS - began)) -ge $((5 + 10 + 20)) ]'
ok "the flood removes no server and raises no problem" quiet

kill $FLOOD; conf rr; hup A
for i in 1 2; do n S$i ip route add blackhole 10.72.0.50; done
within 6 "the handshakes of both servers fail" 'balancer "all(each[\"confirmed\"] > 600 for each in handshakes)"'
for i in 1 2; do n S$i ip route del blackhole 10.72.0.50; done
within 6 "both servers work again" 'balancer "all(each[\"succeeded\"] > 500 for each in handshakes)"'
ok "the outage removes no server and raises no problem" quiet
