"""Programs written against an earlier release keep working: its documented examples give the same statuses and JSON.

After a release, record its results with ``python -m tests.releases.record COMMIT``, and add it to ``COMMITS`` and to
``builds.RELEASES``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from relevo.config import compile_text
from relevo.daemon.config.compile_file import blocking_error
from tests.releases import examples
from tests.releases.examples import Release, Result, result_of
from tests.unit.in_process_daemon import RunningDaemon, relevo

COMMITS = ("7799f04", "9807ef2", "95aab33", "dc12a37", "2f5eb18")
"""The recorded releases, oldest first. Only ``make proof`` runs the commands of the later ones."""
CORRECTIONS = (
    # The only note for these files suggested connection sync, which relevo doctor now does.
    r"^relevo check --offline --json examples/(tracked|track-script)/(master|backup)\.conf: lacks \[\]\.",
    r"^relevo check --offline --json migrating-from-keepalived-9\.conf: lacks \[\]\.",
    r'^relevo check --offline --json alerts-[89]\.conf: lacks \[\]\.severity = "note"',
    # A script without enable_script_security fails keepalived -t too.
    r"^relevo check --offline --json (alerts-6|health-checks-7)\.conf: status 6 instead of 0$",
    # Peers without a key could make a node withdraw its routes.
    r"^relevo config --json examples/(many-directors|bgp-ecmp)/node-\d\.conf: lacks \.bgp\.announce_differing = false$",
)
"""Patterns of the differences that correct a wrong result. The upgrading guide describes each."""


def recorded_release(commit: str) -> Release:
    return msgspec.json.decode(Path(__file__).with_name(f"{commit}.json").read_bytes(), type=Release)


@pytest.fixture(params=[COMMITS[0], *(pytest.param(commit, marks=pytest.mark.full) for commit in COMMITS[1:])])
def release(request: pytest.FixtureRequest) -> Release:
    return recorded_release(request.param)


def run(words: list[str]) -> tuple[int, str]:
    return relevo(*words)[:2]


def differences(recorded: dict[str, Result]) -> list[str]:
    def compare(example: str, then: Result) -> Iterator[str]:
        now = result_of(example, run)
        if now.status != then.status:
            yield f"{example}: status {now.status} instead of {then.status}"
        yield from (f"{example}: lacks {fact}" for fact in sorted(set(then.facts) - set(now.facts)))

    found = [difference for example, then in recorded.items() for difference in compare(example, then)]
    return [difference for difference in found if not any(re.search(pattern, difference) for pattern in CORRECTIONS)]


@pytest.mark.parametrize("commit", COMMITS)
def test_files_that_started_with_strict_still_start(commit: str) -> None:
    files = recorded_release(commit).started_with_strict
    errors = [blocking_error(compile_text(text, name), strict=True) for name, text in files.items()]
    assert list(filter(None, errors)) == [], "report a new diagnostic inside 'with diagnostics.advisory()'"


def test_commands_on_documented_files_keep_their_statuses_and_json(
    release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    examples.write_files(release.files, tmp_path)
    monkeypatch.chdir(tmp_path)
    assert differences(release.file_commands) == []


@pytest.mark.namespaces
@pytest.mark.usefixtures("lone_host")
def test_documented_commands_and_requests_to_a_daemon_keep_their_statuses_and_json(
    release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with examples.real_servers(), RunningDaemon(tmp_path, examples.CONFIGURATION) as daemon:
        monkeypatch.setenv("RELEVO_RUN_DIR", str(daemon.run_dir))
        examples.wait_until_settled()
        # Rates need two readings of the counters. A recording has them, because its commands are slower.
        daemon.wait_for(lambda snapshot: all(service.rates for service in snapshot.balancer.services))
        assert differences(release.daemon_commands) == []
