"""Server pools compared with keepalived, with the same file and the same failures in one network namespace per program.

The IPVS tables must match after every event, and the notify FIFO output must match at the end. Each virtual server is a separate
scenario: its quorum, hysteresis, sorry server, weights and other settings are random, and so is the real server that fails or
recovers in each event. ``RELEVO_SEED`` selects another seed.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import selectors
import socket
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from relevo.host.processes import privileges
from tests.conftest import program
from tests.interop.either_daemon import program_of
from tests.interop.keepalived_checks import skip_without_ipvs
from tests.scale import sized
from tests.support.clients import repeating
from tests.support.site import Site

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces"), pytest.mark.slow]

SCENARIOS, EVENTS = 210, sized(3, 8)
SEED = int(os.environ.get("RELEVO_SEED", "1"))
CHECK_INTERVAL_S: Final = 2
"""Check interval in seconds."""
SETTLED_S: Final = 3.0 * CHECK_INTERVAL_S
"""After this time without a change, every check has run and its result has been applied."""
DIFFERING_S: Final = 4 * SETTLED_S
"""Extra time for tables that differ, because one of the programs may have been delayed."""
TIMEOUT_S: Final = 180.0
PORT: Final = 80

Table = dict[str, dict[str, str]]
"""Servers by service, each with its forwarding method and weight."""


def address(number: int, server: int) -> str:
    return f"10.8.{number}.{server + 1}"


def random_service(number: int) -> tuple[str, str, int]:
    """Return a random ``virtual_server`` block, a one-line summary of it, and its number of real servers."""
    rng = random.Random(f"{SEED} {number}")
    weights = [rng.choice((0, 1, 1, 1, 2, 3)) for _ in range(rng.randint(2, 4))]
    total = max(1, sum(weights))
    quorum = rng.randint(1, total)
    lines = [f"quorum {quorum}", f"hysteresis {rng.randrange(quorum)}"]
    lines += [flag for flag in ("alpha", "omega", "inhibit_on_failure") if rng.random() < 0.3]
    if rng.random() < 0.6:
        lines.append(f"sorry_server 10.9.0.{number} 80")
        lines += ["sorry_server_inhibit"] * (rng.random() < 0.4)
    servers = [f"weight {weight}" + "\ninhibit_on_failure" * (rng.random() < 0.1) for weight in weights]
    check = "TCP_CHECK {\nconnect_timeout 60\nretry 0\n}"  # a stopped server refuses; a slow host must not cause timeouts
    blocks = [f"real_server {address(number, n)} {PORT} {{\n{own}\n{check}\n}}" for n, own in enumerate(servers)]
    head = f"protocol TCP\ndelay_loop {CHECK_INTERVAL_S}\nwarmup 0\nlb_algo rr\nlb_kind NAT"
    text = "\n".join((f"virtual_server 10.7.0.{number} {PORT} {{", head, *lines, *blocks, "}\n"))
    return text, ", ".join((*lines, *servers)).replace("\n", " "), len(weights)


SERVICES: Final = {number: random_service(number) for number in range(1, SCENARIOS + 1)}


class PoolSite(Site):
    """One program on a host that also has all real servers, and its notify FIFO."""

    def __init__(self, directory: Path, command: tuple[str, ...]) -> None:
        super().__init__(directory, nodes=0, has_client=False)
        self.node = self.add_daemon(self.add_host("node"), "127.0.0.1", command)
        self.node.host.ip("route add local 10.8.0.0/16 dev lo")
        self.events: Counter[str] = Counter()
        os.mkfifo(fifo := directory / "events")
        self._fifo = os.open(fifo, os.O_RDWR | os.O_NONBLOCK)
        self.callback(os.close, self._fifo)
        blocks = "".join(block for block, _, _ in SERVICES.values())
        self.node.file.write_text(f"global_defs {{\nlvs_notify_fifo {fifo}\n}}\n{blocks}")
        self._listeners: dict[str, socket.socket] = {}
        self._selector = selectors.DefaultSelector()  # one thread serves the hundreds of listeners
        self.enter_context(repeating(self._accept, pause_s=0))

    def _accept(self) -> None:
        for key, _ in self._selector.select(0.1):
            with contextlib.suppress(OSError):  # the listener was closed in the meantime
                key.fileobj.accept()[0].close()

    def toggle_server(self, server: str) -> None:
        """Stop a running server, or start a stopped one."""
        present = self._listeners.pop(server, None)
        if present is not None:
            self._selector.unregister(present)
            present.close()
            return
        with self.node.host.inside():
            made = self._listeners[server] = self.enter_context(socket.create_server((server, PORT), backlog=64))
        made.setblocking(False)
        self._selector.register(made, selectors.EVENT_READ)

    def table(self) -> Table:
        found: Table = {}
        for line in self.node.host.run(program("ipvsadm"), "-Ln").splitlines():
            if line.startswith("TCP"):
                servers = found[line.split()[1]] = {}
            elif server := re.match(r"  -> ([0-9.:]+) +(\w+) +(\d+)", line):
                servers[server[1]] = f"{server[2]} {server[3]}"
        return found

    def log_lines(self, number: int) -> list[str]:
        """Return the log lines about a virtual server."""
        return [line for line in self.node.log().splitlines() if f"10.7.0.{number}:" in line or f"10.8.{number}." in line]

    def read_events(self) -> None:
        """Count the lines that are waiting in the FIFO."""
        with contextlib.suppress(BlockingIOError):
            while data := os.read(self._fifo, 1 << 16):
                self.events.update(filter(None, data.decode().replace("\0", "").splitlines()))


@pytest.fixture
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[PoolSite]]:
    skip_without_ipvs()
    privileges.raise_descriptor_limit()
    with (
        PoolSite(tmp_path_factory.mktemp("keepalived"), program_of("keepalived", "--check")) as theirs,
        PoolSite(tmp_path_factory.mktemp("relevo"), program_of("relevo")) as ours,
    ):
        yield [theirs, ours]


def settle(sides: list[PoolSite]) -> list[Table]:
    """Wait until neither table has changed for a while, and for longer if they differ; return both."""
    deadline, since, previous = time.monotonic() + TIMEOUT_S, time.monotonic(), None
    while True:
        present = [side.table() for side in sides]
        now = time.monotonic()
        if present != previous or any(len(table) < SCENARIOS for table in present):  # a short table is still being filled
            previous, since = present, now
        if now - since > (SETTLED_S if present[0] == present[1] else DIFFERING_S) or now > deadline:
            return present
        for side in sides:
            side.read_events()
        time.sleep(0.2)


def test_ipvs_tables_and_fifo_events_match_keepalived(sides: list[PoolSite]) -> None:
    rng = random.Random(SEED)
    servers = {number: [address(number, server) for server in range(count)] for number, (_, _, count) in SERVICES.items()}
    dead = {server for each in servers.values() for server in each if rng.random() < 0.2}
    history = {number: [f"initially down: {[s for s in each if s in dead]}"] for number, each in servers.items()}

    def compare(step: str) -> None:
        theirs, ours = settle(sides)
        differing = []
        for number, (_, described, _) in SERVICES.items():
            name = f"10.7.0.{number}:{PORT}"
            if theirs.get(name) != ours.get(name):
                past = ", then ".join(history[number])
                tables = f"keepalived {theirs.get(name)}\n  Relevo     {ours.get(name)}"
                differing.append("\n  ".join((described, past, tables, *sides[1].log_lines(number))))
        assert not differing, f"{step}: {len(differing)} differ\n" + "\n".join(differing[:40])

    for side in sides:
        for each in servers.values():
            for server in each:
                if server not in dead:
                    side.toggle_server(server)
        side.node.start()
    compare("startup")
    for event in range(EVENTS):
        for number, each in servers.items():
            server = rng.choice(each)
            history[number].append(server)
            for side in sides:
                side.toggle_server(server)
        compare(f"event {event + 1}")
    for side in sides:
        side.node.stop()
        side.read_events()
    theirs, ours = (side.events for side in sides)
    differing = [f"{line}: {theirs[line]}, {ours[line]}" for line in sorted(theirs | ours) if theirs[line] != ours[line]]
    assert not differing, "FIFO lines with different counts (keepalived, Relevo)\n" + "\n".join(differing)
