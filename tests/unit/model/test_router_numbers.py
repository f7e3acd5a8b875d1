"""Hellos distinguish the instances that share a VRID, whatever their names, interfaces and order on each node."""

import pytest

from relevo.config import compile_text
from relevo.node.cluster.hello import pack_routers, unpack_routers


def numbers(*instances):
    text = "".join(
        f"vrrp_instance {name} {{\ninterface {interface}\nvirtual_router_id {vrid}\nvirtual_ipaddress {{\n{vip}\n}}\n}}\n"
        for name, interface, vrid, vip in map(str.split, instances)
    )
    return compile_text(text, "file").configuration.router_numbers()


def test_both_nodes_give_an_instance_the_same_number():
    ours = numbers("A eth0 51 10.0.0.9", "B eth0 51 fe80::9", "C eth1 51 10.0.1.9", "D eth0 52 fe80::8")
    theirs = numbers("d lan 52 fe80::8", "c dmz 51 10.0.1.9", "b lan 51 fe80::9", "a lan 51 10.0.0.9")
    assert ours == {name.upper(): number for name, number in theirs.items()} == {"A": 51, "C": 307, "B": 563, "D": 52}


@pytest.mark.parametrize(("routers", "packed"), [({51, 52}, b"34"), ({307}, b"\x003"), ({52, 563}, b"4\x00\x003")])
def test_step_down_report_has_plain_vrids_unless_they_are_shared(routers, packed):
    assert (pack_routers(routers), unpack_routers(packed)) == (packed, routers)
