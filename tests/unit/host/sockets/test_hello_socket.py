"""The hello socket: selection of the local address, peers, and authentication."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from relevo.errors import HostError
from relevo.host.files import key_files
from relevo.host.files.key_files import Key
from relevo.host.sockets.hello_socket import HelloSocket
from relevo.wire.hello import Hello
from tests.conftest import shell
from tests.unit.host.sockets.conftest import MASTER, OURS, UNKNOWN_HOST, Cable, await_input

pytestmark = pytest.mark.namespaces

HELLO = Hello("lb2", 1000.0, 1)
UNREACHABLE = "192.0.2.9"


@pytest.mark.parametrize(
    ("known", "their_key", "heard"),
    [(MASTER, "ours", [(MASTER, HELLO)]), (MASTER, "other", [(MASTER, "another key")]), (UNKNOWN_HOST, "ours", [])],
)
def test_hello_is_accepted_from_configured_peer_with_the_same_key(
    cable: Cable, monkeypatch: pytest.MonkeyPatch, known: str, their_key: str, heard: list[object]
) -> None:
    made, _ = cable
    monkeypatch.setattr(key_files, "_keys", {})
    key_files.use_keys({"ours": Key(b"1" * 32), "other": Key(b"2" * 32)})
    with made.inside("here"):
        ours = HelloSocket([known, "fd03::2", OURS], "ours")
    with made.inside("there"), closing(HelloSocket([UNREACHABLE, OURS, MASTER], their_key)) as theirs, closing(ours):
        theirs.send(HELLO)
        await_input(ours)
        assert (ours.peers, ours.receive()) == ([known], heard)


def test_open_failure_reports_the_cause(cable: Cable, monkeypatch: pytest.MonkeyPatch) -> None:
    made, _ = cable
    monkeypatch.setattr(key_files, "_keys", key_files.read_keys(["/no/such/key"]))
    with made.inside("here"), closing(HelloSocket([OURS], "")):
        for directors, key_file, message in (
            ([MASTER, UNREACHABLE], "", "none of the addresses"),
            ([OURS], "", "Address already in use"),
            ([OURS], "/no/such/key", "/no/such/key"),
        ):
            with pytest.raises(HostError, match=message):
                HelloSocket(directors, key_file)


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize(("network", "length"), [("10.3.0.", 24), ("fd03::", 64)])
def test_secondary_address_is_local_but_nonlocal_bind_address_is_not(network: str, length: int) -> None:
    first, second, other = (f"{network}{number}" for number in (1, 2, 3))
    for address in (first, second):
        shell(f"ip address add {address}/{length} dev eth0 nodad")
    for family in ("ipv4", "ipv6"):
        Path(f"/proc/sys/net/{family}/ip_nonlocal_bind").write_text("1")
    with closing(HelloSocket([other, second], "")) as hello_socket:
        assert hello_socket.peers == [other]
