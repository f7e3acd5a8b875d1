"""Relevo's model of generated and mutated files matches keepalived's dump (``tests.interop.config_differential``)."""

from __future__ import annotations

import errno
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.config.language.keepalived_keywords import KEEPALIVED_KEYWORDS
from relevo.config.language.registry import BLOCKS, Block
from relevo.config.services import build_real_servers
from relevo.config.trackers import instance_trackers
from relevo.config.vrrp import build_instances
from tests.conftest import program
from tests.forked import errno_of
from tests.interop.config_differential.compare import FileResult, Report, compare_all, compare_ignoring_known
from tests.interop.config_differential.generate import generate
from tests.interop.config_differential.keepalived import Keepalived, build_library, run_in_sandbox
from tests.interop.config_differential.known_differences import KNOWN_DIFFERENCES
from tests.interop.config_differential.mutate import mutate
from tests.scale import sized

pytestmark = pytest.mark.namespaces

DIFFERENCES = Path(__file__).parents[2] / "docs" / "reference" / "keepalived-differences.md"
RELEASE = "v2.2.7"
"""The dump is not a stable interface: other releases have different lines and different bugs."""
BLOCK_OPENINGS = {
    "vrrp_instance": "VI {; interface eth0; virtual_router_id 1",
    "virtual_server": "10.0.0.1 80 {; protocol TCP",
    "real_server": "10.0.1.1 80 {",
    "url": "{; path /",
}
"""Minimal openings for blocks that keepalived rejects when empty."""


@pytest.fixture
def library(namespaces: None, tmp_path: Path) -> Path:
    version = subprocess.run([program("keepalived"), "--version"], capture_output=True, text=True, check=False).stderr
    if f"Keepalived {RELEASE} " not in version:
        pytest.skip(f"keepalived is not {RELEASE}")
    if Path("/proc/self/uid_map").read_text().split()[2] == "1":
        pytest.skip("this user namespace has only one user, and keepalived checks scripts as other users")
    return build_library(tmp_path)


def compare_seeds(library: Path, make: Callable[[int], str], seeds: range, max_kinds: int) -> Report:
    files = ((f"--{make.__name__}d {seed}", make(seed)) for seed in seeds)
    return run_in_sandbox(library, lambda keepalived: compare_all(keepalived, files, max_kinds))


@pytest.mark.parametrize(
    ("make", "count", "share"),
    [(generate, sized(300, 20_000), 0.9), (mutate, sized(200, 5_000), 0.6)],
    ids=["generated", "mutated"],
)
def test_model_matches_keepalived_dump(library: Path, make: Callable[[int], str], count: int, share: float) -> None:
    report = compare_seeds(library, make, range(count), max_kinds=3)
    assert not report.unexpected, f"\n{report}"
    compared = report.outcomes["equal"] + report.outcomes["equal except for known differences"]
    assert compared > share * count and report.values > 100 * compared, f"too little was compared: {report}"


def test_each_known_difference_is_reproduced_by_its_example(library: Path) -> None:
    def compare_files(keepalived: Keepalived) -> list[FileResult]:
        return [compare_ignoring_known(keepalived, known.example.split("; ")) for known in KNOWN_DIFFERENCES]

    reasons = [(result.rows, result.differences) for result in run_in_sandbox(library, compare_files)]
    assert reasons == [([known.row], []) for known in KNOWN_DIFFERENCES]


def without_values(block: Block, template: str = "{}") -> Iterator[str]:
    """For each keyword of ``RELEASE`` in a block and its sub-blocks, yield a file in which that keyword has no value."""
    for keyword in block.keywords:
        release = KEEPALIVED_KEYWORDS.get(block.name, {}).get(keyword.name, "after")
        if release.startswith("after") or [*map(int, release.split("."))] > [*map(int, RELEASE[1:].split("."))]:
            continue
        if inner := keyword.argument.block:
            head = BLOCK_OPENINGS.get(keyword.name, f"{'name' if inner.header else ''} {{")
            yield from without_values(inner, template.replace("{}", f"{keyword.name} {head}; {{}}; }}"))
        elif not keyword.argument.takes_block:
            yield template.replace("{}", keyword.name)


def test_missing_value_that_keepalived_accepts_does_not_reject_the_file(library: Path) -> None:
    def compare_files(keepalived: Keepalived) -> list[FileResult]:
        service = "virtual_server 10.0.0.2 80 {; protocol TCP; real_server 10.0.1.2 80 {; }; }"
        return [compare_ignoring_known(keepalived, text.split("; ")) for text in without_values(BLOCKS[""], f"{service}; {{}}")]

    results = run_in_sandbox(library, compare_files)
    assert len(results) > 100, "too few keywords were tried"
    differences = [difference for result in results for difference in result.differences]
    assert [difference.ours for difference in differences if difference.label == "refused"] == []


def test_every_known_difference_is_documented() -> None:
    rows = {line.split(" | ")[0].removeprefix("| ") for line in DIFFERENCES.read_text().splitlines()}
    assert [known.row for known in KNOWN_DIFFERENCES if known.row not in rows] == []


@pytest.mark.parametrize(
    ("module", "name", "fault", "kind"),
    [
        (build_instances, "_preempt_delay", lambda fields, _: fields.effective(build_instances.PREEMPT_DELAY), "Preempt delay"),
        (build_real_servers, "KEEPS_PORT", (), "real_server: declared"),
        (instance_trackers, "_without_own_interface", lambda _, lines, __: lines, "Tracked interfaces"),
    ],
    ids=["a master keeps its preempt_delay", "DR changes the port", "an instance tracks its own interface"],
)
def test_injected_compiler_bug_is_found_and_shrunk(
    library: Path, monkeypatch: pytest.MonkeyPatch, module: object, name: str, fault: object, kind: str
) -> None:
    monkeypatch.setattr(module, name, fault)
    ((found, (_, smallest)),) = compare_seeds(library, generate, range(100), max_kinds=1).unexpected.items()
    assert found.endswith(kind)
    assert len(smallest.lines) <= 10, "\n".join(smallest.lines)


def test_sandbox_cannot_write_host_files_or_reach_host_sockets(library: Path, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def attempts(_: Keepalived) -> tuple[int | None, ...]:
            return errno_of((tmp_path / "file").touch), errno_of(socket.create_connection, server.getsockname())

        assert run_in_sandbox(library, attempts) == (errno.EROFS, errno.ENETUNREACH)
