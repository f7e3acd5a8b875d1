"""``relevo-ipvsadm`` on the data plane table of a running daemon."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import asdict, replace

from relevo.api.schema import TableAnswer, TableView
from relevo.compat.ipvsadm import daemon_table
from relevo.compat.ipvsadm.daemon_table import DaemonTable
from relevo.compat.ipvsadm.program import Program
from relevo.model import Endpoint, Forwarding, PlaneTimeouts, Protocol, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.planes.refusals import Kind
from relevo.wire.ipvs_proc import ConnectionLine
from relevo.wire.netlink.ipvs_netlink import Daemon, DaemonState
from tests.unit.complexity import grows_linearly
from tests.unit.in_process_daemon import FIRST, SECOND, VIRTUAL, RunningDaemon, connection, relevo
from tests.unit.observe.distinct_values import DistinctValues


def states(count: int) -> list[ServiceState]:
    server = ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.1", 80)))
    keys = [ServiceKey(Protocol.TCP, Endpoint(f"192.0.2.{number}", 80)) for number in range(count)]
    return [ServiceState(service=ServiceEntry(key=key), servers=(server,)) for key in keys]


def listed(*options: str) -> str:
    out, errors = io.StringIO(), io.StringIO()
    assert Program(lambda: DaemonTable(Path()), io.StringIO(), out, errors).run(["-L", "-n", *options]) == 0, errors.getvalue()
    return out.getvalue()


def mock_daemon_tables(monkeypatch: pytest.MonkeyPatch, tables: Iterator[list[ServiceState]]) -> None:
    def ask(_run_dir: Path, _request: Any) -> TableAnswer:
        return TableAnswer(table=TableView(next(tables)))

    monkeypatch.setattr(daemon_table, "send_request", ask)


@pytest.mark.parametrize("option", ["--stats", "--rate", "--persistent-conn"])
def test_every_column_has_the_value_of_its_source(monkeypatch: pytest.MonkeyPatch, option: str) -> None:
    times, fill = iter((100.0, 102.0)), DistinctValues().fill
    monkeypatch.setattr(daemon_table.time, "monotonic", lambda: next(times))
    monkeypatch.setattr(daemon_table.time, "sleep", lambda seconds: None)
    real = fill(ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.1", 80), weight=7)), traffic=fill(Traffic()))
    first = replace(states(1)[0], servers=(real,), traffic=fill(Traffic()))
    # Each counter triples in two seconds, so its rate equals its first value.
    service, server = (replace(s, traffic=Traffic(**{k: 3 * n for k, n in asdict(s.traffic).items()})) for s in (first, real))
    mock_daemon_tables(monkeypatch, iter([[first], [replace(service, servers=(server,))]]))
    columns = attrgetter("connections", "packets_in", "packets_out", "bytes_in", "bytes_out")
    expected = [columns(first.traffic), columns(real.traffic)]
    if option == "--persistent-conn":
        expected = [("wlc",), (7, real.persistent, real.active, real.inactive)]
    assert [line.split()[2:] for line in listed(option).splitlines()[3:]] == [[*map(str, row)] for row in expected]


def test_interval_with_a_counter_reset_has_no_rates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daemon_table.time, "sleep", lambda seconds: None)
    readings = Traffic(connections=9, bytes_in=5), Traffic(connections=1, bytes_in=700)
    mock_daemon_tables(monkeypatch, iter([[replace(states(1)[0], servers=(), traffic=each)] for each in readings]))
    assert listed("--rate").splitlines()[3].split()[2:] == ["0"] * 5


def test_listing_reports_that_no_daemon_is_running(tmp_path: Path) -> None:
    ran = relevo("status", "-L", "--run-dir", tmp_path)
    assert (ran.status, "no daemon is running" in ran.err) == (1, True)


def test_change_without_daemon_reports_that_no_daemon_is_running(tmp_path: Path) -> None:
    errors = io.StringIO()
    assert Program(lambda: DaemonTable(tmp_path), io.StringIO(), io.StringIO(), errors).run(["-A", "-f", "7"]) == 255
    assert "no daemon is running" in errors.getvalue()


def test_rejected_timeouts_print_the_daemons_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daemon_table, "send_request", lambda *_: TableAnswer(problem="the proxy has ended"))
    errors = io.StringIO()
    assert Program(lambda: DaemonTable(Path()), io.StringIO(), io.StringIO(), errors).run(["--set", "1", "2", "3"]) == 255
    assert errors.getvalue() == "the proxy has ended\n"


def test_clear_reports_a_service_that_remains(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = TableAnswer(table=TableView(states(3)), refused=["", "it is gone", "I/O error"], kinds=["", Kind.NO_SERVICE, ""])
    monkeypatch.setattr(daemon_table, "send_request", lambda *_: answer)
    errors = io.StringIO()
    assert Program(lambda: DaemonTable(Path()), io.StringIO(), io.StringIO(), errors).run(["-C"]) == 255
    assert errors.getvalue() == "cannot remove TCP 192.0.2.2:80: I/O error\n"


def test_connections_timeouts_and_daemons_are_listed_as_json(monkeypatch: pytest.MonkeyPatch) -> None:
    def as_json(option: str) -> Any:
        out = io.StringIO()
        assert Program(lambda: DaemonTable(Path()), io.StringIO(), out, io.StringIO(), as_json=True).run(["-L", option]) == 0
        return json.loads(out.getvalue())

    line = ConnectionLine("TCP", "198.51.100.7", 4000, "192.0.2.1", 80, "10.0.0.1", 80, "ESTABLISHED", 900)
    monkeypatch.setattr(DaemonTable, "connections", lambda _: iter([line]))
    monkeypatch.setattr(DaemonTable, "timeouts", lambda _: PlaneTimeouts(900, 120, 300))
    monkeypatch.setattr(DaemonTable, "daemons", lambda _: [Daemon(state=DaemonState.MASTER, interface="eth0")])
    assert as_json("-nc") == [line._asdict()]
    assert as_json("--timeout") == {"tcp_s": 900, "tcp_fin_s": 120, "udp_s": 300}
    assert [daemon["interface"] for daemon in as_json("--daemon")] == ["eth0"]


def test_save_warns_that_fullnat_is_restored_as_nat(monkeypatch: pytest.MonkeyPatch) -> None:
    server = ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.FULLNAT))
    mock_daemon_tables(monkeypatch, iter([[ServiceState(service=states(1)[0].service, servers=(server,))]]))
    out, errors = io.StringIO(), io.StringIO()
    assert Program(lambda: DaemonTable(Path()), io.StringIO(), out, errors).run(["-S", "-n"]) == 0
    assert (out.getvalue().endswith(" -m -w 1\n"), "would be restored as NAT" in errors.getvalue()) == (True, True)


def test_listing_time_is_linear_in_the_number_of_services(monkeypatch: pytest.MonkeyPatch) -> None:
    def listing(count: int) -> Callable[[], object]:
        mock_daemon_tables(monkeypatch, iter([states(count)]))
        return lambda: listed("--nosort")

    assert grows_linearly(listing, times=3)


def test_daemon_table_supports_the_same_changes_as_the_kernel_table(
    running: RunningDaemon, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RELEVO_RUN_DIR", str(running.run_dir))
    manual = f"-t 127.0.41.101:{served_port}"

    def ipvsadm(line: str) -> str:
        ran = relevo("ipvsadm", *line.split())
        assert bool(ran.status) == bool(ran.err)
        return ran.out + ran.err

    declared = ipvsadm("-Sn")
    for line in (f"-A {manual}", f"-E {manual} -s rr -p 9", f"-a {manual} -r {FIRST} -m", f"-a {manual} -r {SECOND} -m"):
        assert ipvsadm(line) == ""
    assert ipvsadm(f"-e {manual} -r {FIRST} -m -w 3") + ipvsadm(f"-d {manual} -r {SECOND}") + ipvsadm("--set 70 0 90") == ""
    assert ipvsadm("-Sn") == f"{declared}-A {manual} -s rr -p 9\n-a {manual} -r {FIRST}:{served_port} -m -w 3\n"
    assert ipvsadm("-L --timeout").split()[-3::2] == ["70", "90"]
    with connection("127.0.41.101", served_port):
        assert ipvsadm(f"-Ln {manual} --persistent-conn").split()[-4:] == ["3", "1", "1", "0"]
        (line,) = (line for line in ipvsadm("-Lnc").splitlines() if "ESTABLISHED" in line)
        assert line.split()[-2:] == [manual[3:], f"{FIRST}:{served_port}"]
    for zero, connections in ((f"-Z -t {VIRTUAL}:{served_port}", "1"), ("-Z", "0")):
        assert (ipvsadm(zero), ipvsadm(f"-Ln {manual} --stats").split()[-5]) == ("", connections)
    assert ipvsadm(f"-D {manual}") + ipvsadm("-L --daemon") + ipvsadm(f"-Z {manual}") == "No such service\n"
    for unsupported in (
        f"-A {manual} -p --pe sip",
        "-A --sctp-service 127.0.41.101:80",
        "--start-daemon master",
        "--stop-daemon master",
    ):
        assert ipvsadm(unsupported) != ""
    assert running.relevo("status", "-L").out == ipvsadm("-Ln")
    assert ipvsadm("-Ln --nosort").split()[-5] == f"{FIRST}:{served_port}", "the newest comes first"
    assert ipvsadm(f"-A {manual}") == ""
    for reverted in (f"-e -t {VIRTUAL}:{served_port} -r {FIRST} -m -w 0", "-C"):
        status, out, err = relevo("ipvsadm", *reverted.split())
        assert (status, out, f"TCP {VIRTUAL}:{served_port} is in the daemon's configuration" in err, "drain" in err) == (
            0,
            "",
            True,
            True,
        )
    assert manual not in ipvsadm("-Sn")
