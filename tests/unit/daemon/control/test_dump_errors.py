"""A dump file is removed if its worker does not respond, and each result is logged."""

import json
from unittest.mock import AsyncMock, Mock, call

import pytest

from relevo.daemon.control.signal_dumps import JSON, STATS, DumpsComponent
from relevo.fsm.reporting import Incident
from relevo.model.problem_kinds import IncidentKind
from relevo.model.snapshot import WorkerSnapshot
from relevo.severity import Severity
from tests.unit.config.compile_shortcuts import with_globals
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.observe.snapshots import node, router


def snapshot(*, answered):
    return node(workers=(WorkerSnapshot(role="vrrp", pid=2, restarts=0, since_at=0.0, answered=answered),), **router(name="VI"))


@pytest.fixture
def dumps(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    daemon = FakeDaemon(tmp_path)
    daemon.configuration = with_globals(f"stats_dump_file {tmp_path}/stats\njson_dump_file {tmp_path}/json").configuration
    daemon.snapshot, daemon.log, daemon.report = AsyncMock(return_value=snapshot(answered=True)), Mock(), Mock()
    return DumpsComponent(daemon)


@pytest.mark.parametrize(
    ("number", "names", "key", "remaining"),
    [(STATS, ["stats", "relevo.stats.json"], "instances", []), (JSON, ["json", "relevo.json"], "workers", ["relevo.json"])],
)
async def test_only_the_whole_snapshot_is_written_without_the_vrrp_process(dumps, tmp_path, number, names, key, remaining):
    assert await dumps.write(number) == ""
    assert dumps.daemon.log.call_args_list == [call(f"wrote {tmp_path / name}", Severity.NOTICE) for name in names]
    assert key in json.loads((tmp_path / names[1]).read_text())
    dumps.daemon.snapshot.return_value = snapshot(answered=False)
    assert await dumps.write(number) == f"cannot write {tmp_path / names[0]}: the VRRP process does not respond"
    assert [file.name for file in tmp_path.iterdir()] == remaining


@pytest.mark.parametrize(("answered", "cause"), [(True, "Is a directory"), (False, "the VRRP process does not respond")])
async def test_failed_write_is_an_incident(dumps, tmp_path, answered, cause):
    (tmp_path / "json").mkdir()
    dumps.daemon.snapshot.return_value = snapshot(answered=answered)
    text = f"cannot write {tmp_path}/json: {cause}"
    assert await dumps.write(JSON) == text
    assert dumps.daemon.report.call_args.args[0] == Incident(text, severity=Severity.ERROR, kind=IncidentKind.NOT_WRITTEN)
