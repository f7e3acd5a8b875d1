"""``relevo server``: what it asks of the daemon, and what it says of the services."""

from __future__ import annotations

import pwd
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from relevo.api import schema
from relevo.cli import server
from relevo.errors import ControlError
from relevo.host.processes import calling_user
from relevo.model import ServerMode, ServerOrder
from relevo.observe.remaining_capacity import Remaining
from relevo.observe.snapshot import DirectorSnapshot, ServiceSnapshot, Snapshot, WorkerSnapshot
from tests.unit.observe.test_health import node as in_a_pair
from tests.unit.observe.test_health import server as real
from tests.unit.observe.test_health import service

SERVICE, SERVER = "192.0.2.80:80", "10.0.0.1:80"
NAME = "[192.0.2.80]:tcp:80"
DRAINED = real(1, order="drain", weight=0, active=7)


def node(*services: ServiceSnapshot) -> Snapshot:
    return replace(in_a_pair(*services), director=DirectorSnapshot())


class Daemon:
    """Notes what it is asked, and shows one snapshot; without one it does not answer."""

    not_kept = ""

    def __init__(self, shown: Snapshot | None) -> None:
        self.shown = shown
        self.asked: list[Any] = []

    def answer(self, _: str | None, request: Any) -> Any:
        self.asked.append(request)
        if isinstance(request, schema.Server):
            return schema.ServersSet([ServerOrder(NAME, name, request.mode) for name in request.server.split(",")], self.not_kept)
        if isinstance(request, schema.Connections):
            return SimpleNamespace(total=3 if request.filter.state == "UDP" else 0)
        if self.shown is None:
            raise ControlError("no answer")
        return self.shown


def run(monkeypatch: pytest.MonkeyPatch, shown: Snapshot | None, *words: str) -> tuple[Daemon, Result]:
    daemon = Daemon(shown)
    monkeypatch.setattr(server, "ask_daemon", daemon.answer)
    return daemon, CliRunner().invoke(server.server, words)


@pytest.mark.parametrize("flag", ["-m", "--reason", "--message"])
def test_the_daemon_is_told_why(flag: str, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon, _ = run(monkeypatch, node(), SERVICE, SERVER, "drain", flag, "disk swap")
    assert daemon.asked[0] == schema.Server(SERVICE, SERVER, ServerMode.DRAIN, reason="disk swap")


def test_the_answer_says_what_remains(monkeypatch: pytest.MonkeyPatch) -> None:
    _, done = run(monkeypatch, node(service(DRAINED, real(2, weight=3, active=50))), SERVICE, SERVER, "drain")
    assert done.stdout.splitlines() == [
        f"{SERVER} of {NAME}: drain",
        f"{NAME} has weight 3 in service, its quorum is 1; 7 connections are still open",
    ]
    assert not done.stderr


@pytest.mark.parametrize(("sorry", "end"), [(False, ""), (True, ": the sorry server answers")])
def test_a_service_below_its_quorum_is_a_warning(sorry: bool, end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = node(service(DRAINED, real(2, weight=3), quorum=4, uses_sorry_server=sorry))
    _, done = run(monkeypatch, shown, SERVICE, SERVER, "drain")
    assert done.stderr == f"relevo: {NAME} is below its quorum{end}\n"
    assert done.exit_code == 0


def test_members_of_a_group_are_one_service(monkeypatch: pytest.MonkeyPatch) -> None:
    both = service(DRAINED, real(2)), service(DRAINED, real(2), port=443)
    _, done = run(monkeypatch, node(*both), SERVICE, SERVER, "maint")
    assert done.stdout.splitlines()[1:] == [f"{NAME} has weight 1 in service, its quorum is 1; 14 connections are still open"]


def test_an_order_that_is_given_is_no_failure_when_nobody_says_what_remains(monkeypatch: pytest.MonkeyPatch) -> None:
    _, done = run(monkeypatch, None, SERVICE, SERVER, "drain")
    assert (done.exit_code, done.stderr) == (0, "relevo: what remains is not known: no answer\n")


def test_ready_takes_nothing_away(monkeypatch: pytest.MonkeyPatch) -> None:
    _, done = run(monkeypatch, node(service(DRAINED, quorum=4)), SERVICE, SERVER, "ready")
    assert (done.stdout, done.stderr) == (f"{SERVER} of {NAME}: ready\n", "")


@pytest.mark.parametrize("mode", ["drain", "ready"])
def test_an_order_is_said_to_be_of_this_node_where_there_are_others(mode: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = in_a_pair(service(DRAINED, real(2)))
    assert "of this node alone" in run(monkeypatch, shown, SERVICE, SERVER, mode)[1].stderr


def test_an_order_that_is_not_kept_fails_and_says_what_is_in_force(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Daemon, "not_kept", "orders.json: No space left on device")
    _, done = run(monkeypatch, node(), SERVICE, SERVER, "maint", "--keep")
    assert (done.exit_code, done.stdout) == (1, f"{SERVER} of {NAME}: maint\n")
    assert done.stderr.startswith("relevo: not kept: orders.json: No space left on device\n  the order is in force now")


@pytest.mark.parametrize("order", [("10.0.0.1:0", "drain"), (SERVER, "weight", "0")])
def test_a_server_of_every_port_and_one_of_weight_0_are_waited_for_too(order, monkeypatch):
    _, done = run(monkeypatch, node(service(DRAINED, real(2))), SERVICE, *order, "--wait", "--timeout", "0")
    assert (done.exit_code, done.stdout.splitlines()[-1]) == (1, "7 connections left")


SILENT = WorkerSnapshot(role="balancer", pid=7, restarts=0, since_at=0.0, answered=False)


@pytest.mark.parametrize("shown", [in_a_pair(workers=(SILENT,)), in_a_pair(balancer={"plane_error": "No buffer space"})])
def test_a_balancer_that_cannot_count_is_not_taken_for_one_without_connections(shown, monkeypatch):
    _, done = run(monkeypatch, shown, SERVICE, SERVER, "drain", "--wait", "--timeout", "0")
    assert (done.exit_code, done.stdout.splitlines()[-1]) == (1, "not known how many connections are left")


def test_to_wait_for_a_server_in_service_is_said_to_have_no_effect(monkeypatch):
    _, done = run(monkeypatch, node(service(DRAINED, real(2))), SERVICE, SERVER, "weight", "1", "--wait")
    assert (done.exit_code, "--wait has no effect" in done.stderr) == (0, True)


@pytest.mark.parametrize(("changes", "left"), [({}, 0), ({"protocol": "UDP"}, 3), ({"mark": 7}, 3)])
def test_sessions_of_udp_do_not_hold_up_the_tcp_service_at_their_port(changes, left, monkeypatch):
    shown = node(service(replace(DRAINED, active=0, inactive=9), real(2), **changes))
    _, done = run(monkeypatch, shown, SERVICE, SERVER, "drain", "--wait", "--timeout", "0")
    assert done.stdout.splitlines()[-1] == f"{left} connections left"


UNSET = str(calling_user.NOBODY)


@pytest.mark.parametrize(
    ("login", "sudo", "name"),
    [("0", "ben", "ben"), ("1", "ben", pwd.getpwuid(1).pw_name), (UNSET, "ben", "ben"), (UNSET, "", "root"), ("", "", "root")],
)
def test_who_calls_is_who_logged_in(login: str, sudo: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "loginuid").write_text(login)
    monkeypatch.setattr(calling_user, "LOGIN", tmp_path / "loginuid")
    monkeypatch.setattr(calling_user.os, "getuid", lambda: 0)
    monkeypatch.setenv("SUDO_USER", sudo)
    assert calling_user.caller() == name


def test_one_connection_is_singular() -> None:
    assert str(Remaining("web", 1, 1, 1, False)).endswith("; 1 connection is still open")
