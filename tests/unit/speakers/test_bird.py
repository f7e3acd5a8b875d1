"""The BIRD driver, tested against a fake BIRD that processes our file as 2.0.12 does."""

import asyncio
import contextlib
import re

import pytest

from relevo.errors import SpeakerRefusal
from relevo.model.bgp import BgpRoute
from relevo.speakers.bird import Bird

ONE, OTHER = BgpRoute("192.0.2.1/32", ((64500, 1),)), BgpRoute("192.0.2.2/32")
NETWORK, IPV6_ROUTE = BgpRoute("192.0.2.0/24"), BgpRoute("2001:db8::80/128")
ALL = frozenset((ONE, OTHER, NETWORK, IPV6_ROUTE))
SWITCH = re.compile(r"protocol static (\S+) \{ (disabled; )?roa[46] \{ table (relevo[46])_off; \}; route +(\S+) max \d+ as (.)")
SHUTDOWN = " (65535,0)"


class FakeBird:
    """Reads our ``file`` and tracks whether each protocol is up. While ``broken``, it rejects every configuration.

    ``admin_config`` is the administrator's configuration on disk, and ``applied`` is the version in use.
    """

    def __init__(self, file):
        self.file = file
        self.broken = False
        self.includes = True
        self.admin_config = self.applied = "previous"
        self.unconfirmed = False
        self.previous = None
        self.loads = 0
        self.loaded = "Last reconfiguration on 0"
        self.text = ""
        self.up = {}

    async def serve(self, reader, writer):
        writer.write(b"0001 BIRD 2.0.12 ready.\n")
        while command := (await reader.readline()).decode().strip():
            writer.write(f"{self.reply(command)}\n".encode())
        writer.close()

    def reply(self, command):
        match command.split():
            case ["configure", *what] if what not in (["status"], ["undo"]):
                self.previous = None if what != ["check"] else self.previous
                if self.broken:
                    return "8002 bird.conf:7:0 syntax error, unexpected END"
                if what != ["check"]:
                    self.previous = self.text, self.applied, self.loaded
                    self.loads += 1
                    self.unconfirmed = what == ["timeout"]
                    text = self.file.read_text() if self.includes and self.file.exists() else ""
                    applied = self.applied if what == ["soft"] else self.admin_config
                    self._use(text, applied, f"Last reconfiguration on {self.loads}")
                return "0003 Reconfigured"
            case ["configure", "undo"]:
                self.unconfirmed = False
                self._use(*self.previous)
            case ["configure", "status"] if self.unconfirmed:
                return "0003-Daemon is up and running\n0022-Configuration unconfirmed, undo in 5.000 s\n0000 "
            case ["enable" | "disable" as verb, name]:
                self.up[name] = verb == "enable"
            case ["reload", "in", _]:
                return "9001 No such command. Press `?' for help."
            case ["show", "status"]:
                return f"1000-BIRD 2.0.12\n1011-{self.loaded}\n0013 Daemon is up and running"
            case ["show", "protocols"]:
                rows = (f"1002-{name} Static table {'up' if up else 'down'} 12:00:00\n" for name, up in self.up.items())
                return f"{''.join(rows)}0000 "
            case ["show", "protocols", "all", name]:
                (description,) = set(re.findall(r'description "(.*)"', self.text))
                return f"1002-{name} Static master4 up 12:00:00\n1006-  Description:    {description}\n0000 "
            case ["show", "route", "protocol", name, "all"]:
                return f"{''.join(self._routes(name))}0000 "
        return "0000 "

    def _use(self, text, admin_config, loaded):
        self.text, self.applied, self.loaded = text, admin_config, loaded
        self.up = {name: not disabled for name, disabled, _, _, _ in SWITCH.findall(text)}
        self.up |= dict.fromkeys(re.findall(r"protocol static (relevo[46]) ", text), True)

    def _routes(self, name):
        on = {(prefix, number) for switch, _, of, prefix, number in SWITCH.findall(self.text) if of == name and self.up[switch]}
        (block,) = re.findall(rf"protocol static {name} \{{\n(.*?)\n\}}", self.text, re.DOTALL)
        for prefix, rest in re.findall(r"^  route (\S+) via \S+?(;| \{.*)$", block, re.MULTILINE):
            if self.up[name] and (prefix, "1") not in on:
                communities = "".join(f" ({each})" for each in re.findall(r"add\(\((.*?)\)\)", rest))
                yield f"1007-{prefix} unicast [{name}] * (200)\n"
                yield f"1012-\tBGP.community:{communities}{SHUTDOWN if (prefix, '2') in on else ''}\n"


@contextlib.asynccontextmanager
async def driver(tmp_path):
    """Yield the driver and a fake BIRD."""
    fake = FakeBird(tmp_path / "routes.conf")
    async with await asyncio.start_unix_server(fake.serve, tmp_path / "ctl"):
        speaker = Bird(str(tmp_path / "ctl"), str(fake.file), "relevo-1")
        speaker.prepare(ALL)
        yield speaker, fake


@pytest.mark.parametrize("dead", [{ONE}, {NETWORK}, {IPV6_ROUTE}, ALL], ids=["address", "network", "IPv6", "all"])
async def test_routes_are_withdrawn_and_restored_while_bird_conf_is_broken(tmp_path, dead):
    async with driver(tmp_path) as (speaker, fake):
        await speaker.announce(ALL)
        assert await speaker.routes() == ALL
        fake.broken = True
        for wanted in (ALL - dead, ALL):
            with pytest.raises(SpeakerRefusal, match="syntax error"):
                await speaker.announce(wanted)
            assert await speaker.routes() == wanted
        with pytest.raises(SpeakerRefusal, match="syntax error"):
            await speaker.announce(ALL)
        fake.broken = False
        await speaker.announce(ALL)


async def test_one_configure_covers_all_possible_routes(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        for wanted in ((), {ONE}, ALL, {ONE.with_graceful_shutdown(), IPV6_ROUTE}, (), {OTHER}):
            await speaker.announce(wanted)
            assert await speaker.routes() == frozenset(wanted)
            fake.admin_config = "unfinished"
        speaker.prepare({ONE})  # the other routes are no longer expected
        await speaker.announce({ONE})
        assert (fake.loads, fake.applied) == (1, "previous")
        later = BgpRoute("192.0.2.3/32")
        await speaker.announce({ONE, later})
        assert await speaker.routes() == {ONE, later}
        assert (fake.loads, fake.applied) == (2, "unfinished")


async def test_unconfirmed_configuration_is_not_replaced(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        await speaker.announce({ONE})
        later = BgpRoute("192.0.2.3/32")
        fake.admin_config = "a mistake"
        fake.reply("configure timeout")
        await speaker.announce({ONE, OTHER})
        with pytest.raises(SpeakerRefusal, match="pending configuration is confirmed"):
            await speaker.announce({ONE, OTHER, later})
        fake.reply("configure undo")  # as its timer does
        with pytest.raises(SpeakerRefusal, match="BIRD was rolled back"):
            await speaker.announce({ONE, later})
        assert fake.applied == "previous"
        assert await speaker.routes() == {ONE}
        fake.admin_config = "right"
        fake.reply("configure")
        await speaker.announce({ONE, later})
        assert await speaker.routes() == {ONE, later}


async def test_routes_are_restored_after_an_undo_of_our_configure(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        await speaker.announce({ONE})
        fake.reply("configure undo")
        assert await speaker.routes() == frozenset()
        await speaker.announce({ONE})
        assert await speaker.routes() == {ONE}


async def test_error_in_bird_conf_does_not_discard_the_undo_configuration(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        fake.reply("configure")
        fake.broken = True
        with pytest.raises(SpeakerRefusal, match="syntax error"):
            await speaker.announce({ONE})
        assert fake.previous is not None


async def test_configuration_without_the_include_is_loaded_only_once(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        fake.includes = False
        for _ in range(3):
            with pytest.raises(SpeakerRefusal, match="does not include"):
                await speaker.announce({ONE})
        assert fake.loads == 1
        fake.includes = True
        fake.reply("configure")
        await speaker.announce({ONE})
        assert await speaker.routes() == {ONE}


async def test_manual_edits_of_our_file_are_reverted(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        await speaker.announce({ONE})
        fake.file.write_text(fake.file.read_text().replace("route 192.0.2.2/32 via", "route 192.0.2.9/32 via"))
        fake.reply("configure timeout")
        with pytest.raises(SpeakerRefusal, match="configure confirm"):
            await speaker.announce(ALL)
        fake.unconfirmed = False
        await speaker.announce(ALL)
        assert await speaker.routes() == ALL


async def test_new_configuration_is_detected(tmp_path, monkeypatch):
    monkeypatch.setattr("relevo.speakers.bird.POLL_INTERVAL_S", 0.001)
    async with driver(tmp_path) as (speaker, fake):
        changed = asyncio.create_task(speaker.wait_for_change())
        await asyncio.wait({changed}, timeout=0.05)
        assert not changed.done()
        fake.reply("configure")
        await asyncio.wait_for(changed, 10)


async def test_unparsed_lines_are_recorded_after_the_worker_has_collected_some(tmp_path):
    async with driver(tmp_path) as (speaker, fake):
        answer = fake.reply
        for line in ("first oddity", "second oddity"):
            fake.reply = lambda command, line=line: f"{line}\n{answer(command)}"
            await speaker.routes()
            unparsed, speaker.unparsed_lines = speaker.unparsed_lines, set()
            assert unparsed == {line}
