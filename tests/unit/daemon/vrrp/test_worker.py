"""The VRRP process: signing keys, dry runs without side effects, and links."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from relevo.daemon.cluster.peer_sockets import PortKeeper
from relevo.daemon.ipc_channel import VrrpChannel
from relevo.daemon.ipc_messages import DryRun, Reload
from relevo.daemon.vrrp import worker as module
from relevo.daemon.vrrp.ipc_messages import ToWorker
from relevo.daemon.vrrp.netlink_io import NetlinkIo
from relevo.daemon.vrrp.worker import VrrpWorker
from relevo.errors import HostError
from relevo.fsm.reporting import RaiseProblem
from relevo.host.files.secret_files import Key
from relevo.model import AuthHmac, Configuration, HmacKey, VrrpInstance
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import SetLinkDown, SetLinkUp
from relevo.node.vrrp.inputs import LinkFailed
from relevo.node.vrrp.resume_state import FIRST_START

FILE, NEW = "/etc/relevo/key", "/etc/relevo/new"
PREVIOUS, OTHER = (Key(b"hex:" + digits * 32) for digits in (b"5a", b"a5"))


class FakeChannel:
    """A fake channel to the supervisor."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def keys_after(*messages: Any) -> tuple[dict[str, bytes], list[str]]:
    """Return the keys and the problem reasons of a worker that started with ``PREVIOUS`` and then received these messages."""
    with socket.socket() as sock:
        channel = FakeChannel(sock)
        worker = VrrpWorker(Configuration(), FIRST_START, cast(Any, channel), {FILE: PREVIOUS}, Mock(PortKeeper), bytearray(SIZE))
        for message in messages:
            worker._handle_message(message)
    return worker._keys, [message.reason for message in channel.sent if isinstance(message, RaiseProblem)]


def test_reload_replaces_the_key() -> None:
    assert keys_after(Reload(1, Configuration(), {FILE: OTHER})) == ({FILE: OTHER.key}, [])


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        (Key(error="others may read the key", hint="chmod 600"), "others may read the key"),
        (Key(b"hex:5a5a5a5a5a5a"), "the key must be"),
    ],
)
def test_previous_key_is_used_while_its_file_is_unusable(key: Key, reason: str) -> None:
    keys, log = keys_after(*[Reload(1, Configuration(), {FILE: key})] * 2)
    assert keys == {FILE: PREVIOUS.key}
    assert all(reason in line and "; the previous key stays in use" in line for line in log)
    assert len(log) == 2


def test_dry_run_replaces_no_key() -> None:
    assert keys_after(DryRun(1, Configuration(), {FILE: OTHER})) == ({FILE: PREVIOUS.key}, [])


def test_dry_run_uses_the_keys_that_a_reload_would_use(monkeypatch: pytest.MonkeyPatch) -> None:
    configurations: list[Configuration] = []
    monkeypatch.setattr(module, "dry_run_vrrp", lambda _, given, now: configurations.append(given.configuration) or [])
    signatures = AuthHmac((HmacKey(1, file=FILE), HmacKey(2, file=NEW)), active_key=1)
    instance = VrrpInstance(name="V", interface="lo", virtual_router_id=1, auth_hmac=signatures)
    keys_after(DryRun(1, Configuration(vrrp_instances=(instance,)), {FILE: Key(error="others may read it"), NEW: OTHER}))
    (found,) = configurations[0].vrrp_instances
    assert found.auth_hmac is not None
    assert [key.secret for key in found.auth_hmac.keys] == [b"\x5a" * 32, b"\xa5" * 32]


@pytest.fixture
def worker() -> Iterator[VrrpWorker]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield VrrpWorker(Configuration(), FIRST_START, VrrpChannel(ours, ToWorker), {}, Mock(PortKeeper), bytearray(SIZE))


def test_dry_run_succeeds(worker: VrrpWorker) -> None:
    assert worker._dry_run(DryRun(7, Configuration())).error == ""


def test_dry_run_error_is_reported_and_not_fatal(worker: VrrpWorker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "dry_run_vrrp", Mock(side_effect=RuntimeError("odd")))
    message = worker._dry_run(DryRun(7, Configuration()))
    assert (message.number, message.error) == (7, "the dry run failed in the VRRP process: RuntimeError: odd")


@pytest.mark.parametrize("operation", [SetLinkUp, SetLinkDown])
def test_link_failure_records_whether_it_was_being_set_up(operation: type[SetLinkUp | SetLinkDown]) -> None:
    def refuse(_: object) -> str:
        raise HostError("in use")

    network = cast(Any, SimpleNamespace(_links=SimpleNamespace(execute=refuse)))
    found = NetlinkIo.change_link(network, operation("vrrp.51", 7))
    assert found == LinkFailed("vrrp.51", "in use", raising=operation is SetLinkUp)
