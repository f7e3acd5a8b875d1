"""TCP_CHECK and the probe engine."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import sys
import time
from contextlib import closing

import pytest

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.server_states import Failure
from relevo.probes import Engine, engine, probe_socket
from relevo.probes.probe_socket import connection_error_result
from tests.conftest import shell
from tests.support.run_probe import run_probe
from tests.support.waiting import async_wait_until, wait_until
from tests.unit.probes import from_text
from tests.unit.probes.misbehaving_servers import ADDRESS, http, server, tcp
from tests.unit.reasons import because

IP_LOCAL_PORT_RANGE = 51


def probe(check: object) -> Result:
    return asyncio.run(run_probe(check))  # type: ignore[arg-type]


def test_a_server_that_accepts_passes_and_receives_a_fin() -> None:
    ends: list[bytes] = []
    with server(lambda sock: ends.append(sock.recv(1))) as target:
        assert probe(tcp(target)) == Result()
        wait_until(lambda: ends, 5, "the server to read the end of the connection")
    assert ends == [b""]  # a FIN, not a reset


def test_a_closed_port_is_refused() -> None:
    with socket.socket() as sock:
        sock.bind((ADDRESS, 0))  # bound and not listening: no other process can take it
        assert probe(tcp(Endpoint(*sock.getsockname()))) == Result(Failure.CONNECTION_REFUSED)


def test_unresponsive_server_times_out() -> None:
    with socket.socket() as listener, socket.socket() as one, socket.socket() as two:
        listener.bind((ADDRESS, 0))
        listener.listen(0)
        for filler in (one, two):
            filler.setblocking(False)
            filler.connect_ex(listener.getsockname())
        started = time.monotonic()
        result = probe(tcp(Endpoint(*listener.getsockname()), 0.2))
        assert 0.2 <= time.monotonic() - started < 1.0
    assert result == Result(Failure.TIMEOUT, because("no response within 0.2 s"))
    assert str(result.reason) == "timeout: no response within 0.2 s"


@pytest.mark.parametrize("answers", [True, False])
async def test_process_stall_does_not_fail_servers(answers: bool) -> None:
    """With more probes than one poll handles. An unresponsive server still fails, after one more timeout."""
    number = engine.MAX_EVENTS + 1

    done: list[tuple[int, Result]] = []
    with socket.create_server((ADDRESS, 0), backlog=2 * number) as listener, closing(Engine(done.extend)) as running:
        target = Endpoint(*listener.getsockname())
        for key in range(number):
            running.start(key, tcp(target, 0.2) if answers else http(target, timeout_s=0.2))
        time.sleep(0.2 + 2 * engine.STALLED_S)
        await async_wait_until(lambda: len(done) >= number, 10.0)
    assert {result.failure for _, result in done} == {None if answers else Failure.TIMEOUT}


async def test_checks_continue_after_callback_raises() -> None:
    results: asyncio.Queue[Result] = asyncio.Queue()

    def receive(batch: list[tuple[int, Result]]) -> None:
        results.put_nowait(batch[0][1])
        raise RuntimeError

    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    with socket.create_server((ADDRESS, 0)) as listener, closing(Engine(receive)) as running:
        for key in range(2):
            running.start(key, tcp(Endpoint(*listener.getsockname()), 2.0))
            assert await results.get() == Result()


def test_bindto_sets_source_address() -> None:
    with socket.create_server((ADDRESS, 0)) as listener:
        assert probe(tcp(Endpoint(*listener.getsockname()), bind=Endpoint("127.0.44.4"))).passed
        connection, peer = listener.accept()
        connection.close()
    assert peer[0] == "127.0.44.4"


def test_bindto_port_can_be_reused_immediately() -> None:
    with socket.create_server(("127.0.44.4", 0)) as spare:
        port = spare.getsockname()[1]
    with server(lambda sock: None) as target:
        for _ in range(3):
            result = probe(tcp(target, bind=Endpoint("127.0.44.4", port)))
            assert result.failure in (None, Failure.LOCAL_ERROR)  # the kernel may still have the pair in use
        assert probe(tcp(target, bind=Endpoint("127.0.44.5", port))).passed


def test_bindto_without_port_shares_local_ports_between_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    """A port stays in TIME_WAIT for a minute after a check, so about 28 000 checks would otherwise exhaust the ports."""
    spare = socket.socket()
    spare.bind(("", 0))  # ``connect`` skips a port that is bound on any address, even by a socket in TIME_WAIT
    port = spare.getsockname()[1]

    class OnePort(socket.SocketType):
        def __init__(self, *arguments: int) -> None:
            super().__init__(*arguments)
            try:
                self.setsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE, (port | port << 16).to_bytes(4, sys.byteorder))
            except OSError:
                pytest.skip("the kernel is older than 6.3")

    monkeypatch.setattr(probe_socket.socket, "SocketType", OnePort)
    with server(lambda sock: sock.recv(1)) as one, server(lambda sock: sock.recv(1)) as other:
        spare.close()
        assert [probe(tcp(target, bind=Endpoint("127.0.44.6"))) for target in (one, other)] == [Result()] * 2


def test_missing_bindto_address_is_reported_as_not_run() -> None:
    result = probe(tcp(Endpoint(ADDRESS, 1), bind=Endpoint("192.0.2.77")))
    assert result == Result.not_run("no free local port, or the source address is not on this node")


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS], ids=errno.errorcode.get)
def test_local_resource_exhaustion_is_reported_as_not_run(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def refuse(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(probe_socket, "_socket", refuse)
    assert not probe(tcp(Endpoint(ADDRESS, 1))).asked


@pytest.mark.parametrize(("port", "source_nat", "is_seen"), [(3306, True, False), (3305, True, True), (3306, False, True)])
def test_half_open_probe_hides_check_from_servers_that_ban_clients(
    lone_host: None, port: int, source_nat: bool, is_seen: bool
) -> None:
    with socket.create_server((ADDRESS, port)) as listener:
        assert from_text.results("TCP_CHECK", Endpoint(ADDRESS, port), source_nat=source_nat) == [Result()]
        with socket.create_connection((ADDRESS, port)) as client:
            connection, first = listener.accept()
            connection.close()
            assert (first != client.getsockname()) is is_seen
    assert probe(tcp(Endpoint(ADDRESS, port))) == Result(Failure.CONNECTION_REFUSED)


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (OSError(errno.ETIMEDOUT, "timed out"), Failure.TIMEOUT),
        (OSError(errno.ECONNREFUSED, "refused"), Failure.CONNECTION_REFUSED),
        (OSError(errno.ECONNRESET, "reset"), Failure.CONNECTION_RESET),
        (OSError(errno.EPIPE, "broken pipe"), Failure.CONNECTION_RESET),
        (OSError(errno.ENETUNREACH, "no network"), Failure.UNREACHABLE),
        (OSError(errno.EHOSTUNREACH, "no host"), Failure.UNREACHABLE),
        (OSError(errno.ENETDOWN, "down"), Failure.UNREACHABLE),
        (OSError(errno.EMFILE, "too many open files"), Failure.LOCAL_ERROR),
        (OSError(errno.EACCES, "denied"), Failure.LOCAL_ERROR),
    ],
    ids=repr,
)
def test_errno_maps_to_failure_kind(error: OSError, failure: Failure) -> None:
    assert connection_error_result(error).failure is failure


def test_tls_error_is_reported_by_its_reason() -> None:
    error = ssl.SSLError(1, "[SSL: WRONG_VERSION_NUMBER] wrong version number")
    error.reason = "WRONG_VERSION_NUMBER"  # as the library sets it
    assert connection_error_result(error) == Result(Failure.TLS, "WRONG_VERSION_NUMBER")


class Unreachable(socket.SocketType):
    def connect_ex(self, _address: object) -> int:
        return errno.ENETUNREACH


def test_an_unreachable_network_differs_from_a_refusal(monkeypatch: pytest.MonkeyPatch) -> None:

    monkeypatch.setattr(probe_socket.socket, "SocketType", Unreachable)
    assert probe(tcp(Endpoint(ADDRESS, 1))) == Result(Failure.UNREACHABLE, "Network is unreachable", local=True)


def test_a_thousand_probes_leave_no_descriptor_open() -> None:
    async def many(target: Endpoint) -> list[Result]:
        return [r for _ in range(10) for r in await asyncio.gather(*(run_probe(tcp(target, 5.0)) for _ in range(50)))]

    with socket.socket() as closed:
        closed.bind((ADDRESS, 0))
        before = len(os.listdir("/proc/self/fd"))
        results = asyncio.run(many(Endpoint(*closed.getsockname())))
        assert {r.failure for r in results} == {Failure.CONNECTION_REFUSED}
        assert len(os.listdir("/proc/self/fd")) == before


async def test_engine_sets_no_timer_for_the_events_of_a_single_probe() -> None:
    done = asyncio.Event()
    probes: Engine[str] = Engine(lambda _: done.set())
    with server(lambda sock: None) as target:
        probes.start("a", tcp(target))
        await done.wait()
    assert probes._tick is None
    probes.close()


async def test_engine_polls_by_timer_after_an_event_until_closed() -> None:
    """Under load, a wake-up costs more than an event."""
    done = asyncio.Event()
    probes: Engine[str] = Engine(lambda _: done.set())
    with server(lambda sock: None) as target:
        probes.start("a", tcp(target))
        probes.start("b", tcp(target))
        await done.wait()
    assert probes._tick is not None
    assert not asyncio.get_running_loop().remove_reader(probes._epoll.fileno())
    probes.close()
    assert probes._tick.cancelled()


async def test_ten_thousand_probes_that_fail_immediately_all_report_a_result(monkeypatch: pytest.MonkeyPatch) -> None:

    monkeypatch.setattr(probe_socket.socket, "SocketType", Unreachable)
    done: list[int] = []
    running: Engine[int] = Engine(lambda results: done.extend(key for key, _ in results))
    for key in range(10_000):
        running.start(key, tcp(Endpoint(ADDRESS, 1)))
    await async_wait_until(lambda: len(done) >= 10_000, 20.0)
    running.close()
    assert len(set(done)) == 10_000


async def test_cancelled_probe_has_no_result_and_frees_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "MAX_PROBES", 1)

    done: list[tuple[str, Result]] = []
    running: Engine[str] = Engine(done.extend)
    with server(lambda sock: sock.recv(1)) as target:
        for key in ("first", "second", "third", "fourth"):
            running.start(key, tcp(target))
        running.cancel("first")
        running.cancel("third")
        await async_wait_until(lambda: len(done) >= 2, 5.0)
    running.close()
    assert done == [("second", Result()), ("fourth", Result())]


@pytest.mark.usefixtures("lone_host")
def test_link_local_server_is_reached_through_the_interface_in_its_address() -> None:
    shell("ip address add fe80::7/64 dev eth0 nodad")
    wait_until(lambda: "fe80::7 " in shell("ip -6 route show table local"), 5, "the kernel to add the local route")
    with socket.create_server(("::", 8080), family=socket.AF_INET6):
        assert probe(tcp(Endpoint("fe80::7%eth0", 8080))) == Result()
