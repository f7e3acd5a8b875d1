"""SNMP SET: the accepted values, the two phases of a transaction, and the changes that the supervisor makes."""

import asyncio
import struct
from unittest.mock import AsyncMock, Mock, call

import msgspec
import pytest

from relevo.api import schema
from relevo.daemon.snmp import component
from relevo.daemon.snmp.ipc_messages import Reply, Request, Resource
from relevo.errors import ControlError
from relevo.fsm.server_health import MAX_WEIGHT
from relevo.model import ServerMode, ServerOverride
from relevo.node.balancer.inputs import UseConfiguration
from relevo.snmp.changes import Change, SetFlag, SetPriority, SetWeight
from relevo.snmp.mibs import SUBTREES
from relevo.snmp.mibs.keepalived_checker import SERVERS
from relevo.snmp.mibs.keepalived_vrrp import INSTANCES
from relevo.snmp.session import SetTransaction, respond
from relevo.snmp.tables import SnapshotOutdated, VariableTree
from relevo.wire.agentx import Pdu, Syntax, VarBind, encode_variables
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess
from tests.unit.snmp.sample_node import FILE, SERVICE, SampleNode, compiled
from tests.unit.virtual_time import on_virtual_clock

PRIORITY, PREEMPT, ACCEPT, STATE = ((*INSTANCES.oid, column, 1) for column in (7, 13, 27, 4))
WEIGHT = (*SERVERS.oid, 7, 1, 2)
TEST, COMMIT, UNDO = 8, 9, 10  # RFC 2741 §6.1
WRONG_TYPE, WRONG_VALUE, NO_CREATION, COMMIT_FAILED, UNDO_FAILED, NOT_WRITABLE = 7, 10, 11, 14, 15, 17  # RFC 3416 §3
SERVER = "10.0.0.2:80"


class Agent:
    def __init__(self, settings=""):
        self.tree = VariableTree(SUBTREES, SampleNode(FILE.replace("interface eth0", f"interface eth0\n{settings}")))
        self.changes = []
        self.transaction = SetTransaction(self.changes.append)

    async def send(self, kind, *assignments, transaction=5):
        """Return the error and its index."""
        variables = [
            VarBind(name, Syntax.INTEGER if isinstance(value, int) else Syntax.STRING, value) for name, value in assignments
        ]
        request = Pdu(kind, 0x10, 1, transaction, kind, encode_variables(variables))
        while True:
            try:
                return struct.unpack(">24xHH", respond(request, self.tree, self.transaction))
            except SnapshotOutdated as outdated:
                await outdated.cache.refresh()


@pytest.mark.parametrize(
    ("settings", "name", "accepted", "rejected"),
    [
        ("", PRIORITY, {1: SetPriority("VI_1", 1), 255: SetPriority("VI_1", 255)}, (0, 256)),
        ("", PREEMPT, {1: SetFlag("VI_1", "preempt", True), 2: SetFlag("VI_1", "preempt", False)}, (0, 3)),
        ("version 3", ACCEPT, {1: SetFlag("VI_1", "accept", True), 2: SetFlag("VI_1", "accept", False)}, (0, 3)),
        ("version 3\npriority 255", ACCEPT, {1: SetFlag("VI_1", "accept", True)}, (2,)),
        ("version 2", ACCEPT, {}, (1, 2)),
        ("", WEIGHT, {n: SetWeight(SERVICE, SERVER, None if n == 1 else n) for n in (0, 1, MAX_WEIGHT)}, (-1,)),
    ],
)
@on_virtual_clock
async def test_valid_values_are_applied_only_by_the_commit(settings, name, accepted, rejected):
    agent = Agent(settings)
    for value in rejected:
        assert await agent.send(TEST, (name, value)) == (WRONG_VALUE, 1)
    assert (await agent.send(TEST, *((name, value) for value in accepted)), agent.changes) == ((0, 0), [])
    assert await agent.send(COMMIT, transaction=6) == (COMMIT_FAILED, 0)
    assert [await agent.send(kind) for kind in (COMMIT, COMMIT, UNDO)] == [(0, 0), (COMMIT_FAILED, 0), (UNDO_FAILED, 0)]
    assert msgspec.json.decode(msgspec.json.encode(agent.changes), type=list[Change]) == list(accepted.values())


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [(STATE, 1, NOT_WRITABLE), ((1, 2), 1, NOT_WRITABLE), (PRIORITY, "x", WRONG_TYPE), ((*PRIORITY[:-1], 2), 1, NO_CREATION)],
)
@on_virtual_clock
async def test_one_invalid_assignment_rejects_the_whole_request(name, value, error):
    agent = Agent()
    await agent.send(TEST, (PRIORITY, 8))
    assert await agent.send(TEST, (PRIORITY, 9), (name, value)) == (error, 2)
    assert (await agent.send(COMMIT), agent.changes) == ((COMMIT_FAILED, 0), [])


@pytest.fixture
def snmp(tmp_path):
    daemon = FakeDaemon(tmp_path, Mock())
    daemon.configuration = compiled()
    snmp = component.SnmpComponent(daemon)
    snmp.process = FakeProcess()
    return snmp


def test_supervisor_passes_a_changed_instance_to_vrrp_the_firewall_and_the_subagent(snmp):
    daemon = snmp.daemon
    for change in (SetPriority("VI_1", 9), SetPriority("VI_1", 9), SetPriority("VI_2", 8), SetFlag("VI_1", "preempt", False)):
        snmp.handle_message(change)
    daemon.stopping = True
    snmp.handle_message(SetPriority("VI_1", 7))
    assert [(instance.priority, instance.preempt) for instance in daemon.configuration.vrrp_instances] == [(9, False)]
    assert daemon.lines == [f"(VI_1) SNMP has set {text} until the next reload" for text in ("priority to 9", "preempt to false")]
    assert daemon.other.mock_calls[2:] == [call.configure(daemon.configuration), call.start()]
    assert snmp.process.sent[1:] == [UseConfiguration(daemon.configuration)]


def test_weight_is_an_override_that_a_reload_removes(snmp):
    overrides = snmp.daemon.other.overrides
    snmp.handle_message(SetWeight(SERVICE, SERVER, 7))
    overrides.active = [
        ServerOverride(SERVICE, name, ServerMode.WEIGHT, by=by) for name, by in ((SERVER, "SNMP SET"), ("x", "root"))
    ]
    overrides.apply.side_effect = ControlError("no such server")
    snmp.reloaded()
    assert overrides.apply.mock_calls == [
        call(schema.Server(SERVICE, SERVER, mode, weight), snmp.daemon.configuration, "SNMP SET")
        for mode, weight in ((ServerMode.WEIGHT, 7), (ServerMode.READY, 0))
    ]
    assert snmp.daemon.lines == ["SNMP: cannot set a weight: no such server"]


@pytest.mark.parametrize(
    ("settings", "sender"),
    [
        ("", "root@lb"),
        ("router_id lb1", ""),
        ("router_id lb1\nsmtp_server 192.0.2.25", "root@lb"),
        ("router_id lb1\nsmtp_server 192.0.2.25\nnotification_email_from a@example.org", ""),
    ],
)
@on_virtual_clock
async def test_reply_has_the_script_files_and_resolves_the_host_name_once_if_needed(snmp, monkeypatch, settings, sender):
    host = AsyncMock(return_value="lb")
    monkeypatch.setattr(component, "DefaultSender", lambda: Mock(user="root", host=host))
    monkeypatch.setattr(component, "program_file", str.upper)
    text = FILE.replace("router_id lb1", settings).replace("uthreshold 9", "notify_up /a\nnotify_down /b")
    snmp.daemon.configuration = compiled(text.replace("protocol TCP", "protocol TCP\nquorum_up /c\nquorum_down /d"))
    snmp.daemon.other.snapshot = AsyncMock(return_value={"workers": [Mock(answered=True)], "balancer": "snapshot"})
    for number in (1, 2):
        snmp.handle_message(Request(number, Resource.BALANCER))
        snmp.handle_message(Request(9, Resource.BALANCER))
        await asyncio.sleep(1)
    files = {name: name.upper() for name in ("/a", "/b", "/c", "/d")}
    assert snmp.process.sent == [
        Reply(number, balancer="snapshot", program_files=files, default_sender=sender) for number in (1, 2)
    ]
    assert host.await_count == bool(sender)
