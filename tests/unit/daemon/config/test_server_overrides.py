"""What administrators say of servers, over reloads and restarts."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from relevo.api import schema
from relevo.daemon.config.server_overrides import ServerOrders
from relevo.errors import ControlError
from relevo.fsm.reporting import Hold, Release, Said
from relevo.model import Configuration, Endpoint, Protocol, RealServer, ServerMode, ServerOrder, VirtualServer
from relevo.model.discovery import Discovery, Source, SourceKind
from relevo.model.problems import Kind

NAME = "[192.0.2.1]:tcp:80"


def configuration(*numbers: int) -> Configuration:
    servers = tuple(RealServer(endpoint=Endpoint(f"10.0.0.{number}", 80)) for number in numbers)
    return Configuration(
        virtual_servers=(VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=servers),)
    )


class Daemon:
    """The orders of one run of the daemon; ``passed`` are those that the balancer has."""

    def __init__(self, folder: Path, *numbers: int) -> None:
        self.configuration = configuration(*numbers)
        self.passed: tuple[ServerOrder, ...] = ()
        self.lines: list[str] = []
        self.held: dict[Kind, str] = {}
        self.due: list[Callable[[], None]] = []
        self.orders = ServerOrders(folder / "orders.json", self._take, self._hear, lambda _, work: self.due.append(work))
        self.orders.recover(self.configuration)

    def _hear(self, said: Said) -> None:
        match said:
            case Hold():
                self.held[said.kind] = str(said.why)
            case Release():
                self.held.pop(said.kind, None)
            case _:
                self.lines.append(said.text)

    def _take(self, orders: tuple[ServerOrder, ...]) -> None:
        self.passed = orders

    def say(
        self, server: str, mode: str, *, keep: bool = False, weight: int = 0, reason: str = "", by: str = "anna"
    ) -> list[ServerOrder]:
        return self.orders.give(schema.Server("all", server, ServerMode(mode), weight, keep, reason), self.configuration, by)


def test_only_what_is_kept_outlives_a_restart(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1, 2, 3)
    daemon.say("10.0.0.1", "drain")
    daemon.say("10.0.0.2", "maint", keep=True)
    daemon.say("10.0.0.3:80", "weight", weight=7, keep=True)
    assert [str(order) for order in daemon.passed] == ["drain", "maint", "weight 7"]
    after = Daemon(tmp_path, 1, 2, 3)
    assert [str(order) for order in after.orders.present] == ["maint", "weight 7"]
    assert after.lines[0] == f"relevo server: 10.0.0.2:80 of VS {NAME}: maint by anna, as before the restart"
    after.say("10.0.0.2", "drain")  # the last word counts, and is not kept
    after.say("10.0.0.3", "ready")
    assert Daemon(tmp_path, 1, 2, 3).orders.present == ()
    assert list(tmp_path.iterdir()) == []


def test_what_is_kept_of_a_server_that_is_gone_is_forgotten(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1, 2)
    daemon.say("10.0.0.2", "maint", keep=True)
    assert Daemon(tmp_path, 1).orders.present == ()
    daemon.orders.configure(configuration(1))
    assert daemon.passed == ()
    assert Daemon(tmp_path, 1, 2).orders.present == ()


@pytest.mark.parametrize("content", [b"", b"{}", b"\xff", b"[" * 9999])
def test_a_file_that_cannot_be_read_is_said_and_nothing_is_lost_but_that(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "orders.json").write_bytes(content)
    daemon = Daemon(tmp_path, 1)
    assert daemon.orders.present == ()
    assert "orders.unread" in daemon.held[Kind.ORDERS_LOST]
    daemon.say("10.0.0.1", "maint", keep=True)
    assert not daemon.held
    assert len(Daemon(tmp_path, 1).orders.present) == 1
    assert (tmp_path / "orders.unread").read_bytes() == content, "somebody may still read it"


def test_an_entry_of_a_later_release_costs_no_other_and_stays(tmp_path: Path) -> None:
    Daemon(tmp_path, 1).say("10.0.0.1", "drain", keep=True)
    file = tmp_path / "orders.json"
    unknown = [1, {"service": NAME, "server": "10.0.0.2:80", "mode": "mirror"}]
    file.write_text(json.dumps([*unknown, *json.loads(file.read_text())]))
    after = Daemon(tmp_path, 1)
    assert [str(order) for order in after.orders.present] == ["drain"]
    assert "is not known, and stays there" in after.held[Kind.ORDERS_LOST]
    after.say("10.0.0.1", "maint", keep=True)
    assert json.loads(file.read_text())[1:] == unknown


def test_a_weight_that_none_can_have_is_not_taken_over(tmp_path: Path) -> None:
    text = f'[{{"service":"{NAME}","server":"10.0.0.1:80","mode":"weight","weight":-5}}]'
    (tmp_path / "orders.json").write_text(text)
    assert Daemon(tmp_path, 1).orders.present == ()


def test_what_the_disk_refuses_counts_is_said_and_is_written_later(tmp_path: Path) -> None:
    folder = tmp_path / "missing"
    daemon = Daemon(folder, 1, 2)
    refusal = f"{folder}/orders.json: No such file or directory"
    for _ in range(2):  # whoever asks again is told again
        assert daemon.orders.not_kept(daemon.say("10.0.0.1", "maint", keep=True)) == refusal
    assert daemon.passed
    assert daemon.orders.not_kept(daemon.say("10.0.0.2", "drain")) == "", "nobody asked to keep that"
    daemon.due.pop()()
    assert (daemon.held, len(daemon.due)) == ({Kind.STATE_NOT_KEPT: refusal}, 1)
    folder.mkdir()
    daemon.due.pop()()
    assert (daemon.held, daemon.due) == ({}, [])
    assert [str(order) for order in Daemon(folder, 1, 2).orders.present] == ["maint"]


def test_an_order_that_a_restart_would_bring_back_is_said(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    daemon = Daemon(tmp_path / "state", 1, 2)
    daemon.say("10.0.0.1,10.0.0.2", "maint", keep=True)
    (tmp_path / "state").rename(tmp_path / "elsewhere")
    assert "orders.json" in daemon.orders.not_kept(daemon.say("10.0.0.1", "ready"))


def test_unknown_names_are_answered_with_those_that_exist(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1)
    with pytest.raises(ControlError, match=r"it has 10\.0\.0\.1:80"):
        daemon.say("10.0.0.9", "drain")
    with pytest.raises(ControlError, match="a weight is 0 to 65535"):
        daemon.say("10.0.0.1", "weight", weight=70_000)


def test_what_was_forgotten_at_a_start_does_not_come_back(tmp_path: Path) -> None:
    Daemon(tmp_path, 1, 2).say("10.0.0.2", "maint", keep=True)
    assert Daemon(tmp_path, 1).orders.present == ()
    assert Daemon(tmp_path, 1, 2).orders.present == ()


def test_a_daemon_without_virtual_servers_forgets_nothing(tmp_path: Path) -> None:
    Daemon(tmp_path, 1).say("10.0.0.1", "maint", keep=True)
    orders = ServerOrders(tmp_path / "orders.json", lambda _: None, lambda _: None, lambda *_: None)
    orders.recover(Configuration())
    orders.configure(Configuration())
    assert len(Daemon(tmp_path, 1).orders.present) == 1


def test_a_server_of_every_port_may_be_named_as_status_shows_it(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1)
    (service,) = daemon.configuration.virtual_servers
    server = RealServer(endpoint=Endpoint("2001:db8::2"))
    daemon.configuration = Configuration(virtual_servers=(msgspec.structs.replace(service, real_servers=(server,)),))
    daemon.say("[2001:db8::2]:80", "drain")
    assert [order.server for order in daemon.passed] == ["[2001:db8::2]:0"]
    with pytest.raises(ControlError, match="has no server"):
        daemon.say("[2001:db8::2]:443", "drain")


def test_what_was_said_of_a_discovered_server_counts_when_it_is_discovered_again(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1, 2)
    daemon.say("10.0.0.2", "drain")
    (service,) = configuration(1).virtual_servers
    discovery = Discovery(sources=(Source(kind=SourceKind.DNS, at="web.example.com"),))
    daemon.orders.configure(Configuration(virtual_servers=(msgspec.structs.replace(service, discovery=discovery),)))
    assert [order.server for order in daemon.orders.present] == ["10.0.0.2:80"]
    daemon.orders.configure(configuration(1))
    assert daemon.orders.present == ()


def test_who_gave_an_order_when_and_why_outlives_a_restart(tmp_path: Path) -> None:
    began = time.time()
    Daemon(tmp_path, 1).say("10.0.0.1", "drain", keep=True, reason="disk swap")
    (order,) = Daemon(tmp_path, 1).orders.present
    assert (order.told(), order.by, order.reason) == ("drain by anna: disk swap", "anna", "disk swap")
    assert order.at is not None
    assert began <= order.at <= time.time()


def test_the_same_order_again_keeps_its_first_time_and_person(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1)
    first = daemon.say("10.0.0.1", "drain", reason="disk swap")
    assert daemon.say("10.0.0.1", "drain", by="ben") == first
    assert daemon.say("10.0.0.1", "drain", by="ben", reason=" disk swap\n") == first
    assert daemon.orders.present == tuple(first)


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"reason": "new kernel"}, "drain by ben: new kernel"),
        ({"keep": True}, "drain by ben: disk swap"),
        ({"mode": "maint"}, "maint by ben"),
        ({"mode": "weight", "weight": 3}, "weight 3 by ben"),
    ],
)
def test_an_order_that_changes_something_is_that_of_who_gives_it(tmp_path: Path, change: dict[str, Any], told: str) -> None:
    daemon = Daemon(tmp_path, 1)
    daemon.say("10.0.0.1", "drain", reason="disk swap")
    daemon.say("10.0.0.1", **{"mode": "drain", "by": "ben", **change})
    assert [order.told() for order in daemon.passed] == [told]


def test_nothing_of_an_order_is_left_after_ready(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1)
    daemon.say("10.0.0.1", "drain", reason="disk swap")
    (ready,) = daemon.say("10.0.0.1", "ready", by="ben")
    assert ready.told() == "ready by ben"
    assert daemon.orders.present == ()
    daemon.say("10.0.0.1", "drain", by="ben")
    assert [order.told() for order in daemon.passed] == ["drain by ben"]


def test_a_reason_is_text_in_any_script(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1)
    daemon.say("10.0.0.1", "drain", reason="дисковая замена\u3000می‌خواهم\n\x1b[31m\u202e")
    assert daemon.passed[0].reason == "дисковая замена\u3000می‌خواهم\\x0a\\x1b[31m\\u202e"
    daemon.say("10.0.0.1", "drain", reason="字" * schema.MAX_REASON)
    with pytest.raises(ControlError, match="a reason has at most 200 characters, not 201"):
        daemon.say("10.0.0.1", "maint", reason="字" * (schema.MAX_REASON + 1))
    assert str(daemon.passed[0]) == "drain"


class Former(msgspec.Struct, frozen=True):
    """An order as the release of December reads it."""

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    keep: bool = False


def test_what_the_release_of_december_kept_is_opened_and_it_reads_what_is_kept_now(tmp_path: Path) -> None:
    file = tmp_path / "orders.json"
    former = (Former(NAME, "10.0.0.1:80", ServerMode.DRAIN, 0, True), Former(NAME, "10.0.0.2:80", ServerMode.WEIGHT, 7, True))
    file.write_bytes(msgspec.json.encode(former))
    before = file.read_bytes()
    daemon = Daemon(tmp_path, 1, 2)
    assert [(order.told(), order.by, order.at) for order in daemon.orders.present] == [
        ("drain", "", None),
        ("weight 7", "", None),
    ]
    assert file.read_bytes() == before
    daemon.say("10.0.0.1", "drain", keep=True, reason="disk swap")
    assert set(msgspec.json.decode(file.read_bytes(), type=tuple[Former, ...])) == set(former)


def test_several_servers_get_one_order(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path, 1, 2, 3)
    daemon.say("10.0.0.1, 10.0.0.3:80,10.0.0.3", "drain")
    assert [order.server for order in daemon.passed] == ["10.0.0.1:80", "10.0.0.3:80"]
    daemon.say("10.0.0.1,10.0.0.3", "ready")
    assert daemon.passed == ()


@pytest.mark.parametrize(("names", "missing"), [("10.0.0.1,10.0.0.9,10.0.0.8", "10.0.0.8 10.0.0.9"), ("10.0.0.1,", "''")])
def test_if_one_of_several_servers_is_unknown_nothing_is_changed(tmp_path: Path, names: str, missing: str) -> None:
    daemon = Daemon(tmp_path, 1, 2)
    with pytest.raises(ControlError) as caught:
        daemon.say(names, "drain")
    assert str(caught.value) == f"nothing is changed: all has no server {missing}; it has 10.0.0.1:80 10.0.0.2:80"
    assert daemon.orders.present == ()


def of_group(*protocols: Protocol) -> Configuration:
    (service,) = configuration(1).virtual_servers
    return Configuration(
        virtual_servers=tuple(
            msgspec.structs.replace(service, group="DNS", protocol=protocol, namesakes=number)
            for number, protocol in enumerate(protocols)
        )
    )


@pytest.mark.parametrize(("name", "meant"), [("[DNS]:0", ["[DNS]:0"]), ("[DNS]:1", ["[DNS]:1"]), ("DNS", ["[DNS]:0", "[DNS]:1"])])
def test_the_name_of_the_log_means_one_service_of_a_group_and_its_own_name_all(
    tmp_path: Path, name: str, meant: list[str]
) -> None:
    request = schema.Server(name, "10.0.0.1", ServerMode.DRAIN)
    given = Daemon(tmp_path).orders.give(request, of_group(Protocol.TCP, Protocol.UDP), "")
    assert [order.service for order in given] == meant


def test_an_order_stored_without_an_identity_is_for_the_first_service_and_follows_it_to_another_name(tmp_path: Path) -> None:
    orders = Daemon(tmp_path).orders
    (tmp_path / "orders.json").write_text('[{"service": "[DNS]:0", "server": "10.0.0.1:80", "mode": "drain", "keep": true}]')
    orders.recover(of_group(Protocol.UDP, Protocol.TCP))
    assert [order.service for order in orders.present] == ["[DNS]:0"]
    orders.configure(of_group(Protocol.TCP, Protocol.UDP))
    assert [order.service for order in orders.present] == ["[DNS]:1"]
    orders.configure(of_group(Protocol.TCP))
    assert orders.present == ()
