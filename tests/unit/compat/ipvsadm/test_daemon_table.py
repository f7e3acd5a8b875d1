"""The table of a daemon's plane, as ``relevo-ipvsadm`` lists it."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from relevo.api.schema import TableAnswer, TableView
from relevo.compat.ipvsadm import daemon_table
from relevo.compat.ipvsadm.daemon_table import DaemonTable
from relevo.compat.ipvsadm.program import Program
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.table import ServerEntry, ServerState, ServiceEntry, ServiceState, Traffic
from tests.unit.growth import grows_evenly

RATES = """\
Prot LocalAddress:Port                 CPS    InPPS   OutPPS    InBPS   OutBPS
  -> RemoteAddress:Port
TCP  192.0.2.0:80                       10        0        0     4000        0
  -> 10.0.0.1:80                        10        0        0     4000        0
"""


def states(count: int, traffic: Traffic | None = None) -> list[ServiceState]:
    server = ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.1", 80)), traffic=traffic or Traffic())
    keys = [ServiceKey(Protocol.TCP, Endpoint(f"192.0.2.{number}", 80)) for number in range(count)]
    return [ServiceState(service=ServiceEntry(key=key), servers=(server,), traffic=server.traffic) for key in keys]


def listed(*options: str) -> str:
    out, errors = io.StringIO(), io.StringIO()
    assert Program(lambda: DaemonTable(Path()), io.StringIO(), out, errors).run(["-L", "-n", *options]) == 0, errors.getvalue()
    return out.getvalue()


def answering(monkeypatch: pytest.MonkeyPatch, tables: Iterator[list[ServiceState]]) -> None:
    def ask(_run_dir: Path, _request: Any) -> TableAnswer:
        return TableAnswer(table=TableView(next(tables)))

    monkeypatch.setattr(daemon_table, "ask", ask)


def test_rates_are_what_came_between_two_readings(monkeypatch: pytest.MonkeyPatch) -> None:
    times = iter((100.0, 102.0))
    monkeypatch.setattr(daemon_table.time, "monotonic", lambda: next(times))
    monkeypatch.setattr(daemon_table.time, "sleep", lambda seconds: None)
    readings = (Traffic(connections=5, bytes_in=1000), Traffic(connections=25, bytes_in=9000))
    answering(monkeypatch, iter([states(1, traffic) for traffic in readings]))
    assert listed("--rate").partition("\n")[2] == RATES


def test_each_of_many_services_is_listed_at_the_same_cost(monkeypatch: pytest.MonkeyPatch) -> None:
    def listing(count: int) -> Callable[[], object]:
        answering(monkeypatch, iter([states(count)]))
        return lambda: listed("--nosort")

    assert grows_evenly(listing, times=3)
