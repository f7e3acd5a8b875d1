"""The subagent with a scripted master agent, which misbehaves in ways that snmpd cannot be made to."""

from __future__ import annotations

import asyncio
import functools
import socket
import struct
from collections.abc import Awaitable, Callable

import pytest

from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, Reportable
from relevo.model.reason import Reason, ReasonKind
from relevo.node.vrrp.effects import InstanceChanged
from relevo.snmp import session, subagent
from relevo.snmp.mibs import GLOBAL
from relevo.snmp.mibs.keepalived_checker import CHECK, SERVERS
from relevo.snmp.subagent import Subagent
from relevo.wire import agentx
from relevo.wire.agentx import Error, Oid, Pdu, PduReader, PduType, Syntax, VarBind
from tests.support.waiting import async_wait_until
from tests.unit.snmp.sample_node import FILE, SampleNode, compiled

ROUTER_ID = (*GLOBAL.oid, 2, 0)


def search(start: Oid) -> bytes:
    return struct.pack(f">B3x{len(start)}I4x", len(start), *start)


class Master:
    """Accepts sessions and responds to the subagent's PDUs, unless ``is_silent``. ``errors`` are statuses by payload."""

    def __init__(self) -> None:
        self.node = SampleNode()
        self.reports: list[Reportable] = []
        self.received: list[Pdu] = []
        self.errors: dict[bytes, Error] = {}
        self.is_silent = self.is_down = False
        self.sockets: list[socket.socket] = []
        self.subagent = Subagent(self.node, self._connect, self.reports.append, self.reports.append)

    async def _connect(self) -> socket.socket:
        if self.is_down:
            raise HostError("cannot connect")
        ours, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.sockets.append(ours)
        asyncio.get_running_loop().add_reader(ours, self._read, ours, PduReader())
        return theirs

    def _read(self, sock: socket.socket, reader: PduReader) -> None:
        try:
            data = sock.recv(1 << 20)
            for pdu in reader.feed(data):
                self.received.append(pdu)
                if pdu.type not in (PduType.RESPONSE, PduType.CLOSE) and not self.is_silent:
                    sock.send(agentx.encode_response(pdu._replace(session=5), error=self.errors.get(pdu.payload, Error.NONE)))
        except ConnectionError:
            data = b""
        if not data:
            asyncio.get_running_loop().remove_reader(sock)

    def of_type(self, kind: PduType) -> list[Pdu]:
        return [pdu for pdu in self.received if pdu.type == kind]

    def texts(self, kind: type[RaiseProblem | Incident]) -> list[str]:
        return [
            str(each.reason if isinstance(each, RaiseProblem) else each.text) for each in self.reports if isinstance(each, kind)
        ]

    async def connected(self, times: int = 1) -> None:
        await async_wait_until(lambda: sum(isinstance(report, ClearProblem) for report in self.reports) >= times, 10)

    async def request(self, kind: int, payload: bytes) -> tuple[int, bytes]:
        """Return the error status and the variables of the response."""
        before = len(self.of_type(PduType.RESPONSE))
        self.sockets[-1].send(agentx.encode_pdu(kind, 5, 77, payload))
        await async_wait_until(lambda: len(self.of_type(PduType.RESPONSE)) > before, 10)
        response = self.of_type(PduType.RESPONSE)[-1]
        return agentx.decode_error(response), response.payload[8:]

    async def assert_serves(self) -> None:
        expected = agentx.encode_variables([VarBind(ROUTER_ID, Syntax.STRING, "lb1")])
        assert await self.request(PduType.GET, search(ROUTER_ID)) == (Error.NONE, expected)


@pytest.fixture
def master(monkeypatch: pytest.MonkeyPatch) -> Master:
    monkeypatch.setattr(subagent, "RECONNECT_S", 0.01)
    monkeypatch.setattr(subagent, "PING_S", 0.02)
    return Master()


def with_subagent(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an asynchronous test beside the subagent, which starts at the test's first ``await`` and must not end by itself."""

    @functools.wraps(test)
    def run(master: Master, **arguments: object) -> None:
        async def main() -> None:
            async with asyncio.TaskGroup() as tasks:
                running = tasks.create_task(master.subagent.run())
                await test(master, **arguments)
                running.cancel()

        try:
            asyncio.run(main())
        finally:
            for sock in master.sockets:
                sock.close()

    return run


def state_change(state: str) -> InstanceChanged:
    return InstanceChanged("VI_1", state, 100, Reason(ReasonKind.STARTED))


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "sent a malformed AgentX packet: the protocol version is 72 instead of 1"),
        (struct.pack(">BBB13xI", 1, PduType.GET, 0x10, 2**31), "the payload has 2147483648 bytes, and the limit is 1048576"),
        (agentx.encode_pdu(PduType.RESPONSE, 5, 1), "the payload of 0 bytes is too short"),
        (agentx.encode_pdu(PduType.CLOSE, 5, 1, b"\4\0\0\0"), "closed the session (timeouts)"),
    ],
)
@with_subagent
async def test_unusable_stream_raises_a_problem_and_the_next_session_works(master: Master, data: bytes, problem: str) -> None:
    await master.connected()
    master.sockets[0].send(data)
    await master.connected(2)
    (raised,) = master.texts(RaiseProblem)
    assert raised.startswith("snmpd at unix:/var/agentx/master ")
    assert raised.endswith(problem)
    await master.assert_serves()


@pytest.mark.parametrize(
    ("partial", "problem"), [(b"", "did not respond"), (agentx.encode_pdu(PduType.GET, 5, 1, bytes(64))[:30], "sent a truncated")]
)
@with_subagent
async def test_silent_master_is_detected_by_a_ping(
    master: Master, monkeypatch: pytest.MonkeyPatch, partial: bytes, problem: str
) -> None:
    await master.connected()
    monkeypatch.setattr(session, "RESPONSE_TIMEOUT_S", 0.05)
    master.is_silent = True
    master.sockets[0].send(partial)
    await async_wait_until(lambda: master.texts(RaiseProblem), 10)
    assert problem in master.texts(RaiseProblem)[0]
    master.is_silent = False
    await master.connected(2)


@with_subagent
async def test_malformed_requests_get_a_parse_error_and_one_log_line(master: Master) -> None:
    await master.connected()
    for kind, payload in ((PduType.GET_NEXT, b"\x09\0\0\0"), (PduType.GET_BULK, b""), (99, b"")):
        assert await master.request(kind, payload) == (Error.PARSE_ERROR, b"")
    assert master.texts(Incident) == ["SNMP: rejected a malformed AgentX request: an OID is truncated"]
    await master.assert_serves()
    assert len(master.sockets) == 1


@with_subagent
async def test_missing_snapshot_is_an_error_and_is_not_cached(master: Master) -> None:
    master.node.unresponsive, name = "balancer", (*SERVERS.oid, 6, 1, 1)
    await master.connected()
    assert await master.request(PduType.GET_NEXT, search(SERVERS.oid)) == (Error.GENERAL_ERROR, b"")
    assert master.texts(Incident) == ["SNMP: cannot respond to a request: the balancer process does not respond"]
    await master.assert_serves()
    master.node.unresponsive = ""
    expected = agentx.encode_variables([VarBind(name, Syntax.INTEGER, 1)])
    assert await master.request(PduType.GET, search(name)) == (Error.NONE, expected)


@with_subagent
async def test_master_that_stops_reading_is_disconnected(master: Master) -> None:
    await master.connected()
    asyncio.get_running_loop().remove_reader(master.sockets[0])
    master.sockets[0].send(100 * agentx.encode_pdu(PduType.GET_BULK, 5, 1, struct.pack(">HH", 0, 65535) + search(GLOBAL.oid)))
    master.sockets[0].send(500 * agentx.encode_pdu(PduType.GET_BULK, 5, 1, struct.pack(">HH", 0, 15) + search(GLOBAL.oid)))
    await master.connected(2)
    assert master.texts(RaiseProblem)[0].endswith("does not read its responses")


@with_subagent
async def test_get_bulk_repeats_only_the_repeaters(master: Master) -> None:
    await master.connected()
    port = (*SERVERS.oid, 5)
    expected = [VarBind(ROUTER_ID, Syntax.STRING, "lb1"), *(VarBind((*port, 1, row), Syntax.GAUGE32, 80) for row in (1, 2))]
    response = await master.request(PduType.GET_BULK, struct.pack(">HH", 1, 2) + search(ROUTER_ID[:-1]) + search(port))
    assert response == (Error.NONE, agentx.encode_variables(expected))


@with_subagent
async def test_subtree_of_another_daemon_is_a_problem_until_it_is_free(master: Master) -> None:
    for subtree in (GLOBAL.oid, CHECK):
        master.errors[agentx.register_payload(subtree)] = Error.DUPLICATE_REGISTRATION
    await async_wait_until(lambda: master.texts(RaiseProblem), 10)
    assert "refused to register 1.3.6.1.4.1.9586.100.5.3 (duplicate registration);" in master.texts(RaiseProblem)[0]
    del master.errors[agentx.register_payload(CHECK)]
    await master.connected()
    assert len(master.sockets) == 1


@with_subagent
async def test_reload_opens_a_new_session_only_if_the_mibs_change(master: Master) -> None:
    await master.connected()
    master.subagent.configure(compiled(FILE.replace("uthreshold 9", "")))
    await master.assert_serves()
    assert len(master.sockets) == 1
    master.subagent.configure(compiled(FILE.replace("enable_snmp_rfc", "")))
    await async_wait_until(lambda: len(master.of_type(PduType.ADD_AGENT_CAPS)) == 5 + 3, 10)
    assert master.texts(RaiseProblem) == []


@with_subagent
async def test_traps_wait_for_the_master_and_dropped_ones_are_reported(master: Master, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subagent, "MAX_QUEUED_TRAPS", 2)
    master.is_down = True
    for state in ("BACKUP", "FAULT", "BACKUP", "FAULT", "STOP"):
        master.subagent.receive(state_change(state))
    await async_wait_until(lambda: master.texts(RaiseProblem) and master.node.fetched, 10)
    await asyncio.sleep(0.02)  # the subagent builds one trap in each iteration of the event loop
    master.is_down = False
    await async_wait_until(lambda: master.texts(Incident), 10)
    assert len(master.of_type(PduType.NOTIFY)) == 2
    assert master.texts(Incident) == ["SNMP: traps dropped because snmpd was unreachable, was too slow or rejected them: 3"]


@with_subagent
async def test_trap_without_a_response_is_sent_again_in_the_next_session(master: Master) -> None:
    await master.connected()
    master.is_silent = True
    master.subagent.receive(state_change("FAULT"))
    await async_wait_until(lambda: master.of_type(PduType.NOTIFY), 10)
    master.is_silent = False
    master.sockets[0].shutdown(socket.SHUT_RDWR)
    await async_wait_until(lambda: len(master.of_type(PduType.NOTIFY)) == 2, 10)
    assert len({trap.payload for trap in master.of_type(PduType.NOTIFY)}) == 1


@with_subagent
async def test_no_trap_is_sent_without_enable_traps(master: Master) -> None:
    master.subagent.configure(compiled(FILE.replace("enable_traps", "")))
    await master.connected()
    master.subagent.receive(state_change("FAULT"))
    await master.subagent.flush()
    await master.assert_serves()
    assert master.of_type(PduType.NOTIFY) == []
