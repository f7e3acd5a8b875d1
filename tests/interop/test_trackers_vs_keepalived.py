"""Trackers compared with keepalived, with the same file on one LAN per program.

The advertised priorities, the absence of adverts in FAULT, and the notifications must match before and after every change of a
tracked object, and after a reload. The file has 96 instances, which vary the tracked object, its weight, ``reverse``, and whether
the instance or its sync group tracks it. One script blocks while a file exists, so its result is unknown at startup.
"""

from __future__ import annotations

import os
import signal
import socket
import time
from collections import Counter
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.lab.namespaces import netlink
from relevo.lab.topology import Host, Topology
from tests.conftest import program
from tests.interop.tracker_cases import CASES, SILENCE_S, configuration, settle

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces"), pytest.mark.slow]


class Program:
    """One program on its own LAN, and a socket that captures its adverts."""

    def __init__(self, name: str, keepalived: str) -> None:
        self.name = name
        self.node = Host("director-1", "192.168.6.251")
        client = Host("client", "192.168.6.250")
        self.cluster = Cluster(Topology(IPv4Network("192.168.6.0/24"), [self.node], [], client), NamespaceBackend())
        self.directory = self.cluster.directory / "shared"
        self.directory.mkdir()
        self.last_adverts: dict[int, tuple[float, int]] = {}
        self._keepalived = keepalived
        (self.directory / "record.sh").write_text(f'echo "$2 $3" >> {self.directory}/events\n')
        wait = f"while test -e {self.directory}/hold; do sleep 0.1; done"
        (self.directory / "slow.sh").write_text(f"{wait}\ntest -e {self.directory}/ok\n")
        self.hold = self.directory / "hold"
        self.hold.touch()
        for path in (self.cluster.directory, self.directory):
            path.chmod(0o755)
        with self.cluster.backend.inside(self.node), netlink() as net:
            net.link("add", ifname="t0", kind="veth", peer="t1")
        with self.cluster.backend.inside(client):
            self.listener = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
            self.listener.setblocking(False)
            self.listener.bind((client.interface, 0x0800))
        self.set(up=True, ok=True, mode=0)

    def set(self, *, up: bool, ok: bool, mode: int) -> None:
        """Set the state of all tracked objects."""
        with self.cluster.backend.inside(self.node), netlink() as net:
            for end in ("t0", "t1"):
                net.link("set", index=net.link_lookup(ifname=end)[0], state="up" if up else "down")
        (self.directory / "ok").touch() if ok else (self.directory / "ok").unlink(missing_ok=True)
        (self.directory / "mode").write_text(f"{mode}\n")

    def start(self, weights: dict[int, int]) -> None:
        file = self.write(weights)
        self.node.file = str(file)
        if self.name == "relevo":
            self.cluster.start_director(self.node)
            return
        pids = [f"{self.directory}/pid", f"{self.directory}/vrrp.pid"]
        argv = [self._keepalived, "-n", "-l", "-D", "-P", "-f", str(file), "-p", pids[0], "-r", pids[1]]
        self.cluster.run_in(self.node, self.node.name, argv, self.cluster.log_file(self.node))

    def write(self, weights: dict[int, int]) -> Path:
        file = self.directory / "vrrp.conf"
        file.write_text(configuration(self.directory, weights))
        file.chmod(0o644)
        return file

    def reload(self, weights: dict[int, int]) -> None:
        self.write(weights)
        pid = self.cluster.snapshot(self.node).pid if self.name == "relevo" else int((self.directory / "pid").read_text())
        os.kill(pid, signal.SIGHUP)

    def listen(self) -> None:
        while True:
            try:
                data = self.listener.recv(2048)
            except BlockingIOError:
                return
            if data[9] == 112:
                payload = data[(data[0] & 0x0F) * 4 :]
                self.last_adverts[payload[1]] = (time.monotonic(), payload[2])

    def priorities(self) -> dict[int, int]:
        """Return the priority that each virtual router currently advertises, omitting those that send no adverts."""
        self.listen()
        now = time.monotonic()
        return {
            number: priority for number, (at, priority) in sorted(self.last_adverts.items()) if priority and now - at < SILENCE_S
        }

    def events(self) -> dict[str, Counter[str]]:
        """Return how often each instance and group was notified of each state."""
        path = self.directory / "events"
        found: dict[str, Counter[str]] = {}
        for line in path.read_text().splitlines() if path.exists() else ():
            name, state = line.split()
            found.setdefault(name, Counter())[state] += 1
        return found

    def close(self) -> None:
        self.listener.close()
        self.cluster.close()


@pytest.fixture
def sides() -> Iterator[list[Program]]:
    keepalived = program("keepalived")
    made = [Program(name, keepalived) for name in ("keepalived", "relevo")]
    yield made
    for side in made:
        side.close()


def describe_case(number: int) -> str:
    kind, weight, reverse, scope = CASES[number - 1]
    return f"{scope} tracks {kind} weight {weight}{' reverse' if reverse else ''}"


REVERSE_LOST_ON_RELOAD = {
    number for number, (kind, _, reverse, _) in enumerate(CASES, 1) if kind in ("script", "slow") and reverse
}
"""keepalived ignores a script's ``reverse`` after a reload, until its next result change (initialise_track_script_state)."""


@pytest.mark.full
def test_advertised_priorities_and_notifications_match_keepalived(sides: list[Program]) -> None:
    compared = set(range(1, len(CASES) + 1))

    def compare(step: str) -> dict[int, int]:
        theirs, ours = settle(sides, compared)
        differing = {describe_case(n): (theirs.get(n), ours.get(n)) for n in compared if theirs.get(n) != ours.get(n)}
        assert differing == {}, f"{step}: case: (keepalived, Relevo)"
        return theirs

    for side in sides:
        side.start({})
    unknown = compare("a script without a result yet")
    assert {CASES[number - 1][1] for number in compared - unknown.keys() if CASES[number - 1][0] == "slow"} == {0}
    for side in sides:
        side.hold.unlink()
    up = compare("everything up")
    assert set(up.values()) == {90, 100, 110}
    for step, state in (
        ("everything down", {"up": False, "ok": False, "mode": 5}),
        ("everything up again", {"up": True, "ok": True, "mode": 0}),
        ("a large number in the file", {"up": True, "ok": True, "mode": -30}),
    ):
        for side in sides:
            side.set(**state)
        compare(step)
    for side in sides:
        side.reload({10: 30, -10: -40})
    compared -= REVERSE_LOST_ON_RELOAD
    compare("after a reload with other weights")
    for side in sides:
        side.set(up=False, ok=False, mode=1)
    compare("everything down, other weights")
    theirs, ours = (side.events() for side in sides)
    names = {f"{letter}{number}" for number in compared for letter in "VG"}
    assert {n: (theirs.get(n), ours.get(n)) for n in sorted(names) if theirs.get(n) != ours.get(n)} == {}
