#!/bin/sh
# host_warnings.sh PYTHON: print Relevo's IPVS warnings on a host with forwarding disabled, an IPsec policy and a VRF
relevo() { "$python" -m relevo "$@"; }
python=$1
ip link add v0 type veth peer name v1
ip addr add 10.9.0.1/24 dev v0
ip link add red up type vrf table 7
ip link set v0 up master red
echo 0 >/proc/sys/net/ipv4/ip_forward
ip xfrm policy add dir out dst 10.7.0.0/16 tmpl dst 10.9.0.5 proto esp mode tunnel
cat >/run/file.conf <<'END'
global_defs {
  data_plane ipvs
}
virtual_server 10.9.0.1 80 {
  protocol TCP
  lb_kind NAT
  real_server 10.8.0.7 80 {
  }
}
END
echo "== check"
relevo check /run/file.conf
echo "== doctor"
relevo doctor
relevo run -l -f /run/file.conf --run-dir /run/relevo --state-dir /run/state >/run/log 2>&1 &
until relevo status --run-dir /run/relevo 2>/dev/null | grep -q "10.9.0.1:80"; do sleep 0.2; done
echo "== status"
relevo status --run-dir /run/relevo
echo "== log"
cat /run/log
relevo stop --run-dir /run/relevo
wait
