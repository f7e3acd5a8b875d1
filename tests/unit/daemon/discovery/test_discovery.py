"""The discovery worker and its component: malformed results, and a slow disk."""

import asyncio
import socket
import threading

import msgspec
import pytest

from relevo.config import compile_text
from relevo.daemon.channel import AsyncChannel
from relevo.daemon.discovery import component
from relevo.daemon.discovery.component import DiscoveryPart
from relevo.daemon.discovery.messages import FromWorker, SourceAnswer, Tokens, ToWorker
from relevo.daemon.discovery.worker import DiscoveryWorker, _folders
from relevo.daemon.messages import Stop
from relevo.fsm.events import Log
from relevo.model.discovery import FoundServer, Source, SourceKind
from tests.unit.daemon.fake_daemon import House, until

ONE, OTHER = FoundServer("10.0.0.1", 80), FoundServer("10.0.0.2", 80)
SOURCE = Source(kind=SourceKind.HTTP, at="http://192.0.2.1/")


class Unreadable:
    """A result that cannot be iterated."""

    def __iter__(self):
        raise RuntimeError("odd")


@pytest.mark.parametrize(
    "odd",
    [
        "invalid server '\ud800'",
        (FoundServer("10.0.0.1", 10**30),),
        (FoundServer("10.0.0.1", 80, 1.5),),
        (FoundServer(None, 80),),
        Unreadable(),
    ],
)
def test_malformed_result_is_reported_and_the_next_one_is_processed(monkeypatch, odd):
    monkeypatch.setattr("relevo.daemon.discovery.worker.PAUSE_S", 0)

    async def story():
        heard = asyncio.Event()

        async def watch(_source, _token):
            for answer in ((ONE,), odd, (OTHER,)):
                heard.clear()
                yield answer
                await heard.wait()
            await asyncio.Event().wait()

        ours, theirs = socket.socketpair()
        supervisor = AsyncChannel(ours, FromWorker)
        await supervisor.open()
        running = asyncio.create_task(DiscoveryWorker({SOURCE: watch}, {}, AsyncChannel(theirs, ToWorker)).run())
        answers = []
        async with asyncio.timeout(5):
            async for message in supervisor.messages():
                if isinstance(message, SourceAnswer):
                    answers.append(message)
                    heard.set()
                if len(answers) == 3:
                    break
            supervisor.send(Stop())
            await running
        supervisor.close()
        return answers

    first, told, last = asyncio.run(story())
    assert (first.servers, last.servers) == ((ONE,), (OTHER,))
    assert told.problem or told.servers[0].address not in ("10.0.0.1", None)


def test_source_uses_the_current_token(monkeypatch):
    monkeypatch.setattr("relevo.daemon.discovery.worker.PAUSE_S", 0)
    source = msgspec.structs.replace(SOURCE, token_file="/etc/token")

    async def watch(_source, token):
        while True:
            yield f"refused: {token()}"
            await asyncio.sleep(0.001)

    async def story():
        ours, theirs = socket.socketpair()
        supervisor = AsyncChannel(ours, FromWorker)
        await supervisor.open()
        worker = DiscoveryWorker({source: watch}, {"/etc/token": "one"}, AsyncChannel(theirs, ToWorker))
        running = asyncio.create_task(worker.run())
        async with asyncio.timeout(5):
            async for message in supervisor.messages():
                if isinstance(message, SourceAnswer) and message.problem == "refused: one":
                    supervisor.send(Tokens({"/etc/token": "two"}))
                elif isinstance(message, SourceAnswer):
                    break
            supervisor.send(Stop())
            await running
        supervisor.close()
        return message.problem

    assert asyncio.run(story()) == "refused: two"


CONF = """
virtual_server 192.0.2.1 80 {
    protocol TCP
    discover %s
    real_server * 80 {
    }
}
"""


class Rig:
    """The discovery component with one service. ``changed`` is set when its servers change."""

    def __init__(self, folder, source):
        self.file = folder / "discovered.json"
        self.house = House(folder)
        self.changed = asyncio.Event()
        self.house.tell = lambda _: self.changed.set()
        self.part = DiscoveryPart(self.house)
        self.configuration = compile_text(CONF % source, "a.conf").configuration
        self.part.complete(self.configuration)

    async def say(self, *servers):
        (service,) = self.configuration.virtual_servers
        self.changed.clear()
        self.part.take(SourceAnswer(service.discovery.sources[0], servers))
        await self.changed.wait()

    def stored(self):
        ((servers,),) = (each.values() for each in msgspec.json.decode(self.file.read_bytes()).values())
        return [each["address"] for each in servers]


def test_slow_disk_does_not_block_and_stores_the_latest_servers(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "PAUSE_S", 0)
    released, writing, most = threading.Event(), [], []

    def write(*args, real=component.write_at_once):
        writing.append(1)
        most.append(len(writing))
        assert released.wait(5), "the event loop waits for the disk"
        real(*args)
        writing.pop()

    monkeypatch.setattr(component, "write_at_once", write)

    async def story():
        rig = Rig(tmp_path, "http http://192.0.2.1/")
        async with asyncio.timeout(4):
            await rig.say(ONE)
            while not writing:
                await asyncio.sleep(0.001)
            await rig.say(ONE, OTHER)
            await rig.say(ONE, OTHER, FoundServer("10.0.0.3"))
        released.set()
        await rig.part.end()
        assert rig.stored() == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

    asyncio.run(story())
    assert most == [1, 1], "writes are serialised, and outdated lists are skipped"


def test_invalid_command_output_can_be_encoded_in_the_snapshot(monkeypatch, tmp_path):
    async def output_of(*_):
        return b'["\\ud800"]'

    monkeypatch.setattr(component, "prepare", lambda *_: None)
    monkeypatch.setattr(component, "output_of", output_of)

    async def story():
        rig = Rig(tmp_path, 'command "/bin/true"')
        async with asyncio.timeout(5):
            while not rig.house.lines:
                await asyncio.sleep(0.001)
        (shown,) = (await rig.part.snapshot())["sources"]
        assert msgspec.json.decode(msgspec.json.encode(shown))["problem"] == "entry 1: invalid server '\\ud800'"
        await rig.part.end()

    asyncio.run(story())


class Balancer:
    """A fake balancer component."""

    awaits_servers = False

    def __init__(self):
        self.started = asyncio.Event()

    def start(self):
        assert not self.awaits_servers
        self.started.set()


def test_first_balancer_waits_until_every_service_has_servers(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "PAUSE_S", 0)
    text = CONF % "http http://192.0.2.1/" + CONF.replace("192.0.2.1 80", "192.0.2.2 80") % "http http://192.0.2.2/"

    async def story():
        house = House(tmp_path, balancer := Balancer())
        house.starting = True
        discovery = DiscoveryPart(house)
        configuration = compile_text(text, "a.conf").configuration
        discovery.match(discovery.complete(configuration))
        one, other = (service.discovery.sources[0] for service in configuration.virtual_servers)
        discovery.take(SourceAnswer(one, (ONE,)))
        await until(lambda: house.news != [])  # the first servers have been broadcast
        await asyncio.sleep(0.01)
        assert balancer.awaits_servers
        assert not balancer.started.is_set()
        discovery.take(SourceAnswer(other, (OTHER,)))
        async with asyncio.timeout(5):
            await balancer.started.wait()
        await discovery.end()

    asyncio.run(story())


def test_new_token_reaches_the_worker_and_a_missing_one_is_logged_once(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "TOKENS_S", 0.001)
    file, looks = tmp_path / "token", []
    file.write_text("one\n")
    file.chmod(0o644)  # the mode that Kubernetes uses

    def read_token(path, real=component.read_token):
        looks.append(path)
        return real(path)

    monkeypatch.setattr(component, "read_token", read_token)

    async def story():
        rig, sent = Rig(tmp_path, f"http http://192.0.2.1/ token file:{file}"), []
        monkeypatch.setattr(rig.part, "send", sent.append)
        rig.part.body()
        file.write_text("two\n")
        await until(lambda: Tokens({str(file): "two"}) in sent)
        file.unlink()
        await until(lambda: Tokens({}) in sent)
        seen = len(looks)
        await until(lambda: len(looks) > seen + 2)
        assert len([line for line in rig.house.lines if str(file) in str(line)]) == 1
        await rig.part.end()

    asyncio.run(story())


def test_command_runs_again_after_any_error(monkeypatch, tmp_path):
    asked = []

    async def output_of(*_):
        asked.append(1)
        raise KeyError("odd")

    monkeypatch.setattr(component, "prepare", lambda *_: None)
    monkeypatch.setattr(component, "output_of", output_of)
    monkeypatch.setattr(component, "pause_of", lambda _: 0.001)

    async def story():
        rig = Rig(tmp_path, 'command "/bin/true"')
        await until(lambda: len(asked) > 1)
        await rig.part.end()

    asyncio.run(story())


def test_sandbox_covers_symlink_targets_and_directories_created_later(tmp_path):
    for name in ("named", "real"):
        (tmp_path / name).mkdir()
    (tmp_path / "named" / "servers").symlink_to(tmp_path / "real" / "servers")
    assert set(_folders(str(tmp_path / "named" / "servers"))) == {tmp_path / "named", tmp_path / "real"}
    assert set(_folders(str(tmp_path / "later" / "servers"))) == {tmp_path}


def test_delayed_acceptance_of_a_result_is_logged(monkeypatch, tmp_path):
    async def story():
        rig = Rig(tmp_path, "http http://192.0.2.1/")
        monkeypatch.setattr(rig.part._discovered, "expire", lambda _: [Log("it names 2 servers")])
        rig.part._publish()
        await rig.part.end()
        assert "it names 2 servers" in rig.house.lines

    asyncio.run(story())


def test_reload_from_static_servers_to_discovery_keeps_the_servers(tmp_path):
    async def story():
        house = House(tmp_path)
        house.configuration = compile_text(CONF.replace("discover %s", "").replace("*", "10.0.0.1"), "a.conf").configuration
        discovery, new = DiscoveryPart(house), compile_text(CONF % "file /etc/servers", "a.conf").configuration
        for rehearsed in (True, False):
            (service,) = discovery.complete(new, rehearsed=rehearsed).virtual_servers
            assert [(str(server.endpoint), server.weight) for server in service.real_servers] == [("10.0.0.1:80", 1)]

    asyncio.run(story())


def test_command_with_host_names_is_reported_again_after_being_readded(monkeypatch, tmp_path):
    async def output_of(*_):
        return b"web.example"

    async def getaddrinfo(*_, **__):
        return [(0, 0, 0, "", ("10.0.0.1", 0))]

    monkeypatch.setattr(component, "prepare", lambda *_: None)
    monkeypatch.setattr(component, "output_of", output_of)

    async def story():
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
        ours, theirs = socket.socketpair()
        supervisor = AsyncChannel(ours, FromWorker)
        await supervisor.open()
        running = asyncio.create_task(DiscoveryWorker({}, {}, AsyncChannel(theirs, ToWorker)).run())
        rig = Rig(tmp_path, 'command "/bin/true"')
        monkeypatch.setattr(rig.part, "send", supervisor.send)
        answers = (message async for message in supervisor.messages() if isinstance(message, SourceAnswer))
        async with asyncio.timeout(5):
            first = await anext(answers)
            rig.part.complete(compile_text(CONF % "file /etc/servers", "a.conf").configuration)
            rig.part.complete(rig.configuration)
            assert await anext(answers) == first
            supervisor.send(Stop())
            await running
        await rig.part.end()
        supervisor.close()

    asyncio.run(story())
