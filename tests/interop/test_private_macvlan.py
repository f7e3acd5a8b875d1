"""The macvlan of ``use_vmac`` is private and up on a backup, as keepalived's, and a backup sends nothing through it."""

from __future__ import annotations

import contextlib
import errno
import json
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from relevo.errors import ControlError
from tests.conftest import program
from tests.interop.pair import AH, VrrpNode, VrrpPair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

MACVLAN = "vrrp.51"
FAST = {"version": 3, "interval": 0.1}
KINDS = {
    "ipv4": {**FAST, "more": "use_vmac"},
    "ipv6": {**FAST, "more": "use_vmac", "ipv6": True},
    "xmit-base": {**FAST, "more": "use_vmac\nvmac_xmit_base"},
    "unicast": {**FAST, "more": "use_vmac\nvmac_xmit_base", "unicast": True},
    "ah": {"version": 2, "interval": 1, "more": f"use_vmac\n{AH}"},
}
SLOW_UNICAST = {**KINDS["unicast"], "interval": 1}
PROGRAMS = [("keepalived", "relevo"), ("relevo", "keepalived"), ("relevo", "relevo")]
SPLIT = "nft table netdev split { chain ingress { type filter hook ingress device eth0 priority 0; policy drop; }; }"

MakePair = Callable[[tuple[str, str], str], VrrpPair]


@pytest.fixture
def make_pair(tmp_path: Path) -> Iterator[MakePair]:
    with contextlib.ExitStack() as stack:

        def make(programs: tuple[str, str], kind: str) -> VrrpPair:
            return stack.enter_context(VrrpPair(tmp_path, programs, **(SLOW_UNICAST if kind == "slow-unicast" else KINDS[kind])))

        yield make


def add_keyword(node: VrrpNode, line: str) -> None:
    node.edit("use_vmac", f"use_vmac\n{line}")


def run(node: VrrpNode, command: str) -> str:
    return node.host.run(*command.split())


def macvlans(node: VrrpNode) -> list[tuple[int, str]]:
    """Return the index and the mode of each macvlan."""
    links = json.loads(run(node, "ip -json -details link show type macvlan"))
    return [(link["ifindex"], link["linkinfo"]["info_data"]["mode"]) for link in links if link]


def link_state(node: VrrpNode) -> tuple[bool, int]:
    """Return whether the macvlan is up, and the number of frames that it has sent."""
    (link,) = json.loads(run(node, f"ip -json -statistics link show {MACVLAN}"))
    return "UP" in link["flags"], link["stats64"]["tx"]["packets"]


def wait_for_adverts(node: VrrpNode, count: int) -> None:
    """Wait until Relevo has received this many further adverts."""

    def received() -> int:
        with contextlib.suppress(ControlError, IndexError):
            return node.snapshot().vrrp.instances[0].adverts_received
        return 0

    wanted = received() + count
    wait_until(lambda: received() >= wanted, 20, lambda: f"{count} adverts arrive\n{node.log()}", interval_s=0.1)


def preempt(pair: VrrpPair) -> None:
    high, _ = pair.nodes
    high.start()
    pair.wait_for_holder(high, 12)


def matrix() -> Iterator[Any]:
    for kind in KINDS:
        for programs in PROGRAMS if kind in ("ipv4", "ipv6") else PROGRAMS[:1]:
            is_quick = (kind, programs) == ("ipv4", PROGRAMS[0])
            yield pytest.param(programs, kind, id=f"{kind}-{'-over-'.join(programs)}", marks=() if is_quick else pytest.mark.full)


@pytest.mark.parametrize(("programs", "kind"), list(matrix()))
def test_master_steps_down_when_it_is_preempted_and_after_a_split_brain(
    make_pair: MakePair, programs: tuple[str, str], kind: str
) -> None:
    pair = make_pair(programs, kind)
    high, low = pair.nodes
    low.start()
    pair.wait_for_holder(low, 12)
    assert [mode for _, mode in macvlans(low)] == ["private"]
    preempt(pair)
    run(low, SPLIT)
    wait_until(low.has_vip, 12, "both nodes are master", interval_s=0.01)
    run(low, "nft delete table netdev split")
    pair.wait_for_holder(high, 12)
    assert (high.refused(), low.refused()) == ({}, {}), pair.logs()


@pytest.mark.parametrize("kind", ["ipv4", pytest.param("ipv6", marks=pytest.mark.full)])
@pytest.mark.parametrize("successor", ["keepalived", pytest.param("relevo", marks=pytest.mark.full)])
def test_macvlan_of_a_killed_master_is_adopted_by_the_other_program(make_pair: MakePair, successor: str, kind: str) -> None:
    pair = make_pair(("keepalived", "relevo" if successor == "keepalived" else "keepalived"), kind)
    _, node = pair.nodes
    node.start()
    pair.wait_for_holder(node, 12)
    ((index, _),) = macvlans(node)
    node.kill()
    assert node.has_vip()
    node.use(successor)
    node.start()
    preempt(pair)
    pair.nodes[0].stop()
    pair.wait_for_holder(node, 12)
    assert macvlans(node) == [(index, "private")]


@pytest.mark.full
@pytest.mark.parametrize("kind", ["ipv4", "ipv6"])
def test_keepalived_starts_after_the_kill_of_a_backup(make_pair: MakePair, kind: str) -> None:
    pair = make_pair(("keepalived", "relevo"), kind)
    high, low = pair.nodes
    preempt(pair)
    low.start()
    wait_for_adverts(low, 1)
    before = macvlans(low)
    low.kill()
    low.use("keepalived")
    low.start()
    high.stop()
    pair.wait_for_holder(low, 12)
    if kind == "ipv4":  # a macvlan that is down is not adopted
        assert macvlans(low) == before


def reaches_vip(pair: VrrpPair) -> bool:
    """Return whether a node responds to the client. The limit is below the 5 s after which the client would repeat its ARP."""
    with pair.client.socket() as sock:
        sock.settimeout(4)
        return sock.connect_ex((pair.vip, 9)) == errno.ECONNREFUSED


def test_switch_follows_keepalived_after_the_stop_of_a_master(make_pair: MakePair) -> None:
    """The successor announces the VIP only at its takeover, and its adverts do not have the virtual MAC address."""
    pair = make_pair(("relevo", "keepalived"), "slow-unicast")
    high, low = pair.nodes
    add_keyword(low, "garp_master_delay 0")
    high.start()
    pair.wait_for_holder(high, 12)
    low.start()
    low.wait_for_log("Entering BACKUP STATE", 12)
    pair.wait_for_holder(high, 12)
    assert reaches_vip(pair)
    # Without the successor's advert, the master still has the VIP when it is announced. Otherwise that would be a race.
    run(high, "nft table ip late { chain input { type filter hook input priority 0; ip protocol 112 drop; }; }")
    high.stop()
    pair.wait_for_holder(low, 12)
    assert reaches_vip(pair), pair.logs()


def start_backup(pair: VrrpPair) -> VrrpNode:
    """Start Relevo beside a master. It does not become master if a busy host delays the adverts."""
    _, low = pair.nodes
    add_keyword(low, "down_timer_adverts 100")
    preempt(pair)
    low.start()
    return low


@pytest.mark.parametrize("kind", ["ipv4", *(pytest.param(kind, marks=pytest.mark.full) for kind in ("ipv6", "xmit-base"))])
def test_backup_sends_nothing_and_receives_despite_strict_rp_filter_and_firewall(make_pair: MakePair, kind: str) -> None:
    """The firewall permits only the parent. With forwarding, a link with IPv6 would report the group of all routers."""
    pair = make_pair(("keepalived", "relevo"), "ipv6" if kind == "ipv6" else "ipv4")
    low = pair.nodes[1]
    if kind == "xmit-base":  # the peer sends from the virtual MAC address nevertheless
        add_keyword(low, "vmac_xmit_base")
    run(low, "sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv6.conf.all.forwarding=1")
    run(low, f"nft table inet host {{ chain input {{ type filter hook input priority 0; iifname {MACVLAN} drop; }}; }}")
    start_backup(pair)
    wait_for_adverts(low, 15)
    assert link_state(low) == (kind != "ipv6", 0)


@pytest.mark.parametrize("kind", ["xmit-base", pytest.param("ipv4", marks=pytest.mark.full)])
def test_notify_backup_can_add_a_route_that_survives_a_takeover(make_pair: MakePair, kind: str) -> None:
    pair = make_pair(("keepalived", "relevo"), kind)
    high, low = pair.nodes
    route = f"198.51.100.0/24 dev {MACVLAN}"
    add_keyword(low, f'notify_backup "{program("ip")} route add {route}"')
    low.file.write_text("global_defs {\n    script_user root\n}\n" + low.file.read_text())
    start_backup(pair)
    wait_until(lambda: route in run(low, "ip route"), 12, pair.logs)
    high.stop()
    pair.wait_for_holder(low, 20)
    assert route in run(low, "ip route")


@pytest.mark.full
def test_macvlan_in_the_mode_vepa_is_converted_and_set_up(make_pair: MakePair) -> None:
    pair = make_pair(("keepalived", "relevo"), "ipv4")
    low = pair.nodes[1]
    run(low, f"ip link add {MACVLAN} link eth0 address 00:00:5e:00:01:33 type macvlan mode vepa")
    ((index, _),) = macvlans(low)
    start_backup(pair)
    wait_for_adverts(low, 15)
    assert (macvlans(low), link_state(low)) == ([(index, "private")], (True, 0))


@pytest.mark.full
def test_backup_sets_its_macvlan_down_before_a_reload_enables_ipv6(make_pair: MakePair) -> None:
    pair = make_pair(("keepalived", "relevo"), "ipv4")
    run(pair.nodes[1], "sysctl -w net.ipv6.conf.all.forwarding=1")
    low = start_backup(pair)
    wait_for_adverts(low, 1)
    add_keyword(low, f"virtual_routes {{\n2001:db8:7::/64 dev {MACVLAN}\n}}")
    low.process.send_signal(signal.SIGHUP)
    setting = f"sysctl -n net/ipv6/conf/{MACVLAN}/disable_ipv6"
    wait_until(lambda: run(low, setting).strip() == "0", 12, pair.logs)
    wait_for_adverts(low, 15)
    assert link_state(low) == (False, 0)


@pytest.mark.full
def test_backup_sets_its_macvlan_down_if_another_program_enables_ipv6(make_pair: MakePair) -> None:
    pair = make_pair(("keepalived", "relevo"), "ipv4")
    low = start_backup(pair)
    wait_for_adverts(low, 1)
    wait_until(lambda: link_state(low)[0], 12, pair.logs)
    run(low, "sysctl -w net.ipv6.conf.all.disable_ipv6=0")
    wait_until(lambda: not link_state(low)[0], 12, pair.logs)
    wait_for_adverts(low, 1)


@pytest.mark.full
def test_ipv6_master_sends_no_router_solicitation(make_pair: MakePair) -> None:
    pair = make_pair(("keepalived", "relevo"), "ipv6")
    _, low = pair.nodes
    add_keyword(low, "down_timer_adverts 20")
    low.start()
    pair.wait_for_holder(low, 12)
    wait_until(lambda: link_state(low)[1] > 40, 20, "the master has sent adverts for some seconds")
    counters = run(low, f"cat /proc/net/dev_snmp6/{MACVLAN}")
    assert dict(line.split() for line in counters.splitlines())["Icmp6OutRouterSolicits"] == "0"


@pytest.mark.full
@pytest.mark.parametrize("kind", ["ipv4", "ipv6"])
def test_master_receives_on_a_recreated_macvlan(make_pair: MakePair, kind: str) -> None:
    pair = make_pair(("keepalived", "relevo"), kind)
    _, low = pair.nodes
    low.start()
    pair.wait_for_holder(low, 12)
    run(low, f"ip link delete {MACVLAN}")
    pair.wait_for_holder(low, 12)
    preempt(pair)
