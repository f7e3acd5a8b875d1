"""Behind Net-SNMP's snmpd, Relevo serves the same variables and sends the same traps as keepalived with the same file.

keepalived runs virtual servers only on a kernel with IPVS, so ``tests/uml`` runs that test.
"""

from __future__ import annotations

import contextlib
import re
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.snmp import mibs
from tests.conftest import shell
from tests.interop.either_daemon import program_of
from tests.interop.keepalived_checks import skip_without_ipvs
from tests.interop.net_snmp import CHECK, KEEPALIVED_MIB, RFC2787, RFC6527, VRRP, SnmpHost, Trap
from tests.support.site import Node, Site

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

DIFFERENCES = Path(__file__).parents[2] / "docs" / "reference" / "keepalived-differences.md"
COLUMNS = {
    "".join(f".{number}" for number in (*table.oid, column.number)): column
    for subtree in mibs.SUBTREES
    for table in subtree.tables
    for column in table.columns
}
DOCUMENTED = {
    "version",
    "vrrpAddressAdvertising",
    "vrrpOperMasterIpAddr",
    "lvsSyncDaemonTTL",
    "lvsSyncDaemonMcastGroupAddrType",
    "lvsSyncDaemonMcastGroupAddrValue",
}
"""The variables that differ with the files below."""
ADDED_AFTER_2_2_7 = re.compile(r"(Script|Up|Down)Path|Script\w+Usec|Rate\w+64|ChecksumAsV2|NotRunCheckers")
"""The installed keepalived may not have these variables. ``test_snmp_objects`` checks their values."""

VRRP_FILE = """
global_defs {
    router_id lb1
    script_user root
    enable_script_security
    notification_email {
        ops@example.com
        duty@example.com
    }
    notification_email_from lb1@example.com
    smtp_server 127.0.0.1 2525
    smtp_connect_timeout 7
    smtp_alert_vrrp false
    dynamic_interfaces
    enable_snmp_vrrp
    enable_snmp_rfc
    enable_traps
    snmp_socket SOCKET
}
static_ipaddress {
    10.8.0.1/24 dev spare0
}
static_routes {
    10.7.0.0/16 via 10.8.0.2 dev spare0 metric 5 realms 4/5
}
static_rules {
    from 10.6.0.0/16 table 7 priority 100
}
vrrp_script good {
    script "/usr/bin/true with arguments"
    interval 2
    weight 5
}
vrrp_script bad {
    script /usr/bin/false
    weight -3 reverse
    rise 2
    fall 3
}
track_file level {
    file DIRECTORY/level
    init_file 2
    weight 3
}
vrrp_track_process manager {
    process no-such-name
    weight 4
    fork_delay 0.5
}
bfd_instance upstream {
    neighbor_ip 10.9.0.77
    weight 6
}
vrrp_sync_group both {
    group {
        first
        second
    }
    sync_group_tracking_weight
    track_interface {
        spare1 weight 2
    }
    track_script {
        bad
    }
    notify_master "/usr/bin/true group"
}
vrrp_instance first {
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority 100
    authentication {
        auth_type PASS
        auth_pass example
    }
    garp_master_delay 3
    virtual_ipaddress {
        10.9.0.100/24 brd 10.9.0.255 label eth0:a
        10.9.0.99 scope link
    }
    virtual_ipaddress_excluded {
        fd00::9/64
        10.5.0.1 peer 10.5.0.2
    }
    virtual_routes {
        10.1.0.0/16 via 10.9.0.2 src 10.9.0.1 table 7 mtu lock 1400 rtt 300ms initcwnd 10
        10.2.0.0/16 dev eth0
        blackhole 10.3.0.0/16
        10.4.0.0/16 nexthop via 10.9.0.2 dev eth0 weight 2 nexthop via 10.9.0.3 dev eth0 weight 3
    }
    virtual_rules {
        to 10.1.0.0/16 fwmark 5/255 table 7 priority 200
        not from 10.2.0.0/16 to 10.3.0.0/24 iif eth0 uidrange 5-9 priority 201 prohibit
    }
    track_script {
        good weight 7
    }
    track_file {
        level
    }
    track_process {
        manager
    }
    track_bfd {
        upstream
    }
    notify_master "/usr/bin/true master"
    notify_backup /usr/bin/true
    notify_stop /usr/bin/true
    notify /usr/bin/true
}
vrrp_instance second {
    interface eth0
    virtual_router_id 52
    version 3
    advert_int 0.5
    no_accept
    virtual_ipaddress {
        fe80::52
        fd00:1::52/64
    }
}
vrrp_instance alone {
    state MASTER
    interface eth0
    virtual_router_id 53
    version 3
    advert_int 0.2
    priority 200
    unicast_src_ip 10.9.0.1
    unicast_peer {
        10.9.0.53
    }
    promote_secondaries
    track_interface {
        spare0 weight -10 reverse
    }
    virtual_ipaddress {
        10.9.0.153
    }
}
vrrp_instance failed {
    interface unplugged0
    virtual_router_id 54
    version 3
    nopreempt
    virtual_ipaddress {
        10.9.0.154
    }
}
"""
PEER_FILE = """
vrrp_instance first {
    state MASTER
    interface eth1
    virtual_router_id 51
    priority 255
    authentication {
        auth_type PASS
        auth_pass example
    }
    virtual_ipaddress {
        10.9.0.100/24
        10.9.0.99
    }
}
vrrp_instance second {
    state MASTER
    interface eth1
    virtual_router_id 52
    priority 255
    version 3
    advert_int 0.5
    virtual_ipaddress {
        fe80::52
        fd00:1::52/64
    }
}
"""
CHECKER_FILE = """
global_defs {
    router_id lb1
    script_user root
    enable_script_security
    enable_snmp_checker
    enable_traps
    snmp_socket SOCKET
    lvs_timeouts tcp 600 udp 100
    lvs_sync_daemon eth0 id 7 port 8900
}
virtual_server_group shops {
    10.9.1.1-3 443
    10.9.1.9 443
    fwmark 9
}
virtual_server 10.9.0.80 80 {
    protocol TCP
    lb_algo wrr
    lb_kind NAT
    delay_loop 0.2
    retry 1
    delay_before_retry 0.1
    warmup 0.1
    quorum 3
    virtualhost www.example.com
    snmp_name web
    persistence_timeout 50
    persistence_granularity 255.255.255.0
    quorum_down "/usr/bin/true down"
    sorry_server 127.0.0.9 8080
    real_server 127.0.0.1 8001 {
        weight 2
        snmp_name one
        uthreshold 100
        lthreshold 50
        notify_up "/usr/bin/true up"
        TCP_CHECK {
        }
    }
    real_server 127.0.0.1 8002 {
        weight 2
        inhibit_on_failure
        virtualhost two.example.com
        connect_timeout 2
        retry 2
        TCP_CHECK {
        }
    }
    real_server 127.0.0.3 8003 {
    }
}
virtual_server group shops {
    protocol TCP
    lb_algo sh
    sh-port
    lb_kind DR
    omega
    weight 4
    inhibit_on_failure
    real_server 10.9.0.11 443 {
    }
}
virtual_server fwmark 5 {
    lb_algo mh
    mh-fallback
    lb_kind TUN type gue port 6080 csum
    real_server 10.9.0.12 0 {
    }
    real_server 10.9.0.13 0 {
        lvs_method TUN
    }
}
virtual_server fwmark 6 {
    protocol TCP
    lb_kind DR
    real_server 10.9.0.14 {
    }
}
virtual_server fd00::80 53 {
    protocol UDP
    lb_algo rr
    lb_kind NAT
    ops
    alpha
    real_server fd00::11 53 {
    }
}
"""

Observations = dict[str, dict[str, str] | list[Trap]]


def name_of(oid: str) -> str:
    """Return the MIB's name for a variable, followed by its index."""
    prefix = next((prefix for prefix in COLUMNS if oid.startswith(f"{prefix}.")), "")
    return COLUMNS[prefix].name + oid.removeprefix(prefix) if prefix else oid


def comparable_walk(host: SnmpHost, *subtrees: str) -> dict[str, str]:
    """Walk the subtrees. Times, and the counters that depend on time, are reduced to their types."""
    variables = {name_of(oid): value for subtree in subtrees for oid, value in host.walk(subtree).items()}
    timed = re.compile(r"UpTime|AdvertiseRcvd|RcvdAdvertisements")
    return {name: re.sub(r"\d+$", "N", value) if timed.search(name) else value for name, value in variables.items()}


def differences(ours: dict[str, str], theirs: dict[str, str]) -> dict[str, tuple[str | None, str | None]]:
    names = [name for name in ours | theirs if name in theirs or not ADDED_AFTER_2_2_7.search(name)]
    return {name: (ours.get(name), theirs.get(name)) for name in names if ours.get(name) != theirs.get(name)}


def compare(tmp_path: Path, observe: Callable[[SnmpHost, str], Observations], minimum: int) -> None:
    """Run a scenario with each daemon. Every walk must have at least ``minimum`` variables."""
    results = {}
    for daemon in ("keepalived", "relevo"):
        with contextlib.closing(SnmpHost(tmp_path / daemon)) as host:
            host.start_snmptrapd()
            host.start_snmpd()
            results[daemon] = observe(host, daemon)
    failures = []
    for step, theirs in results["keepalived"].items():
        ours = results["relevo"][step]
        if isinstance(ours, dict) and isinstance(theirs, dict):
            assert len(theirs) >= minimum, step
            found = differences(ours, theirs)
            failures += [f"{step}: {name}: {pair}" for name, pair in found.items() if name.partition(".")[0] not in DOCUMENTED]
        elif not theirs or sorted(ours) != sorted(theirs):
            failures += [f"{step}: only Relevo: {trap}" for trap in ours if ours.count(trap) > theirs.count(trap)]
            failures += [f"{step}: only keepalived: {trap}" for trap in theirs if theirs.count(trap) > ours.count(trap)]
            failures += [] if theirs else [f"{step}: keepalived sent no trap"]
    assert not failures, "Relevo, then keepalived:\n" + "\n".join(failures)


def new_traps(host: SnmpHost, seen: list[Trap], count: int) -> list[Trap]:
    """Wait for ``count`` traps after those in ``seen``; add all new ones to that list, and return them."""
    host.wait(lambda: len(host.traps()) >= len(seen) + count, f"{count} traps arrive after {len(seen)}")
    traps = host.traps()[len(seen) :]
    seen += traps
    return traps


@pytest.fixture
def peer(lone_host: None, tmp_path: Path) -> Iterator[Node]:
    """keepalived on another host, to which eth1 moves."""
    with Site(tmp_path, nodes=0, has_client=False) as site:
        host = site.add_host("peer")
        shell(f"ip link set eth1 netns {host.path}")
        host.ip("addr add 10.9.0.2/24 dev eth1", "addr add fe80::2/64 dev eth1 nodad", "link set eth1 addrgenmode none up")
        node = site.add_daemon(host, "10.9.0.2", program_of("keepalived", "--vrrp"))
        node.file.write_text(PEER_FILE)
        yield node


def test_vrrp_variables_and_failover_traps_match_keepalived(tmp_path: Path, peer: Node) -> None:
    for command in (
        "addr flush dev eth0",
        "link set eth0 addrgenmode none",
        "addr add 10.9.0.1/24 dev eth0",
        "addr add fe80::1/64 dev eth0 nodad",
        "link add spare0 up type veth peer name spare1",
        "link set spare1 up",
        "link add unplugged0 up type veth peer name unplugged1",
        "addr add 10.9.9.1/24 dev unplugged0",
    ):
        shell(f"ip {command}")

    def observe(host: SnmpHost, daemon: str) -> Observations:
        peer.start()
        host.wait(lambda: peer.log_since_start().count("Entering MASTER") == 2, "the peer becomes master")
        host.start_daemon(daemon, VRRP_FILE.replace("DIRECTORY", str(tmp_path)))
        host.wait_for(f"{VRRP}.3.1.4.3", "INTEGER: 2")  # the third instance is master
        host.wait_for(f"{VRRP}.9.1.6.2", "INTEGER: 2")  # the second script has failed
        host.wait_for(f"{RFC6527}.1.1.1.1.3.{socket.if_nametoindex('eth0')}.51.1", "Hex-STRING: 0A 09 00 02")  # the master
        seen: list[Trap] = []
        observed: Observations = {"backup": comparable_walk(host, KEEPALIVED_MIB, RFC2787, RFC6527)}
        observed["start"] = new_traps(host, seen, 7)
        peer.stop()
        observed["failover"] = new_traps(host, seen, 6)
        observed["master"] = comparable_walk(host, KEEPALIVED_MIB, RFC2787, RFC6527)
        host.stop("daemon")
        observed["stop"] = new_traps(host, seen, 5)
        return observed

    compare(tmp_path, observe, minimum=500)


@pytest.mark.full
def test_server_variables_and_traps_match_keepalived(tmp_path: Path) -> None:
    skip_without_ipvs()
    shell("ip addr add 10.9.0.1/24 dev eth0")
    shell("ip addr add fd00::1/64 dev eth0 nodad")

    def observe(host: SnmpHost, daemon: str) -> Observations:
        seen: list[Trap] = []
        with socket.create_server(("127.0.0.1", 8001), backlog=4096) as first:
            with socket.create_server(("127.0.0.1", 8002), backlog=4096):
                host.start_daemon(daemon, CHECKER_FILE)
                observed: Observations = {"start": new_traps(host, seen, 5)}
                observed["all up"] = comparable_walk(host, KEEPALIVED_MIB)
            observed["server failure"] = new_traps(host, seen, 1)
            observed["one down"] = comparable_walk(host, CHECK)
            first.close()
            observed["lost quorum"] = new_traps(host, seen, 2)
            observed["sorry server"] = comparable_walk(host, CHECK)
        with socket.create_server(("127.0.0.1", 8001), backlog=4096):
            observed["recovery"] = new_traps(host, seen, 2)
            host.stop("daemon")
        observed["stop"] = new_traps(host, seen, 12)  # seven live servers and five services
        return observed

    compare(tmp_path, observe, minimum=600)


def test_every_difference_is_documented() -> None:
    assert [name for name in DOCUMENTED if f"`{name}`" not in DIFFERENCES.read_text()] == []
