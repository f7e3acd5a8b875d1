"""Recordings, events and snapshots with the names of earlier releases open without loss."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from relevo.api import client, schema
from relevo.migrations.names_of_0_4 import VALUES
from relevo.migrations.rename import with_current_names
from relevo.model.reason import SENTENCES, Reason
from relevo.model.single_writer import WriterClaim, WriterVersion
from relevo.model.snapshot import Snapshot
from relevo.node.recorder import recording_file
from relevo.node.recorder.replay import replay
from relevo.observe.event_history import Event, EventKind, EventState

HERE = Path(__file__).parent
RECORDINGS = sorted(HERE.glob("recording-*.txt"))


def lost_keys(stored: Any, decoded: Any, path: str = "") -> Iterator[str]:
    """Yield the keys with a value that the decoder has ignored."""
    if isinstance(stored, dict) and isinstance(decoded, dict):
        for key, value in stored.items():
            if key in decoded:
                yield from lost_keys(value, decoded[key], f"{path}.{key}")
            elif value:
                yield f"{path}.{key}"
    elif isinstance(stored, list) and isinstance(decoded, list):
        for item, decoded_item in zip(stored, decoded, strict=False):
            yield from lost_keys(item, decoded_item, f"{path}[]")


def as_json(value: Any) -> Any:
    return json.loads(msgspec.json.encode(value))


@pytest.mark.slow
@pytest.mark.parametrize("file", RECORDINGS, ids=lambda file: file.stem)
def test_recording_is_replayed_with_the_same_decisions(file: Path) -> None:
    outcome = replay(recording_file.read(file.read_bytes()))
    assert (outcome.difference, bool(outcome.events)) == (None, True)


def test_no_field_of_a_recording_of_the_current_release_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    convert, lost = recording_file._convert, set()

    def convert_and_compare(value: Any, value_type: Any, file_format: int) -> Any:
        converted = convert(value, value_type, file_format)
        lost.update(lost_keys(with_current_names(value, value_type), as_json(converted)))
        return converted

    monkeypatch.setattr(recording_file, "_convert", convert_and_compare)
    segments = recording_file.read((HERE / "recording-e974e48.txt").read_bytes())
    assert ({segment.process for segment in segments}, lost) == ({"vrrp", "balancer"}, set())


def test_command_reads_the_whole_snapshot_of_a_daemon_that_was_not_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    with tarfile.open(HERE / "state" / "e974e48.tar.gz") as archive:
        raw = archive.extractfile("run/relevo.json").read()
    monkeypatch.setattr(client, "send_raw", lambda *_: raw)
    snapshot = client.send_request(Path("run"), schema.Status())
    assert [worker.role for worker in snapshot.workers if worker.role in ("director", "vrrp")] == ["vrrp"]
    assert {"drain", "maint"} <= {server.override for server in snapshot.balancer.servers}
    assert set(lost_keys(with_current_names(json.loads(raw), Snapshot), as_json(snapshot))) <= {".balancer.plane_notes"}


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (("shield", "web", "LIMITS NOBODY"), (EventKind.FLOOD_PROTECTION, "web", EventState.LIMITS_ENDED)),
        (("worker", "director", "ended"), (EventKind.WORKER, "vrrp", EventState.ENDED)),
        (("problem", "the way back", "OVER"), (EventKind.PROBLEM, "configuration rollback", EventState.RESOLVED)),
        (("instance", "director", "MASTER"), (EventKind.INSTANCE, "director", EventState.MASTER)),
    ],
)
def test_event_gets_the_current_names_but_keeps_those_of_the_user(stored: tuple[str, ...], expected: tuple[str, ...]) -> None:
    fields = dict(zip(("kind", "name", "state"), stored, strict=True), number=1, at=0.0)
    event = msgspec.convert(with_current_names(fields, Event), Event)
    assert (event.kind, event.name, event.state) == expected


def test_nested_and_removed_reasons_keep_their_sentences() -> None:
    stored = {"kind": "and", "values": [{"kind": "reaches_more", "values": ["lb2"]}, {"kind": "ordered", "values": ["silent"]}]}
    reason = msgspec.convert(with_current_names(stored, Reason), Reason)
    assert str(reason) == "lb2 has better connectivity to the client network and administrative override: silent"


def test_every_old_reason_has_a_current_one_and_is_not_in_use() -> None:
    kinds = VALUES["Reason.kind"]
    assert (set(kinds.values()) - SENTENCES.keys(), kinds.keys() & SENTENCES.keys()) == (set(), set())


def test_recorded_claim_of_0_2_0_keeps_its_term() -> None:
    claims = msgspec.convert(with_current_names([[1, 2, 0, 7], [1, 2, 0, 6, 7, 3, []]], list[WriterClaim]), list[WriterClaim])
    assert [claim.version for claim in claims] == [WriterVersion(7), WriterVersion(7, 3)]
