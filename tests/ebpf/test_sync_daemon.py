"""The connection sync daemon with a real ring buffer and real sockets: role changes and failures."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.fsm.sync_states import StartSync
from relevo.model import ServiceKey
from relevo.model.plane_state import SyncRole
from relevo.model.service_table import SyncTask
from relevo.planes.ebpf.control_calls import SyncExport
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState
from relevo.planes.ebpf.sync import sync_export
from relevo.planes.ebpf.sync.sync_daemon import BEHIND, OVERRUN, SyncDaemon
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.sync_messages import Hello, Message, ResyncEnd, authenticate, verify
from tests.ebpf.packets import Director, syn
from tests.ebpf.sync_entries import entry
from tests.support.daemon import write_key
from tests.support.waiting import async_wait_until

KEY = "a key for tests only"
MASTER, BACKUP = frozenset((SyncRole.MASTER,)), frozenset((SyncRole.BACKUP,))
READ, MANY = 50, 600


@pytest.fixture(autouse=True)
def small_read_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the read limit, because the ring buffer of these tests holds barely more entries than the default."""
    monkeypatch.setattr(sync_export, "READ_LIMIT", READ)


@pytest.fixture
def peer(director: Director) -> Iterator[socket.socket]:
    """A socket bound to 127.0.0.1, which takes precedence over the daemon's socket on the wildcard address."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        sock.setsockopt(socket.SOL_SOCKET, 33, 8 << 20)  # SO_RCVBUFFORCE
        sock.bind(("127.0.0.1", 0))
        sock.setblocking(False)
        yield sock


@pytest.fixture
def service(director: Director) -> ServiceKey:
    return director.serve()


def task(peer: socket.socket, roles: frozenset[SyncRole] = MASTER, key_file: str = "") -> SyncTask:
    port = peer.getsockname()[1]
    return SyncTask(roles=roles, interface="lo", sync_id=1, port=port, peers=("127.0.0.1",), key_file=key_file)


def datagrams(peer: socket.socket) -> Iterator[bytes]:
    with contextlib.suppress(BlockingIOError):
        while True:
            yield peer.recv(65_535)


def entries(peer: socket.socket) -> list[ipvs_sync.Entry]:
    return [found for each in datagrams(peer) for found in ipvs_sync.decode(each, 1).entries]


def entries_received(peer: socket.socket) -> int:
    return len(entries(peer))


def export(director: Director, count: int) -> None:
    """Make the programs write entries of ``count`` connections to the ring."""
    for port in range(2000, 2000 + count):
        director.run_segments("S", "FA", port=port)


@contextlib.contextmanager
def syncing(director: Director, given: SyncTask) -> Iterator[SyncDaemon]:
    daemon = SyncDaemon(director.instance, director.table, given, lambda _: None)
    with contextlib.closing(daemon):
        assert daemon.configure(given) == ""
        yield daemon


@pytest.mark.usefixtures("service")
async def test_a_node_that_stops_being_master_sends_the_entries_left_in_the_ring(director: Director, peer: socket.socket) -> None:
    with syncing(director, task(peer)) as daemon:
        export(director, MANY)
        daemon.configure(SyncTask(roles=frozenset(), interface="lo", sync_id=1, port=task(peer).port, peers=("127.0.0.1",)))
        assert not director.settings.flags & SettingFlag.SYNC
    assert entries_received(peer) == MANY


@pytest.mark.usefixtures("service")
async def test_more_entries_than_the_read_limit_are_all_sent(director: Director, peer: socket.socket) -> None:
    with syncing(director, task(peer)):
        export(director, MANY)
        received = 0
        async with asyncio.timeout(10):
            while received < MANY:
                await asyncio.sleep(0.01)
                received += entries_received(peer)


@pytest.mark.parametrize(("turned_off", "sent"), [(False, 3), (True, 0)], ids=["daemon-crashed", "sync-turned-off"])
@pytest.mark.usefixtures("service")
async def test_entries_left_in_the_ring_are_sent_by_the_next_daemon_unless_sync_was_turned_off(
    director: Director, peer: socket.socket, turned_off: bool, sent: int
) -> None:
    director.settings.flags |= SettingFlag.SYNC
    export(director, 3)
    if turned_off:
        director.settings.flags &= ~SettingFlag.SYNC
    with syncing(director, task(peer)):
        pass
    assert entries_received(peer) == sent


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    file = tmp_path / "key"
    file.write_text(KEY)
    file.chmod(0o600)
    return file


async def test_failed_resync_is_marked_incomplete_and_the_next_one_is_sent(
    director: Director, service: ServiceKey, peer: socket.socket, key_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    director.insert(service)
    original = type(director.instance).export_connections

    def fail(self: object, first: int, limit: int, which: SyncExport) -> int | None:
        monkeypatch.setattr(type(director.instance), "export_connections", original)
        raise OSError(12, "Cannot allocate memory")

    async def resync(daemon: SyncDaemon) -> list[ResyncEnd]:
        daemon._perform([StartSync(full=True, half_open=False)])
        await async_wait_until(lambda: daemon._sync_task is None, 10)
        messages = [verify(each, KEY.encode()) for each in datagrams(peer)]
        return [each.body for each in messages if isinstance(each, Message) and isinstance(each.body, ResyncEnd)]

    with syncing(director, task(peer, key_file=str(key_file))) as daemon:
        assert daemon._peers is not None
        monkeypatch.setattr(type(director.instance), "export_connections", fail)
        daemon._peers._running = StartSync(full=True, half_open=False)
        assert [end.full for end in await resync(daemon)] == [False]
        assert "cannot send all connections: Cannot allocate memory" in daemon.problem
        daemon._peers._running = StartSync(full=True, half_open=False)
        assert await resync(daemon) == [ResyncEnd(1, 1)]
        assert daemon.problem == ""


async def test_missing_key_file_is_a_problem_until_it_is_restored(
    director: Director, peer: socket.socket, key_file: Path
) -> None:
    with syncing(director, task(peer, key_file=str(key_file))) as daemon:
        wanted = task(peer, key_file=str(key_file))
        key_file.rename(f"{key_file}-away")
        assert str(key_file) in daemon.configure(wanted)
        Path(f"{key_file}-away").rename(key_file)
        assert daemon.configure(wanted) == ""


async def test_key_rotation_keeps_the_session_and_accepts_the_old_key_until_it_is_removed(
    director: Director, peer: socket.socket, key_file: Path
) -> None:
    new_key = str(write_key(key_file.with_name("new")))
    signed_with_old = authenticate(Message(bytes(8), 1, 1, Hello(False, 0)), KEY.encode())
    with syncing(director, task(peer, key_file=str(key_file))) as daemon:
        peers = daemon._peers
        for rejected, secondary in enumerate((str(key_file), f"{key_file}-missing", "")):
            assert daemon.configure(replace(daemon.task, key_file=new_key, secondary_key_file=secondary)) == ""
            daemon._verified(peers, signed_with_old, "10.2.0.9")
            assert (daemon._peers, daemon._import.refused["bad_tag"]) == (peers, rejected)
        daemon.configure(task(peer, key_file=str(key_file)))
        assert daemon._peers is not peers


async def test_new_fullnat_source_enables_the_export_and_starts_a_new_session(
    director: Director, peer: socket.socket, key_file: Path
) -> None:
    keyed = task(peer, key_file=str(key_file))
    with syncing(director, keyed) as daemon:
        sessions = []
        for sources in ((), ("10.2.0.200",), ("10.2.0.200",)):
            daemon.configure(replace(keyed, fullnat_sources=frozenset(sources)))
            assert bool(director.settings.flags & SettingFlag.SYNC_FULLNAT) is bool(sources)
            assert len(list(director.instance.maps["nat_servers"].keys())) == len(sources)
            sessions.append(daemon._peers.session)
        assert sessions[0] != sessions[1] == sessions[2]


# -- overload ----------------------------------------------------------------------------------------------------------


def hellos(peer: socket.socket) -> list[Hello]:
    messages = [verify(each, KEY.encode()) for each in datagrams(peer)]
    return [each.body for each in messages if isinstance(each, Message) and isinstance(each.body, Hello)]


def fill_ring(director: Director) -> None:
    """Overflow the ring with the entries of the connection from port 1."""
    director.settings.sync_threshold, director.settings.sync_period = 0, 1
    director.run_segments("S", port=1)
    segment = bytes(syn(port=1, flags="A"))
    for _ in range(director.instance.maps["sync_ring"].max_entries // 40):
        director.run(segment)


async def test_changes_that_overflow_the_ring_are_reported_and_sent_without_another_packet(
    director: Director, service: ServiceKey, peer: socket.socket
) -> None:
    director.insert(service, client_port=4, flags=ConnectionFlag.FOREIGN, packets=3)
    with syncing(director, task(peer)) as daemon:
        director.run_segments("S", "A", "PA", port=2)
        fill_ring(director)
        director.run_segments("FA", port=2)
        director.run_segments("S", "A", "PA", port=3)
        director.run_segments("FA", port=4)
        assert daemon.problem == BEHIND
        await async_wait_until(lambda: not daemon.problem, 30)
        states = {each.client_port: each.state for each in entries(peer)}
        assert [states[port] for port in (2, 3, 4)] == [TcpState.CLOSE_WAIT, TcpState.ESTABLISHED, TcpState.CLOSE_WAIT]


async def test_handover_ends_while_the_ring_overflows_and_sends_open_connections_first(
    director: Director, service: ServiceKey, peer: socket.socket
) -> None:
    states = [TcpState.ESTABLISHED] * 20 + [TcpState.TIME_WAIT] * 20
    for port, state in enumerate(states, 2):
        director.insert(service, state, client_port=port)
    with syncing(director, task(peer)) as daemon:
        handover = asyncio.create_task(daemon.complete())
        await async_wait_until(lambda: handover.done() or fill_ring(director), 30)
        sent = {each.client_port: each.state for each in entries(peer) if each.client_port != 1}
        assert list(sent.values()) == states


@pytest.mark.usefixtures("service")
async def test_hellos_announce_an_overflow_until_a_scan_succeeds(
    director: Director, peer: socket.socket, key_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with syncing(director, task(peer, key_file=str(key_file))):
        with monkeypatch.context() as patch:
            patch.setitem(director.instance.programs, "relevo_sync_export", peer.fileno())
            fill_ring(director)
            for _ in range(2):
                await async_wait_until(lambda: any(hello.behind for hello in hellos(peer)), 30)
        await async_wait_until(lambda: any(not hello.behind for hello in hellos(peer)), 30)


async def test_hello_announces_a_backlog_in_the_receive_buffer(director: Director, peer: socket.socket, key_file: Path) -> None:
    with syncing(director, task(peer, BACKUP, str(key_file))):
        for _ in range(2000):
            peer.sendto(bytes(1400), ("127.0.0.2", task(peer).port))
        for busy in (True, False):
            await async_wait_until(lambda busy=busy: any(hello.busy is busy for hello in hellos(peer)), 30)


async def test_messages_lost_in_the_socket_buffer_are_a_problem_without_a_key(
    director: Director, peer: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relevo.host.sockets.sync_socket.BUFFER", 4096)
    (message,) = ipvs_sync.assemble(1, [ipvs_sync.encode(entry())])
    with syncing(director, task(peer, BACKUP)) as daemon:
        for count, problem in ((1, ""), (1000, OVERRUN)):
            before = daemon.state(None, None).entries_received
            for _ in range(count):
                peer.sendto(message, ("127.0.0.2", task(peer).port))
            await async_wait_until(lambda before=before: daemon.state(None, None).entries_received != before, 30)
            assert daemon.problem == problem
        monkeypatch.setattr("relevo.planes.ebpf.sync.sync_daemon.LOSS_REPORT_S", 0)
        assert daemon.problem == ""
