"""The combinations of trackers that are compared with keepalived, and their configuration."""

from __future__ import annotations

import contextlib
import itertools
import socket
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from relevo.host.processes.track_processes import ProcessWatcher
from relevo.model import TrackProcess
from tests.support.network import Host

Case = tuple[str, int, bool, str]
KINDS = ("interface", "script", "slow", "file")
WEIGHTS = (0, 10, -10)
SCOPES = ("instance", "member", "weighted-member", "group")


CASES: Final[list[Case]] = list(itertools.product(KINDS, WEIGHTS, (False, True), SCOPES))
TRACKED = {"interface": "t0", "script": "chk", "slow": "slow", "file": "mode", "process": "tracked"}
KEYWORDS = {
    "interface": "track_interface",
    "script": "track_script",
    "slow": "track_script",
    "file": "track_file",
    "process": "track_process",
}
BASE = 100
SILENCE_S = 2.6
"""An instance without an advert for this long has stopped advertising. The advert interval is one second."""
SETTLE_S = 40.0
ETH_P_IP, VRRP = 0x0800, 112


def configuration(directory: Path, weights: dict[int, int], cases: Sequence[Case] = CASES, interface: str = "eth0") -> str:
    """Return the configuration text. ``weights`` replaces the weights of ``cases``, for the reload."""
    out = [
        f"global_defs {{\n  script_user root\n  enable_script_security\n  vrrp_garp_master_delay 0\n}}\n"
        f'vrrp_script chk {{\n  script "/usr/bin/test -e {directory}/ok"\n  interval 1\n}}\n'
        f'vrrp_script slow {{\n  script "/bin/sh {directory}/slow.sh"\n  interval 1\n  timeout 120\n}}\n'
        f"track_file mode {{\n  file {directory}/mode\n  weight 0\n}}\n"
    ]
    for number, (kind, weight, reverse, scope) in enumerate(cases, 1):
        line = f"{TRACKED[kind]} weight {weights.get(weight, weight)}{' reverse' if reverse else ''}"
        block = f"  {KEYWORDS[kind]} {{\n    {line}\n  }}\n"
        out.append(
            f"vrrp_instance V{number} {{\n  interface {interface}\n  state BACKUP\n  virtual_router_id {number}\n"
            f"  priority {BASE}\n"
            f"{'' if scope == 'group' else block}"
            f'  notify "/bin/sh {directory}/record.sh"\n  virtual_ipaddress {{\n    10.9.0.{number}\n  }}\n}}\n'
        )
        if scope != "instance":
            out.append(
                f"vrrp_sync_group G{number} {{\n  group {{\n    V{number}\n  }}\n"
                f"{'  sync_group_tracking_weight' if scope == 'weighted-member' else ''}\n{block if scope == 'group' else ''}}}\n"
            )
    return "".join(out)


class AdvertCapture:
    """Receives the adverts that arrive on an interface."""

    def __init__(self, host: Host, interface: str) -> None:
        self._socket = host.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind((interface, ETH_P_IP))
        self._last_adverts: dict[int, tuple[float, int]] = {}

    def priorities(self) -> dict[int, int]:
        """Return the priority that each virtual router currently advertises, omitting those that send no adverts."""
        with contextlib.suppress(BlockingIOError):
            while True:
                data = self._socket.recv(2048)
                if data[9] == VRRP:
                    payload = data[(data[0] & 0x0F) * 4 :]
                    self._last_adverts[payload[1]] = (time.monotonic(), payload[2])
        since = time.monotonic() - SILENCE_S
        return {number: priority for number, (at, priority) in self._last_adverts.items() if priority and at > since}

    def close(self) -> None:
        self._socket.close()


def settle(sides: Sequence[AdvertCapture], compared: set[int]) -> tuple[dict[int, int], dict[int, int]]:
    """Wait until both programs advertise the same stable, non-empty priorities, or until the timeout; return both."""
    deadline, since = time.monotonic() + SETTLE_S, time.monotonic()
    previous = None
    while True:
        time.sleep(0.05)
        present = tuple({n: p for n, p in side.priorities().items() if n in compared} for side in sides)
        now = time.monotonic()
        if present != previous or present[0] != present[1] or not present[0]:
            previous, since = present, now
        if now - since > 2 * SILENCE_S or now > deadline:
            return present[0], present[1]


def kernel_reports_processes() -> bool:
    """Whether the kernel delivers process events for the children of this test."""
    watcher = ProcessWatcher()
    watcher.open()
    try:
        watcher.watch([TrackProcess(name="none", process="none")])
        deadline = time.monotonic() + 5.0
        while not watcher.uses_events and watcher.fileno() is not None and time.monotonic() < deadline:
            subprocess.run(["/bin/true"], check=True)
            watcher.read_events()
        return watcher.uses_events
    finally:
        watcher.close()
