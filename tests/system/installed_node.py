"""The configuration and the network of the node in a booted system."""

from __future__ import annotations

from tests.system.booted import BootedSystem

HELD = 50
CONFIGURATION = """
global_defs {
    lvs_id BOOTED
}
vrrp_instance VI_1 {
    interface eth0
    virtual_router_id 51
    priority 150
    advert_int 0.1
    version 3
    virtual_ipaddress {
        10.5.0.100/24
    }
}
virtual_server 10.5.0.100 80 {
    protocol TCP
    lb_algo rr
    lb_kind NAT
    delay_loop 1
    real_server 10.6.0.2 8000 {
        TCP_CHECK {
            connect_timeout 1
        }
    }
}
"""
NETWORK = """
for side in "client eth0 10.5.0" "server eth1 10.6.0"; do
    set -- $side
    ip netns add $1
    ip link add $2 type veth peer name eth0 netns $1
    ip addr add $3.1/24 dev $2
    ip link set $2 up
    ip -n $1 addr add $3.2/24 dev eth0
    ip -n $1 link set eth0 up
    ip -n $1 link set lo up
    ip -n $1 route add default via $3.1
done
"""


def status(system: BootedSystem) -> str:
    return system.run("relevo status", check=False)
