"""The format, the buffers and the timers of the connection log, with a simulated data plane and disk."""

import asyncio
import json
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from relevo.api.schema import EndedConnections
from relevo.daemon.connection_log import component, records, writer
from relevo.errors import ControlError
from relevo.fsm.reporting import raise_or_clear
from relevo.model import GlobalDefs
from relevo.model.connection_log import RECORD, ConnectionLog, LogBatch
from relevo.model.problem_kinds import Kind
from relevo.model.snapshot import ConnectionLogSnapshot
from relevo.planes.registry import Choice
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.node.balancer.scenario import configuration_of, service
from tests.unit.virtual_time import START, call_directly, elapsed_s, on_virtual_clock

TEXT = ConnectionLog("/log")
TOO_FAST = "connections end faster than they can be logged"


def record(server="::ffff:10.0.0.3", protocol=6, duration_ns=1_234_567_890, reason=0, sizes=(5, 7)):
    addresses = (ip_address(address).packed for address in ("2001:db8::1", "2001:db8::2", server))
    return RECORD.pack(*addresses, 1000, 80, 8080, protocol, int((START - 0.5) * 1e9), duration_ns, reason, *sizes)


class Node(FakeDaemon):
    def __init__(self, directory):
        super().__init__(directory, other=self)
        self.plane = Choice("proxy", "")
        self.component = component.ConnectionLogComponent(self)
        self.reads, self.batches, self.writes, self.reports = [], [], [], []
        self.read_error = self.write_error = ""

    def configure(self, settings):
        self.configuration = configuration_of(service(), global_defs=GlobalDefs(connection_log=settings))
        self.component.start()

    async def call(self, request, timeout_s):
        self.reads.append((elapsed_s(), request.enabled))
        self.timeout_s = timeout_s
        if self.read_error:
            raise ControlError(self.read_error)
        return SimpleNamespace(log=self.batches.pop(0) if self.batches else LogBatch())

    def append_lines(self, _, data):
        if data and not self.write_error:
            self.writes.append(data.decode().splitlines())
        return self.write_error

    def report(self, report, owner=""):
        self.reports.append((elapsed_s(), report))


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = Node(tmp_path)
    monkeypatch.setattr(writer, "in_daemon_thread", call_directly)
    monkeypatch.setattr(writer, "append_lines", node.append_lines)
    monkeypatch.setattr(writer, "Journal", Mock(return_value=Mock(wait=AsyncMock(), file_error="")))
    monkeypatch.setattr(records, "time", SimpleNamespace(time=lambda: 60 + elapsed_s(), monotonic=lambda: START + elapsed_s()))
    return node


def problem(at, text):
    return at, raise_or_clear(Kind.LOG_INCOMPLETE, "connection_log", text)


@on_virtual_clock
async def test_lines_have_the_wall_time_and_distinguish_zero_from_unknown(node):
    for settings in (TEXT, ConnectionLog("/log", "json")):
        node.batches = [LogBatch(record() + record("::", 17, -1, 8, (-1, -1)) + record(duration_ns=0, sizes=(0, 0)), lost=3)]
        node.configure(settings)
        await asyncio.sleep(1)
    (gap, *lines), (json_gap, *objects) = node.writes
    start = "1970-01-01T00:00:59.500Z {} client=[2001:db8::1]:1000 service=[2001:db8::2]:80 server="
    assert lines == [
        start.format("TCP") + "10.0.0.3:8080 duration_s=1.235 end=closed bytes_in=5 bytes_out=7",
        start.format("UDP") + "- duration_s=- end=refused",
        start.format("TCP") + "10.0.0.3:8080 duration_s=0.000 end=closed bytes_in=0 bytes_out=0",
    ]
    assert (gap[-8:], json.loads(json_gap)["lost"]) == ("Z lost=3", 3)
    assert [(each["duration_s"], each["bytes_out"]) for each in map(json.loads, objects)] == [(1.234567, 7), (None, None), (0, 0)]


def test_end_reasons_have_the_numbers_of_the_c_code():
    names = "closed client_reset server_reset connect_failed timeout evicted server_removed dropped refused shutdown"
    assert " ".join(next(records.decode(record(reason=number))).end for number in range(10)) == names


@on_virtual_clock
async def test_backlog_is_limited_and_written_in_chunks(node, monkeypatch):
    monkeypatch.setattr(writer, "BUFFER_SIZE", 501 * RECORD.size)
    log = writer.Writer(node, TEXT)
    log.add(LogBatch(record() * 501))
    log.add(LogBatch(record() * 2, lost=3))
    await log.finish(1)
    assert (list(map(len, node.writes)), elapsed_s(), node.reports) == ([1 + 500, 1], 0.002, [])
    assert log.snapshot() == ConnectionLogSnapshot("/log", 501, 5)


@on_virtual_clock
async def test_loss_is_logged_once_and_is_a_problem_for_a_minute(node):
    node.batches = [LogBatch(), LogBatch(lost=2)]
    node.configure(TEXT)
    await asyncio.sleep(61)
    node.configure(TEXT)
    assert (len(node.writes), node.reports) == (1, [problem(0.25, TOO_FAST), problem(60.25, "")])
    assert await node.component.snapshot() == {"balancer.connection_log": ConnectionLogSnapshot("/log", 0, 2)}


@on_virtual_clock
async def test_write_error_without_lost_lines_ends_with_the_next_write(node):
    node.write_error = "disk full"
    node.configure(TEXT)
    await asyncio.sleep(0.9)
    node.write_error = ""
    await asyncio.sleep(1)
    assert node.reports == [problem(0, "cannot write to /log: disk full"), problem(1.25, "")]


@on_virtual_clock
async def test_blocked_journal_is_retried_with_growing_pauses_and_delays_the_stop_by_2_s(node):
    attempts = []
    node.batches = [LogBatch(lost=4)]
    node.configure(ConnectionLog("journal"))
    await asyncio.sleep(0.1)
    writer.Journal().flush = lambda: attempts.append(elapsed_s())
    node.batches = [LogBatch(record() * 2, lost=1)]
    await node.component.prepare_stop()
    await node.component.shutdown()
    assert attempts[:4] == [0.1, 0.102, 0.106, 0.114]
    assert (node.reads, node.timeout_s) == ([(0, True), (0.1, True)], 2)
    assert (elapsed_s(), node.reports[-1][1].text) == (2.1, "connection_log: 3 lines were not written")


@on_virtual_clock
async def test_failed_reads_are_a_problem_after_10_s_in_a_row(node):
    node.configure(TEXT)
    for error, duration_s in (("down", 10.9), ("", 1), ("down", 11)):
        node.read_error = error
        await asyncio.sleep(duration_s)
    text = "cannot read from the data plane: down"
    assert node.reports == [problem(10, text), problem(11, ""), problem(22, text)]


@on_virtual_clock
async def test_removed_log_is_read_once_more_and_then_disabled_until_that_succeeds(node):
    node.configure(TEXT)
    node.configure(None)
    node.read_error = "down"
    await asyncio.sleep(0.3)
    node.read_error = ""
    await asyncio.sleep(5)
    assert node.reads == [(0, True), (0.25, False), (0.5, False)]
    assert await node.component.snapshot() == {}


@on_virtual_clock
async def test_watch_gets_the_records_after_its_position_and_ends_after_a_minute(node, monkeypatch):
    monkeypatch.setattr(component, "BUFFER_SIZE", 4)
    node.configure(None)
    node.batches = [LogBatch(b"ab"), LogBatch(b"cde", lost=9)]
    assert await node.component.watch(None) == EndedConnections(b"", 2, 1)
    for position, unseen in ((2, b"cde"), (5, b""), (0, b"bcde")):
        assert await node.component.watch(position) == EndedConnections(unseen, 5, 2)
    await asyncio.sleep(70)
    assert node.reads[-2:] == [(59.75, True), (60, False)]
    assert await node.component.watch(2) == EndedConnections(b"", 5, 3)
