"""A complete daemon in a network namespace: the kernel state that it sets, maintains and removes."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import time
from pathlib import Path

import pytest

from relevo.wire import arp
from tests.conftest import program, shell
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, VIRTUAL, RunningDaemon, real_server, servers, service

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

FILE = """
    global_defs {
        disable_local_igmp
    }
    vrrp_instance V {
        interface eth0
        version 3
        virtual_router_id 41
        advert_int 0.05
        %s
        virtual_ipaddress {
            10.4.0.100/24
        }
        virtual_routes {
            10.5.0.0/16 via 10.4.0.9
        }
        virtual_rules {
            from 10.4.0.100 table 5 priority 77
        }
    }
"""
IGMP = Path("/proc/sys/net/ipv4/igmp_link_local_mcast_reports")


def placed() -> list[bool]:
    """Return whether the kernel has the address, the route and the rule."""
    return [text in shell(f"ip {what}") for what, text in (("addr", "10.4.0.100/24"), ("route", "10.5.0.0/16"), ("rule", "77:"))]


@pytest.mark.parametrize(("keyword", "link"), [("", "eth0"), ("use_vmac", "vrrp.41")])
def test_master_maintains_addresses_routes_and_rules_and_removes_them(tmp_path: Path, keyword: str, link: str) -> None:
    shell("ip addr add 10.4.0.1/24 dev eth0")
    with RunningDaemon(tmp_path, FILE % keyword) as daemon:
        wait_until(lambda: all(placed()), 30, "address, route and rule are set")
        assert IGMP.read_text() == "0\n"
        for removal in (f"addr del 10.4.0.100/24 dev {link}", "rule del priority 77"):
            shell(f"ip {removal}")
            wait_until(lambda: all(placed()), 30, f"{removal} is undone")
        shell("ip link set eth0 down")
        daemon.wait_for_state("FAULT")
        wait_until(lambda: not any(placed()), 30, "address, route and rule are removed")
    assert (any(placed()), "vrrp.41" in shell("ip link"), IGMP.read_text()) == (False, False, "1\n")


def test_only_one_node_has_the_vip_even_during_a_vrrp_process_restart(tmp_path: Path) -> None:
    def holders() -> list[str]:
        return [line.split()[1] for line in shell("ip -o addr").splitlines() if "10.4.0.100/" in line]

    text = FILE[: FILE.index("virtual_routes")] + "}\n"
    for number in (0, 1):
        shell(f"ip addr add 10.4.0.{number + 1}/24 dev eth{number}")
        Path(f"/proc/sys/net/ipv4/conf/eth{number}/accept_local").write_text("1")  # both ends are in one namespace
        Path(f"/proc/sys/net/ipv4/conf/eth{number}/rp_filter").write_text("2")
    with RunningDaemon(tmp_path / "2", (text % "").replace("eth0", "eth1")) as second:
        second.wait_for_state("MASTER")
        with RunningDaemon(tmp_path / "1", text % "priority 200") as first:
            (director,) = first.wait_for_state("MASTER").workers
            wait_until(lambda: holders() == ["eth0"], 30, "the first has it")
            assert second.wait_for_state("BACKUP").vrrp.instances[0].master_address == "10.4.0.1"
            os.kill(director.pid, signal.SIGKILL)
            first.wait_for(lambda snapshot: snapshot.workers[0].restarts and snapshot.vrrp.instances[0].state == "MASTER")
            wait_until(lambda: holders() == ["eth0"], 30, "the first has it")
        wait_until(lambda: holders() == ["eth1"], 30, "the second has it")


def test_unicast_peer_is_probed_at_the_mac_address_in_the_neighbour_table(tmp_path: Path) -> None:
    """Another interface of the peer may reply to a broadcast, and the kernel would then send the adverts there."""
    shell("ip addr add 10.4.0.1/24 dev eth0")
    shell("ip neighbour add 10.4.0.2 lladdr 02:00:00:00:00:02 dev eth0 nud permanent")
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("eth1", arp.ETHERTYPE))
        wire.settimeout(30)
        with RunningDaemon(tmp_path, FILE % "unicast_peer {\n10.4.0.2\n10.4.0.3\n}"):
            destinations: dict[str, bytes] = {}
            while not {"10.4.0.2", "10.4.0.3"} <= destinations.keys():
                if len(frame := wire.recv(99)) == 60:  # the kernel's own requests are not padded
                    destinations.setdefault(socket.inet_ntoa(frame[38:42]), frame[:6])
    assert (destinations["10.4.0.2"], destinations["10.4.0.3"]) == (bytes.fromhex("020000000002"), arp.BROADCAST)


def test_peers_compare_their_services(tmp_path: Path) -> None:
    def text(name: str, directors: str, port: int) -> str:
        """Each node uses the first listed address that is local, and in one namespace both are."""
        return f"global_defs {{\nrouter_id {name}\ndirectors {directors}\n}}\n{service(port, FIRST, check='')}"

    for number in (1, 2):
        shell(f"ip addr add 10.4.0.{number}/24 dev eth0")
    with RunningDaemon(tmp_path / "1", text("lb1", "10.4.0.1 10.4.0.2", 8001)) as first:
        first.wait_for(servers)
        with RunningDaemon(tmp_path / "2", text("lb2", "10.4.0.2 10.4.0.1", 8002)):
            own, other = first.wait_for(lambda snapshot: snapshot.balancer.directors[1]).balancer.directors
    assert [(director.name, director.address) for director in (own, other)] == [("lb1", ""), ("lb2", "10.4.0.2")]
    assert (own.services != other.services, abs(other.heard_at - time.time()) < 30) == (True, True)


@pytest.mark.slow
def test_peer_reports_a_node_whose_balancer_hangs_as_down(tmp_path: Path) -> None:
    for number in (1, 2):
        shell(f"ip addr add 10.4.0.{number}/24 dev eth0")
    with (
        RunningDaemon(tmp_path / "1", "global_defs {\ndirectors 10.4.0.1 10.4.0.2\n}") as first,
        RunningDaemon(tmp_path / "2", "global_defs {\ndirectors 10.4.0.2 10.4.0.1\n}" + service(8002, FIRST, check="")) as second,
    ):
        first.wait_for(lambda snapshot: snapshot.balancer.directors[1] and not snapshot.balancer.unreachable_directors)
        (balancer,) = (worker for worker in second.wait_for(servers).workers if worker.role == "balancer")
        os.kill(balancer.pid, signal.SIGSTOP)
        try:
            first.wait_for(lambda snapshot: snapshot.balancer.unreachable_directors)
        finally:
            with contextlib.suppress(ProcessLookupError):  # the watchdog may have replaced it
                os.kill(balancer.pid, signal.SIGCONT)
        first.wait_for(lambda snapshot: not snapshot.balancer.unreachable_directors)


def test_reloads_that_add_or_remove_directors_end_in_the_state_of_a_fresh_start(tmp_path: Path) -> None:
    def state(daemon: RunningDaemon) -> tuple[object, ...]:
        snapshot = daemon.wait_for(lambda snapshot: all(worker.answered for worker in snapshot.workers))
        balancer, has_port = snapshot.balancer, ":2291 " in Path("/proc/thread-self/net/udp").read_text()  # 8849
        digests = [(node.services, node.table) for node in balancer.directors]
        return [worker.role for worker in snapshot.workers], balancer.plane, balancer.plane_reason, digests, has_port

    shell("ip addr add 10.4.0.1/24 dev eth0")
    plain, directors = FILE % "", "global_defs {\ndirectors 10.4.0.1 10.4.0.2\n}\n"
    fresh = {}
    for text in (plain, directors):
        with RunningDaemon(tmp_path / str(len(fresh)), text) as daemon:
            if text == directors:  # the worker can respond before it has opened its port
                daemon.wait_for(lambda _, daemon=daemon: state(daemon)[-1])
            fresh[text] = state(daemon)
    assert [(roles, has_port) for roles, *_, has_port in fresh.values()] == [(["vrrp"], False), (["vrrp"], True)]
    with RunningDaemon(tmp_path / "reloaded", directors + service(8001, FIRST, check="")) as daemon:
        daemon.wait_for(servers)
        for text in (directors, plain, directors):
            daemon.reload(text)
            wait_until(lambda text=text: state(daemon) == fresh[text], 30, "the state is that of a fresh start")
        daemon.reload(directors + service(8001, FIRST, check=""))  # a new proxy process gets a new control socket
        daemon.wait_for(lambda snapshot: snapshot.balancer.services[0].servers[0].in_plane)


def test_virtual_server_on_the_proxy_is_reachable_in_strict_mode(tmp_path: Path) -> None:
    def is_dropped(port: int) -> bool:
        try:
            socket.create_connection((vip, port), 0.1, ("10.4.0.1", 0)).close()
        except OSError as error:
            return isinstance(error, TimeoutError)
        return False

    program("nft")
    vip = "10.4.0.100"
    shell("ip addr add 10.4.0.1/24 dev eth0")
    text = FILE.replace("disable_local_igmp", "vrrp_strict\ndata_plane proxy") % ""
    with real_server(FIRST, 8041), RunningDaemon(tmp_path, text + service(8041, FIRST).replace(VIRTUAL, vip)) as daemon:
        daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
        wait_until(lambda: placed()[0] and is_dropped(8042), 30, "other ports of the VIP are blocked")
        with socket.create_connection((vip, 8041), 5, ("10.4.0.1", 0)) as client:
            assert client.recv(100).decode() == FIRST
        daemon.reload(text)
        wait_until(lambda: is_dropped(8041), 30, "the exception is removed with the virtual server")


def test_vrrp_process_runs_with_process_names_bfd_settings_and_a_low_cpu_time_limit(tmp_path: Path) -> None:
    shell("ip addr add 10.4.0.1/24 dev eth0")
    cpu = max(os.sched_getaffinity(0))
    keywords = f"process_names\nbfd_priority 19\nvrrp_rlimit_rttime 1000\nbfd_cpu_affinity {cpu}\ndata_plane memory"
    text = FILE.replace("disable_local_igmp", keywords) % "" + service(8041, FIRST)
    text += "bfd_instance B {\nneighbor_ip 10.4.0.2\n}\n"
    with RunningDaemon(tmp_path, text) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: snapshot.vrrp.instances[0] and snapshot.balancer.services[0])
        pids = {Path(f"/proc/{worker.pid}/comm").read_text().strip(): worker.pid for worker in snapshot.workers}
        assert {"keepalived_vrrp", "keepalived_lvs"} <= pids.keys()
        vrrp = pids["keepalived_vrrp"]
        assert (os.getpriority(os.PRIO_PROCESS, vrrp), os.sched_getaffinity(vrrp)) == (19, {cpu})
