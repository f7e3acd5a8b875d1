"""The VRRP process: signing keys, dry runs without side effects, and links."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from relevo.daemon.channel import DirectorChannel
from relevo.daemon.messages import Rehearse, Reload
from relevo.daemon.vrrp import worker as module
from relevo.daemon.vrrp.messages import Start, ToWorker
from relevo.daemon.vrrp.netlink_io import Network
from relevo.daemon.vrrp.worker import DirectorWorker
from relevo.errors import HostError
from relevo.fsm.reporting import Hold
from relevo.host.files.key_files import Key
from relevo.model import AuthHmac, Configuration, HmacKey, VrrpInstance
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import LowerLink, RaiseLink
from relevo.node.vrrp.inputs import LinkFailed

FILE, NEW = "/etc/relevo/key", "/etc/relevo/new"
FORMER, OTHER = (Key(b"hex:" + digits * 32) for digits in (b"5a", b"a5"))


class Channel:
    """A fake channel to the supervisor."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def keys_after(*messages: Any) -> tuple[dict[str, bytes], list[str]]:
    """Return the keys and the problem reasons of a worker that started with ``FORMER`` and then received these messages."""
    with socket.socket() as sock:
        channel = Channel(sock)
        worker = DirectorWorker(Start(Configuration()), cast(Any, channel), {FILE: FORMER}, bytearray(SIZE))
        for message in messages:
            worker._take(message)
    return worker._keys, [said.why for said in channel.sent if isinstance(said, Hold)]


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
    assert keys == {FILE: FORMER.key}
    assert all(reason in line and "; the previous key stays in use" in line for line in log)
    assert len(log) == 2


def test_dry_run_replaces_no_key() -> None:
    assert keys_after(Rehearse(1, Configuration(), {FILE: OTHER})) == ({FILE: FORMER.key}, [])


def test_dry_run_uses_the_keys_that_a_reload_would_use(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Configuration] = []
    monkeypatch.setattr(module, "rehearse_director", lambda _, given, now: asked.append(given.configuration) or [])
    signatures = AuthHmac((HmacKey(1, file=FILE), HmacKey(2, file=NEW)), active_key=1)
    instance = VrrpInstance(name="V", interface="lo", virtual_router_id=1, auth_hmac=signatures)
    keys_after(Rehearse(1, Configuration(vrrp_instances=(instance,)), {FILE: Key(error="others may read it"), NEW: OTHER}))
    (found,) = asked[0].vrrp_instances
    assert found.auth_hmac is not None
    assert [key.secret for key in found.auth_hmac.keys] == [b"\x5a" * 32, b"\xa5" * 32]


@pytest.fixture
def worker() -> Iterator[DirectorWorker]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield DirectorWorker(Start(Configuration()), DirectorChannel(ours, ToWorker), {}, bytearray(SIZE))


def test_dry_run_succeeds(worker: DirectorWorker) -> None:
    assert worker._rehearse(Rehearse(7, Configuration())).error == ""


def test_dry_run_error_is_reported_and_not_fatal(worker: DirectorWorker, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("odd")

    monkeypatch.setattr(module, "rehearse_director", fail)
    said = worker._rehearse(Rehearse(7, Configuration()))
    assert (said.number, said.error) == (7, "the dry run failed in the VRRP process: RuntimeError('odd')")


@pytest.mark.parametrize("operation", [RaiseLink, LowerLink])
def test_link_failure_records_whether_it_was_being_set_up(operation: type[RaiseLink | LowerLink]) -> None:
    def refuse(_: object) -> str:
        raise HostError("in use")

    network = cast(Any, SimpleNamespace(_links=SimpleNamespace(execute=refuse)))
    found = Network.change_link(network, operation("vrrp.51", 7))
    assert found == LinkFailed("vrrp.51", "in use", raising=operation is RaiseLink)
