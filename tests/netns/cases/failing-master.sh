#!/bin/bash
# nopreempt with preempt_failing_master: the VIP leaves a master whose script fails, and stays if the script fails on both nodes.
. "$(dirname "$0")/lib.sh"
sw; for x in A:1:150 B:2:100; do IFS=: read -r nd i pr <<<"$x"; node $nd 10.71.0.$i/24; : >"$D/$nd.up"
  { printf 'vrrp_script chk {\n script "/usr/bin/test -e %s"\n interval 0.2\n weight 2\n}\n' "$D/$nd.up"
    inst V eth0 51 $pr 10.71.0.9/24 $'version 3\n advert_int 0.2\n nopreempt\n preempt_failing_master\n track_script {\n chk\n }'; } >"$D/$nd.conf"; done
says() { "$RELEVO" "$2" V --run-dir "$D/$1.run" | grep -q "$3"; }
only() { has "$1" 10.71.0.9 && ! has "$2" 10.71.0.9; }
start A; until_ 30 'has A 10.71.0.9'; start B; within 30 "B reports A as master" 'says B explain "master is 10.71.0.1"'
rm "$D/A.up"; within 15 "the VIP leaves A" 'only B A'
ok "A explains why its priority is 1" 'says A status "priority 1 instead of 150" && says A explain "lowered to 1 during a local failure"'
: >"$D/A.up"; within 15 "A recovers and does not preempt B" 'says A explain nopreempt && only B A'
rm "$D/A.up"; until_ 15 'says A explain "priority is lowered to 1 "'; rm "$D/B.up"
within 15 "the VIP stays when both scripts fail" 'says A explain "10.71.0.2, with priority 1\." && only B A'
: >"$D/A.up"; within 15 "the VIP moves to the first node that recovers" 'only A B'
