"""A reload changes the keys and the peers of the open sockets."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from relevo.daemon.vrrp import peer_io
from relevo.daemon.vrrp.ipc_messages import PeerAvailable
from relevo.host.files.secret_files import Key
from relevo.model import Configuration, GlobalDefs, VrrpInstance
from relevo.model.configuration import Directors
from relevo.node.cluster.hello import Hello
from relevo.node.cluster.peer_table import PeerTable
from relevo.node.cluster.section_digests import SectionDigests
from relevo.node.vrrp.inputs import HelloReceived
from relevo.observe.cluster_snapshot import members

OWN, PEER, THIRD = "10.0.0.1", "10.0.0.2", "10.0.0.3"
KEYS = {"old": Key(b"old"), "new": Key(b"new"), "bad": Key(error="unusable")}


class Node:
    """A ``PeerIo`` with fake sockets."""

    def __init__(self) -> None:
        self.table, self.sent = PeerTable(), []
        self._engine = Mock()
        self._engine.context.peers, self._engine.context.routers = self.table, {}
        self.io = peer_io.PeerIo(self._engine, Mock(), Mock(), lambda each: self.table.receive(each, 0.0), self.sent.append)
        self.io.sender.describe = lambda _: Hello("lb1", 0.0, 0, "services")
        self.configure((OWN, PEER), "old")

    def configure(self, addresses: tuple[str, ...], key: str, secondary_key: str = "") -> None:
        settings = GlobalDefs(directors=Directors(addresses, key), secondary_key_file=secondary_key)
        instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=1)
        self.io.configure(Configuration(global_defs=settings, vrrp_instances=(instance,)), KEYS, 0.0)
        self.io.expire(0.0)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(peer_io, "local_address_and_peers", lambda addresses: (addresses[0], list(addresses[1:])))
    for name in "HelloSocket", "HeartbeatSocket":
        monkeypatch.setattr(peer_io, name, lambda *_: Mock())
    return Node()


def test_new_keys_and_peers_keep_the_sockets_and_the_heartbeat_state(node: Node) -> None:
    hellos, heartbeats = node.io._hellos, node.io._heartbeats
    node.configure((OWN, PEER, THIRD), "new", "old")
    assert node.io._heartbeats is heartbeats
    assert (heartbeats.machine._key, heartbeats.machine._secondary_key) == (b"new", b"old")
    for sock in hellos, heartbeats.sock:
        sock.set_peers.assert_called_once_with([PEER, THIRD])
    assert [call.args[1] for call in hellos.send.call_args_list] == [b"old", b"new"]
    assert heartbeats.sock.send.call_args.args[0] == THIRD
    assert node.table.rows[THIRD].sends_hellos


@pytest.mark.parametrize(("addresses", "key"), [((THIRD, PEER), "old"), ((OWN, PEER), "bad"), ((), "old")])
def test_sockets_are_closed_without_the_own_address_or_a_usable_key(node: Node, addresses: tuple[str, ...], key: str) -> None:
    hellos = node.io._hellos
    node.configure(addresses, key)
    hellos.close.assert_called_once()


def test_new_or_returning_peer_gets_an_immediate_hello_if_it_can_share_overrides(node: Node) -> None:
    def is_greeted(number: int, session: int, sections: tuple[int, ...] = (1,)) -> bool:
        node.sent.clear()
        node.io._hellos.send.reset_mock()
        node.io._receive_hellos([HelloReceived(PEER, Hello("lb2", 0.0, number, session=session, sections=sections))], 0.0)
        assert node.io._hellos.send.called == (PeerAvailable(PEER) in node.sent)
        return node.io._hellos.send.called

    assert [is_greeted(1, 7), is_greeted(2, 7), is_greeted(3, 8), is_greeted(4, 9, ())] == [True, False, True, False]
    node.table.rows[PEER].down = True
    assert is_greeted(5, 9)
    node.configure((OWN, PEER), "")
    assert not is_greeted(6, 10)


def test_changed_digests_are_sent_at_once_and_compared_under_both_keys(node: Node) -> None:
    node.configure((OWN, PEER), "new", "old")
    node.io._hellos.send.reset_mock()
    for _ in range(2):
        node.io.update(SectionDigests((b"a", b"b")), 0.0)
    (sent,) = node.io._hellos.send.call_args_list
    assert sent.args[0].sections == SectionDigests((b"a", b"b")).tags(b"new")
    node.table.rows[PEER].store(Hello("lb2", 0.0, 1, sections=SectionDigests((b"x", b"b")).tags(b"old")), 0.0)
    assert [each.differs_in for each in members(node.io.sender, node.table, 0.0, 0.0, node.io.keys)] == [None, ("directors",)]
