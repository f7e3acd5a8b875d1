"""Every view shows an address, route or rule as set only if the kernel has it."""

import json
from pathlib import Path

import pytest

from relevo.observe.keepalived_dumps import Statistics, state_dumps
from relevo.observe.keepalived_json import json_dump
from tests.conftest import shell
from tests.unit.in_process_daemon import RunningDaemon
from tests.unit.snmp.sample_node import SampleNode

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

FILE = """
    static_ipaddress {
        10.6.0.1/24 dev eth0
        fd00:4::7/64 dev eth0
    }
    static_routes {
        10.8.0.0/16 via 10.99.0.1 dev eth0
    }
    vrrp_instance V {
        interface eth0
        version 3
        virtual_router_id 41
        advert_int 0.05
        virtual_ipaddress {
            10.4.0.100/24
        }
        virtual_ipaddress_excluded {
            fd00:4::9/64 no_track
        }
        virtual_routes {
            10.5.0.0/16 via 10.4.0.9
            10.7.0.0/16 via 10.99.0.1 dev eth0
        }
        virtual_rules {
            from 10.4.0.100 table 5 priority 77
        }
    }
"""
DISABLE_IPV6 = Path("/proc/sys/net/ipv6/conf/eth0/disable_ipv6")
NOT_SET = "address fd00:4::9/64 dev eth0", "route 10.7.0.0/16 via 10.99.0.1 dev eth0"
STATIC_NOT_SET = "address fd00:4::7/64 dev eth0", "route 10.8.0.0/16 via 10.99.0.1 dev eth0"


def shown_as_set(snapshot):
    """Return the flags of SNMP, keepalived.data and keepalived.json as strings of 1 (set) and 0."""
    agent = SampleNode("global_defs {\nenable_snmp_vrrp\n}\n" + FILE)
    columns, data = agent.columns(snapshot), dict(state_dumps(agent.configuration, snapshot))[""]
    (dumped,) = (each["data"] for each in json.loads(json_dump(agent.configuration, snapshot, Statistics().counters(snapshot))))
    flags = {
        name: [value == 1 for value in columns[f"vrrp{name}Status"]] for name in ("Address", "Route", "Rule", "InstanceVips")
    }
    flags["data"] = ["set" in line.split() for line in data.splitlines() if " scope " in line]
    flags["json"] = [*("set" in line.split() for line in dumped["vips"] + dumped["evips"]), dumped["vipset"]]
    return " ".join("".join(str(int(flag)) for flag in values) for values in flags.values())


def test_rejected_entries_are_not_set_until_the_kernel_accepts_them(tmp_path):
    def not_set(snapshot):
        return [(each.state, each.not_set) for each in snapshot.vrrp.instances], snapshot.vrrp.static_not_set

    shell("ip addr add 10.4.0.1/24 dev eth0")
    DISABLE_IPV6.write_text("1")
    with RunningDaemon(tmp_path, FILE) as daemon:
        rejected = daemon.wait_for(lambda snapshot: not_set(snapshot) == ([("MASTER", NOT_SET)], STATIC_NOT_SET))
        assert shown_as_set(rejected) == "1010 010 1 0 10 100"
        status, explained = daemon.relevo("status", "--all").out, daemon.relevo("explain", "V").out
        assert f"  not set in the kernel: {NOT_SET[1]}\n" in status
        assert f"not set in the kernel: static {STATIC_NOT_SET[0]}\n" in status
        assert f"Not set in the kernel: {', '.join(NOT_SET)}." in explained
        DISABLE_IPV6.write_text("0")
        shell("ip addr add 10.99.0.2/24 dev eth0")
        accepted = daemon.wait_for(lambda snapshot: not_set(snapshot) == ([("MASTER", ())], ()))
        assert shown_as_set(accepted) == "1111 111 1 1 11 111"
        shell("ip link set eth0 down")
        assert shown_as_set(daemon.wait_for_state("FAULT")).endswith(" 0 0 00 000")
