"""The discovery worker and its component: malformed results, and a slow disk."""

import asyncio
import contextlib
import socket
import threading
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from relevo.config import compile_text
from relevo.daemon.discovery import command, component
from relevo.daemon.discovery.component import DiscoveryComponent
from relevo.daemon.discovery.ipc_messages import FromWorker, SourceResult, Tokens, ToWorker
from relevo.daemon.discovery.worker import DiscoveryWorker, _directories
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Stop
from relevo.fsm.events import Log
from relevo.host.files import state_file
from relevo.model.discovery import FoundServer, Source, SourceKind
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon

ONE, OTHER = FoundServer("10.0.0.1", 80), FoundServer("10.0.0.2", 80)
SOURCE = Source(kind=SourceKind.HTTP, at="http://192.0.2.1/")


@contextlib.asynccontextmanager
async def running_worker(watchers, tokens):
    """Yield the supervisor's end of a worker's channel, and the results that arrive on it."""
    ours, theirs = socket.socketpair()
    with contextlib.closing(AsyncChannel(ours, FromWorker)) as supervisor:
        await supervisor.open()
        running = asyncio.create_task(DiscoveryWorker(watchers, tokens, AsyncChannel(theirs, ToWorker)).run())
        async with asyncio.timeout(5):
            yield supervisor, (message async for message in supervisor.messages() if isinstance(message, SourceResult))
            supervisor.send(Stop())
            await running


@pytest.fixture
def output(monkeypatch):
    """Replaces the run of a discovery command."""
    monkeypatch.setattr(command, "prepare", lambda *_: None)
    monkeypatch.setattr(command, "run_for_output", run := AsyncMock())
    return run


class Unreadable:
    """A result that cannot be iterated."""

    def __iter__(self):
        raise RuntimeError("odd")


@pytest.mark.parametrize(
    "malformed",
    [
        "invalid server '\ud800'",
        (FoundServer("10.0.0.1", 10**30),),
        (FoundServer("10.0.0.1", 80, 1.5),),
        (FoundServer(None, 80),),
        Unreadable(),
    ],
)
async def test_malformed_result_is_reported_and_the_next_one_is_processed(monkeypatch, malformed):
    monkeypatch.setattr("relevo.daemon.discovery.worker.MIN_REPORT_INTERVAL_S", 0)
    received = asyncio.Event()

    async def watch(_source, _token):
        for answer in ((ONE,), malformed, (OTHER,)):
            received.clear()
            yield answer
            await received.wait()
        await asyncio.Event().wait()

    answers = []
    async with running_worker({SOURCE: watch}, {}) as (_, results):
        for _ in range(3):
            answers.append(await anext(results))
            received.set()
    first, reported, last = answers
    assert (first.servers, last.servers) == ((ONE,), (OTHER,))
    assert reported.problem or reported.servers[0].address not in ("10.0.0.1", None)


async def test_source_uses_the_current_token(monkeypatch):
    monkeypatch.setattr("relevo.daemon.discovery.worker.MIN_REPORT_INTERVAL_S", 0)
    source = msgspec.structs.replace(SOURCE, token_file="/etc/token")

    async def watch(_source, token):
        while True:
            yield f"refused: {token()}"
            await asyncio.sleep(0.001)

    async with running_worker({source: watch}, {"/etc/token": "one"}) as (supervisor, results):
        while (problem := (await anext(results)).problem) == "refused: one":
            supervisor.send(Tokens({"/etc/token": "two"}))
    assert problem == "refused: two"


CONF = """
virtual_server 192.0.2.1 80 {
    protocol TCP
    discover %s
    real_server * 80 {
    }
}
"""


class Harness:
    """The discovery component with one service. ``changed`` is set when its servers change."""

    def __init__(self, directory, source):
        self.file = directory / "discovered.json"
        self.daemon = FakeDaemon(directory)
        self.changed = asyncio.Event()
        self.daemon.broadcast = lambda _: self.changed.set()
        self.component = DiscoveryComponent(self.daemon)
        self.configuration = compile_text(CONF % source, "a.conf").configuration
        self.component.augment(self.configuration)

    async def deliver(self, *servers):
        (service,) = self.configuration.virtual_servers
        self.changed.clear()
        self.component.handle_message(SourceResult(service.discovery.sources[0], servers))
        await self.changed.wait()

    def stored(self):
        ((servers,),) = (each.values() for each in msgspec.json.decode(self.file.read_bytes()).values())
        return [each["address"] for each in servers]


async def test_slow_disk_does_not_block_and_stores_the_latest_servers(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "MIN_UPDATE_INTERVAL_S", 0)
    released, writing, concurrency = threading.Event(), [], []

    def write(*args, real=state_file.write_atomically, **options):
        writing.append(1)
        concurrency.append(len(writing))
        assert released.wait(5), "the event loop waits for the disk"
        real(*args, **options)
        writing.pop()

    monkeypatch.setattr(state_file, "write_atomically", write)

    harness = Harness(tmp_path, "http http://192.0.2.1/")
    harness.daemon.state.start()
    async with asyncio.timeout(4):
        await harness.deliver(ONE)
        while not writing:
            await asyncio.sleep(0.001)
        await harness.deliver(ONE, OTHER)
        await harness.deliver(ONE, OTHER, FoundServer("10.0.0.3"))
    released.set()
    await harness.component.shutdown()
    await harness.daemon.state.wait()
    assert harness.stored() == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    assert concurrency == [1, 1], "writes are serialised, and outdated lists are skipped"


async def test_invalid_command_output_can_be_encoded_in_the_snapshot(output, tmp_path):
    output.return_value = b'["\\ud800"]'
    harness = Harness(tmp_path, 'command "/bin/true"')
    await async_wait_until(lambda: harness.daemon.lines, 5)
    (shown,) = (await harness.component.snapshot())["sources"]
    assert msgspec.json.decode(msgspec.json.encode(shown))["problem"] == "entry 1: invalid server"
    await harness.component.shutdown()


class FakeBalancer:
    """A fake balancer component."""

    awaits_servers = False

    def __init__(self):
        self.started = asyncio.Event()

    def start(self):
        assert not self.awaits_servers
        self.started.set()


async def test_first_balancer_waits_until_every_service_has_servers(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "MIN_UPDATE_INTERVAL_S", 0)
    text = CONF % "http http://192.0.2.1/" + CONF.replace("192.0.2.1 80", "192.0.2.2 80") % "http http://192.0.2.2/"
    daemon = FakeDaemon(tmp_path, balancer := FakeBalancer())
    daemon.starting = True
    discovery = DiscoveryComponent(daemon)
    configuration = compile_text(text, "a.conf").configuration
    discovery.configure(discovery.augment(configuration))
    one, other = (service.discovery.sources[0] for service in configuration.virtual_servers)
    discovery.handle_message(SourceResult(one, (ONE,)))
    await async_wait_until(lambda: daemon.news != [], 10)  # the first servers have been broadcast
    await asyncio.sleep(0.01)
    assert balancer.awaits_servers
    assert not balancer.started.is_set()
    discovery.handle_message(SourceResult(other, (OTHER,)))
    async with asyncio.timeout(5):
        await balancer.started.wait()
    await discovery.shutdown()


async def test_new_token_reaches_the_worker_and_a_missing_one_is_logged_once(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "TOKEN_REFRESH_S", 0.001)
    file = tmp_path / "token"
    file.write_text("one\n")
    file.chmod(0o644)  # the mode that Kubernetes uses

    monkeypatch.setattr(component, "read_token", read := Mock(wraps=component.read_token))
    harness, sent = Harness(tmp_path, f"http http://192.0.2.1/ token file:{file}"), []
    monkeypatch.setattr(harness.component, "send", sent.append)
    harness.component.entry_point()
    file.write_text("two\n")
    await async_wait_until(lambda: Tokens({str(file): "two"}) in sent, 10)
    file.unlink()
    await async_wait_until(lambda: Tokens({}) in sent, 10)
    seen = read.call_count
    await async_wait_until(lambda: read.call_count > seen + 2, 10)
    assert len([line for line in harness.daemon.lines if str(file) in str(line)]) == 1
    await harness.component.shutdown()


async def test_command_runs_again_after_any_error(output, monkeypatch, tmp_path):
    output.side_effect = KeyError("odd")
    monkeypatch.setattr(component, "poll_interval", lambda _: 0.001)
    harness = Harness(tmp_path, 'command "/bin/true"')
    await async_wait_until(lambda: output.call_count > 1, 10)
    await harness.component.shutdown()


def test_sandbox_covers_symlink_targets_and_directories_created_later(tmp_path):
    for name in ("named", "real"):
        (tmp_path / name).mkdir()
    (tmp_path / "named" / "servers").symlink_to(tmp_path / "real" / "servers")
    assert set(_directories(str(tmp_path / "named" / "servers"))) == {tmp_path / "named", tmp_path / "real"}
    assert set(_directories(str(tmp_path / "later" / "servers"))) == {tmp_path}


async def test_delayed_acceptance_of_a_result_is_logged(monkeypatch, tmp_path):
    harness = Harness(tmp_path, "http http://192.0.2.1/")
    monkeypatch.setattr(harness.component._discovered, "expire", lambda _: [Log("it names 2 servers")])
    harness.component._publish()
    await harness.component.shutdown()
    assert "it names 2 servers" in harness.daemon.lines


async def test_reload_from_static_servers_to_discovery_keeps_the_servers(tmp_path):
    daemon = FakeDaemon(tmp_path)
    daemon.configuration = compile_text(CONF.replace("discover %s", "").replace("*", "10.0.0.1"), "a.conf").configuration
    discovery, new = DiscoveryComponent(daemon), compile_text(CONF % "file /etc/servers", "a.conf").configuration
    for dry_run in (True, False):
        (service,) = discovery.augment(new, dry_run=dry_run).virtual_servers
        assert [(str(server.endpoint), server.weight) for server in service.real_servers] == [("10.0.0.1:80", 1)]


async def test_command_with_host_names_is_reported_again_after_being_readded(output, monkeypatch, tmp_path):
    output.return_value = b"web.example"
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncMock(return_value=[(0, 0, 0, "", ("10.0.0.1", 0))]))
    async with running_worker({}, {}) as (supervisor, results):
        harness = Harness(tmp_path, 'command "/bin/true"')
        monkeypatch.setattr(harness.component, "send", supervisor.send)
        first = await anext(results)
        harness.component.augment(compile_text(CONF % "file /etc/servers", "a.conf").configuration)
        harness.component.augment(harness.configuration)
        assert await anext(results) == first
        await harness.component.shutdown()
