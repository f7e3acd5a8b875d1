"""dbus-send and dbus-monitor get the same objects, properties, replies and signals from Relevo and keepalived on a real bus."""

from __future__ import annotations

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import takewhile
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from tests.conftest import program
from tests.interop.system_bus import NAME, RELEVO_KEEPALIVED, ROOT, BusHost, bus_host, instance
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

PROPERTIES = "org.freedesktop.DBus.Properties"
VRRP = f"{ROOT}/Vrrp"
PLAIN, VMAC, IPV6, DELETED, ADDED = (f"Instance/v_0/{rest}" for rest in ("51/IPv4", "52/IPv4", "51/IPv6", "54/IPv4", "55/IPv4"))
STARTING_STATES = ("0", "1", "2")  # INIT, BACKUP and MASTER

GLOBALS = "global_defs {\nenable_dbus\nvrrp_garp_master_delay 0\n}\n"
KEPT = instance("plain", 51, "10.9.0.51/24", "track_file {\nfault\n}") + instance("six", 51, "fe80::51/64")
BEFORE = KEPT + instance("vmac", 52, "10.9.0.52/24", "use_vmac") + instance("deleted", 54, "10.9.0.54/24", "notify_deleted")
AFTER = KEPT + instance("added", 55, "10.9.0.55/24")

CALLS = (
    (VRRP, f"{NAME}.Vrrp.PrintStatsClear"),
    (VRRP, f"{NAME}.Vrrp.PrintData", "string:surplus"),
    (VRRP, f"{NAME}.Vrrp.CreateInstance"),
    (VRRP, f"{NAME}.Instance.SendGarp"),
    (VRRP, f"{PROPERTIES}.GetAll", f"string:{NAME}.Vrrp"),
    (VRRP, f"{PROPERTIES}.Get", f"string:{NAME}.Instance", "string:State"),
    (VRRP, "org.freedesktop.DBus.Peer.GetMachineId"),
    ("/nowhere", "org.freedesktop.DBus.Peer.Ping"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.Get", f"string:{NAME}.Instance", "string:Name"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.Get", f"string:{NAME}.Instance", "string:Priority"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.Set", f"string:{NAME}.Instance", "string:Name", "variant:string:other"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.GetAll", "string:org.example.Other"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.GetAll", "string:"),
    (f"{ROOT}/{PLAIN}", f"{PROPERTIES}.Get", "string:", "string:Name"),
    (f"{ROOT}/{ADDED}", f"{PROPERTIES}.GetAll", f"string:{NAME}.Instance"),
    (f"{ROOT}/{ADDED}", f"{NAME}.Instance.SendGarp"),
)


def objects(host: BusHost, path: str = "/") -> Iterator[tuple[str, Any]]:
    """Walk the tree by introspection. Yield each path with its interfaces, and the properties of each instance."""
    reply = host.call(path, "org.freedesktop.DBus.Introspectable.Introspect")
    reply = reply.replace('type="s" name="Name"', 'type="(s)" name="Name"')  # keepalived 2.2.7 declares s, but returns (s)
    node = ElementTree.fromstring(re.search("<node>.*</node>", reply)[0])
    yield path, {each.get("name"): [(child.tag, child.attrib) for child in each.iter()] for each in node.findall("interface")}
    if node.find(f"interface[@name='{NAME}.Instance']") is not None:
        yield f"properties of {path}", host.call(path, f"{PROPERTIES}.GetAll", f"string:{NAME}.Instance")
    for child in node.findall("node"):
        yield from objects(host, f"{path.removesuffix('/')}/{child.get('name')}")


def arp_requests(host: BusHost) -> int:
    """Return the number of ARP packets that the peer of the daemon's interface has received."""
    return int(re.search(r"packets (\d+)", host.run("nft", "list", "table", "arp", "count").stdout)[1])


def observe(directory: Path, command: tuple[str, ...]) -> dict[str, Any]:
    """Take a daemon through a start, calls, a fault, a reload and a stop; return everything that a client can see."""
    with bus_host(directory) as host:
        rule = (
            "table arp count { chain input { type filter hook input priority 0; arp saddr ip 10.9.0.51 iifname v1 counter; }; }"
        )
        host.run("nft", rule).check_returncode()
        fault = directory / "fault"
        fault.write_text("0\n")
        head = f"{GLOBALS}track_file fault {{\nfile {fault}\nweight 0\n}}\n"
        host.start_bus()
        daemon = host.start_daemon(command, head + BEFORE)
        for path in (PLAIN, VMAC, IPV6, DELETED):
            host.wait_for_signal(path, "2")
        seen: dict[str, Any] = {"objects": dict(objects(host)), "replies": {call: host.call(*call) for call in CALLS}}
        for method, file in (("PrintData", "keepalived.data"), ("PrintStats", "keepalived.stats")):
            (directory / file).unlink(missing_ok=True)
            seen[method] = host.call(VRRP, f"{NAME}.Vrrp.{method}"), "plain" in host.read(file)
        before = arp_requests(host)
        seen["SendGarp"] = host.call(f"{ROOT}/{PLAIN}", f"{NAME}.Instance.SendGarp")
        wait_until(lambda: arp_requests(host) > before, 10.0, "the gratuitous ARP has arrived")

        fault.write_text("1\n")
        host.wait_for_signal(PLAIN, "3")
        seen["in fault"] = host.state(PLAIN.removeprefix("Instance/")), host.call(f"{ROOT}/{PLAIN}", f"{NAME}.Instance.SendGarp")
        seen["gratuitous ARPs"] = arp_requests(host) - before
        fault.write_text("0\n")
        host.wait_for_signal(PLAIN, "2")

        host.configure(head + AFTER)
        seen["ReloadConfig"] = host.call(VRRP, f"{NAME}.Vrrp.ReloadConfig")
        host.wait_for_signal(ADDED, "2")
        seen["objects after the reload"] = dict(objects(host))
        daemon.terminate()
        host.wait_for_signal("Vrrp", "VrrpStopped")
        seen["signals"] = {path: host.signals(path) for path in ("Vrrp", ADDED)}
        seen["signals at the start"] = {}
        for path in (PLAIN, VMAC, IPV6, DELETED):
            signals = host.signals(path)
            at_start = list(takewhile(lambda state: state in STARTING_STATES, signals))
            seen["signals at the start"][path] = at_start
            seen["signals"][path] = signals[len(at_start) :]
        return seen


def test_objects_properties_methods_and_signals_match_keepalived(tmp_path: Path) -> None:
    program("nft")
    commands = {"keepalived": (program("keepalived"),), "relevo": RELEVO_KEEPALIVED}
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(observe, (tmp_path / name for name in commands), commands.values())
    assert f"properties of {ROOT}/{VMAC}" in theirs["objects"]
    # Each daemon first reports the state that an instance has when the connection to the bus opens. keepalived connects in a
    # separate thread, so its first signals differ from run to run: they can include INIT, omit BACKUP, or repeat a state.
    for path, states in theirs.pop("signals at the start").items():
        assert states[-1] == "2", path
        assert ours["signals at the start"][path] in (["1", "2"], ["2"]), path
    for aspect in theirs:
        assert ours[aspect] == theirs[aspect], aspect
