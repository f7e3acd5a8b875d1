"""Trackers compared with keepalived, with the same file on one LAN per program.

The advertised priorities, the absence of adverts in FAULT, and the notifications must match before and after every change of a
tracked object, and after a reload. The file has 96 instances, which vary the tracked object, its weight, ``reverse``, and whether
the instance or its sync group tracks it. One script blocks while a file exists, so its result is unknown at startup.
"""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.either_daemon import program_of
from tests.interop.tracker_cases import CASES, AdvertCapture, configuration, settle
from tests.support.site import Site

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces"), pytest.mark.slow]


class TrackerSite(Site):
    """One program on its own LAN, the objects that it tracks, and a capture of its adverts."""

    def __init__(self, directory: Path, command: tuple[str, ...]) -> None:
        super().__init__(directory, nodes=0)
        self.node = self.add_node(command)
        self.adverts = AdvertCapture(self.client, "eth0")
        self.callback(self.adverts.close)
        (directory / "record.sh").write_text(f'echo "$2 $3" >> {directory}/events\n')
        (directory / "slow.sh").write_text(f"while test -e {directory}/hold; do sleep 0.1; done\ntest -e {directory}/ok\n")
        self.hold = directory / "hold"
        self.hold.touch()
        self.node.host.ip("link add t0 type veth peer name t1")
        self.set(up=True, ok=True, mode=0)
        self.node.file.write_text(configuration(directory, {}))

    def set(self, *, up: bool, ok: bool, mode: int) -> None:
        """Set the state of all tracked objects."""
        self.node.host.ip(*(f"link set {end} {'up' if up else 'down'}" for end in ("t0", "t1")))
        (self.directory / "ok").touch() if ok else (self.directory / "ok").unlink(missing_ok=True)
        (self.directory / "mode").write_text(f"{mode}\n")

    def reload(self, weights: dict[int, int]) -> None:
        self.node.file.write_text(configuration(self.directory, weights))
        self.node.process.send_signal(signal.SIGHUP)

    def events(self) -> dict[str, Counter[str]]:
        """Return how often each instance and group was notified of each state."""
        path = self.directory / "events"
        found: dict[str, Counter[str]] = {}
        for line in path.read_text().splitlines() if path.exists() else ():
            name, state = line.split()
            found.setdefault(name, Counter())[state] += 1
        return found


@pytest.fixture
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[TrackerSite]]:
    with (
        TrackerSite(tmp_path_factory.mktemp("keepalived"), program_of("keepalived", "--vrrp", "--log-detail")) as theirs,
        TrackerSite(tmp_path_factory.mktemp("relevo"), program_of("relevo")) as ours,
    ):
        yield [theirs, ours]


def describe_case(number: int) -> str:
    kind, weight, reverse, scope = CASES[number - 1]
    return f"{scope} tracks {kind} weight {weight}{' reverse' if reverse else ''}"


REVERSE_LOST_ON_RELOAD = {
    number for number, (kind, _, reverse, _) in enumerate(CASES, 1) if kind in ("script", "slow") and reverse
}
"""keepalived ignores a script's ``reverse`` after a reload, until its next result change (initialise_track_script_state)."""


@pytest.mark.full
def test_advertised_priorities_and_notifications_match_keepalived(sides: list[TrackerSite]) -> None:
    compared = set(range(1, len(CASES) + 1))

    def compare(step: str) -> dict[int, int]:
        theirs, ours = settle([side.adverts for side in sides], compared)
        differing = {describe_case(n): (theirs.get(n), ours.get(n)) for n in compared if theirs.get(n) != ours.get(n)}
        assert differing == {}, f"{step}: case: (keepalived, Relevo)"
        return theirs

    for side in sides:
        side.node.start()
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
