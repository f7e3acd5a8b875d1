"""The coordinator and three participants on a virtual clock, with a fault at each command."""

import asyncio
from types import MappingProxyType, SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.daemon.balancer.ipc_messages import RunChangedChecks
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.cluster.publish_digests import DigestPublisher, access_digest
from relevo.daemon.config.load_protocol import LoadResult, SourceFile, SourceFiles
from relevo.daemon.reload import participant
from relevo.daemon.reload.component import VerifiedReloads
from relevo.daemon.reload.coordinator import Coordinator
from relevo.daemon.reload.participant import Participant
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.errors import ControlError
from relevo.host.files.secret_files import Key
from relevo.model import Configuration, GlobalDefs
from relevo.model.cluster_commands import NodeProgress, Outcome, PeerOutcome, Phase, ReloadAction, ReloadCommand
from relevo.model.config_diff import Difference
from relevo.model.configuration import Directors
from relevo.model.readiness import Section
from relevo.model.reload import Step, StepAction
from relevo.node.cluster import cluster_command, hello
from tests.unit.observe.snapshots import DOWN, PEER, node, router, server, service
from tests.unit.reload.reloads import edited
from tests.unit.virtual_time import elapsed_s, on_virtual_clock

OLD = Configuration(virtual_servers=edited().virtual_servers)
NEW = replace(OLD, global_defs=GlobalDefs(mh_table_size=251))
EMPTY = Configuration()
KEYS = {"directors_key": Key(b"k")}
ONE_CHANGE = schema.ReloadPlan(changes=[Difference(("vrrp_instances", "V", "priority"), "1", "2")])
OTHER_NODES = Configuration(global_defs=GlobalDefs(directors=Directors(("192.0.2.9",))))


@pytest.fixture(autouse=True)
def _fewer_polls(monkeypatch):
    for name in "MIN_POLL_S", "POLL_S":
        monkeypatch.setattr(participant, name, 1.0)


class Node:
    """Replaces a daemon, with a separate object for each component. ``on_command`` runs before each command of a peer."""

    starting = stopping = breaks = is_cut_off = False
    components = MappingProxyType({})
    plain_reloads, differs_in = 0, ()
    configuration, candidate, plan, reloaded = OLD, LoadResult(NEW), schema.ReloadPlan(), schema.Reloaded()
    access_digest, keys, restored_lists = access_digest(OLD), KEYS, MappingProxyType({})
    options = SimpleNamespace(file="file")
    log = report = report_rejected_file = on_command = staticmethod(lambda *_: None)
    history_store = SimpleNamespace(add=log)

    def __init__(self, name, nodes):
        self.name, self.nodes, self.applied, self.unrestorable = name, nodes, [], []
        self.balancer_messages = []
        self.reload_lock, self.participant = asyncio.Lock(), Participant(self)
        self.rollback_store = Mock(fallback=lambda: self, was_unaffected=False)
        self.rollback_store.require_saved = AsyncMock()

    def find(self, kind):
        components = {
            ClusterKeys: SimpleNamespace(loaded=KEYS, planned=lambda _: self.keys),
            DigestPublisher: SimpleNamespace(access_digest=self.access_digest),
            VrrpComponent: SimpleNamespace(send_to_peers=self._send_to_peers),
        }
        return components[kind]

    def existing(self, _balancer):
        return SimpleNamespace(send=self.balancer_messages.append)

    def start_task(self, work, _):
        return asyncio.create_task(work)

    async def snapshot(self, age_s=0.0):
        health = DOWN if self.breaks and self.configuration is NEW else {}
        peers = tuple(replace(PEER, name=each.name, differs_in=each.differs_in) for each in self.nodes)
        role = router(state="MASTER" if self.name == "a" else "BACKUP")
        return node(
            service(server(1, **health)), balancer={"directors": peers}, router_id=self.name, cluster_commands=True, **role
        )

    async def read_candidate(self, source, *, force):
        self.source, self.is_forced = source, force
        return self.candidate

    async def plan_candidate(self, *_, run_checks, run_scripts=False):
        self.has_run_checks = run_checks
        return self.plan

    async def apply_unconfirmed(self, candidate):
        self.configuration = candidate.configuration
        self.applied.append(elapsed_s())
        return self.reloaded

    async def restore_fallback(self, _):
        self.configuration = OLD
        return schema.Reloaded()

    async def _send_to_peers(self, command, _, peers=()):
        others = [each for each in self.nodes if each is not self and (not peers or each.name in peers)]
        return [PeerOutcome(each.name, each.name, await each.respond(command)) for each in others]

    async def respond(self, command):
        await asyncio.sleep(0)
        self.on_command(command)
        return Outcome("unreachable") if self.is_cut_off else Outcome(reload=self.participant.execute(command))

    async def reload(self, *, previous=False, kind=schema.VerifiedReload, **options):
        """Lead a change or, with ``previous``, do the daemon's own rollback."""
        if previous:
            self.plain_reloads += 1
            return await self.restore_fallback(None)
        self.leader = Coordinator(self, self.participant, "anna", kind(all_nodes=True, **options))
        await self.leader.run()
        return self.leader.report.describe()

    async def decide(self, awaited, refusal=""):
        """Act as the command, and return the nodes that had applied something meanwhile."""
        await asyncio.sleep(1)
        while self.leader.report.awaits is not awaited:
            await asyncio.sleep(1)
        self.leader.decide(refusal)
        return "".join(each.name for each in self.nodes if each.applied)


def cluster():
    nodes = []
    nodes += [Node(name, nodes) for name in "abc"]
    return nodes


def changed(nodes):
    return "".join(each.name for each in nodes if each.configuration is NEW)


@on_virtual_clock
async def test_backups_are_verified_before_the_master_and_a_second_change_follows():
    a, b, c = nodes = cluster()
    assert (await a.reload(), changed(nodes)) == ("Applied: verified on a, b, c", "abc")
    assert b.applied[0] + 4 <= c.applied[0] + 2 <= a.applied[0] <= elapsed_s() - 8
    assert all(each.has_run_checks for each in nodes)
    assert [each.balancer_messages for each in nodes] == [[RunChangedChecks()]] * 3
    assert await b.reload() == "Applied: verified on b, a, c"
    assert [(each.rollback_store.confirm.call_count, each.rollback_store.reject.called) for each in nodes] == [(2, False)] * 3


@pytest.mark.parametrize(
    ("attribute", "value", "result", "is_rejected"),
    [
        ("is_cut_off", True, "Refused: c: unreachable", False),
        ("starting", True, "Refused: c: the daemon is starting", False),
        ("candidate", LoadResult(error="fatal"), "Refused: c: fatal", False),
        ("candidate", LoadResult(OTHER_NODES), "Refused: c: directors cannot change in a reload of all nodes", True),
        ("candidate", LoadResult(OLD), "Refused: the files of a and c differ in global_defs:", True),
        ("plan", schema.ReloadPlan(outages=["x"], failed_trials=["y", "z"]), "Refused: c: x; y; and 1 more", True),
        ("plan", schema.ReloadPlan(problems=["x"], rejections=["y", "z"], existing_problems=["y"]), "Refused: c: x; z", True),
        ("reloaded", schema.Reloaded(problems=["port in use"]), "Rolled back: c: port in use", True),
        ("reloaded", None, "Rolled back: c: internal error", True),
        ("breaks", True, "Rolled back: c: [192.0.2.80]:tcp:80 has no real server", True),
    ],
)
@on_virtual_clock
async def test_failure_on_a_backup_leaves_the_master_unchanged(attribute, value, result, is_rejected):
    a, _, c = nodes = cluster()
    setattr(c, attribute, value)
    assert (await a.reload()).startswith(result)
    assert (changed(nodes), a.applied, c.rollback_store.reject.called) == ("", [], is_rejected)


@pytest.mark.parametrize(
    ("action", "result", "expected"),
    [("plan", "Refused", ""), ("apply", "Incomplete", ""), ("confirm", "Incomplete: the change is not confirmed on c", "ab")],
)
@on_virtual_clock
async def test_node_that_is_cut_off_rolls_back_by_itself(action, result, expected):
    a, _, c = nodes = cluster()
    c.on_command = lambda command: command.action == action and setattr(c, "is_cut_off", True)
    assert (await a.reload()).startswith(result)
    await asyncio.sleep(11)
    assert changed(nodes) == expected


@on_virtual_clock
async def test_change_that_needs_another_procedure_is_not_copied():
    a, _, _ = cluster()
    a.candidate = LoadResult(OTHER_NODES)
    assert await VerifiedReloads(a).prepare_copy(schema.PrepareCopy()) == schema.SharedFiles([])


@on_virtual_clock
async def test_members_are_not_listed_during_a_change_that_may_be_rolled_back():
    a, _, _ = cluster()
    reloads = VerifiedReloads(a)
    assert reloads.members().addresses == a.configuration.directors.addresses
    reloads.participant.execute(ReloadCommand(1, ReloadAction.PLAN, "anna"))
    with pytest.raises(ControlError, match="a reload by anna is in progress"):
        reloads.members()


@on_virtual_clock
async def test_removal_of_the_directors_is_refused():
    a, _, _ = cluster()
    a.configuration = OTHER_NODES
    assert (await a.reload()).startswith("Refused: a: directors cannot change in a reload of all nodes")


@on_virtual_clock
async def test_short_silence_is_tolerated():
    a, _, c = cluster()
    c.on_command = lambda _: setattr(c, "is_cut_off", 3 < elapsed_s() < 8)
    assert (await a.reload()).startswith("Applied")


@on_virtual_clock
async def test_plain_reload_is_not_rolled_back():
    a, b, c = nodes = cluster()
    c.on_command = lambda command: command.action == "apply" and setattr(b, "plain_reloads", 1)
    assert (await a.reload()).startswith("Incomplete: b: another reload")
    assert (changed(nodes), b.rollback_store.reject.called) == ("b", False)


@on_virtual_clock
async def test_rollback_that_cannot_restore_a_file_is_incomplete():
    a, b, _ = cluster()
    a.breaks, b.unrestorable = True, ["password"]
    assert (await a.reload()).endswith("no complete rollback is confirmed on b")


@on_virtual_clock
async def test_list_that_changes_after_the_trials_is_not_applied(tmp_path):
    a, b, _ = nodes = cluster()
    for each in nodes:
        each.candidate = LoadResult(Configuration(global_defs=GlobalDefs(deny_file=str(tmp_path / "list"))))
    b.on_command = lambda command: command.action == "apply" and (tmp_path / "list").touch()
    assert ((await a.reload()).endswith("list has changed since the trials"), b.applied) == (True, [])


@on_virtual_clock
async def test_two_operators_at_once_do_not_mix_their_changes():
    a, b, _ = nodes = cluster()
    results = await asyncio.gather(a.reload(), b.reload())
    assert ([result.endswith("is in progress") for result in results], changed(nodes)) == ([True, True], "")


@on_virtual_clock
async def test_existing_difference_and_existing_errors_prevent_no_change_but_the_result_is_incomplete():
    a, b, _ = cluster()
    b.configuration = OLD
    b.candidate = LoadResult(OLD, ignored_errors="typo")
    a.configuration = NEW
    assert await a.reload() == "Incomplete: in effect on a, b, c; a and b still differ in global_defs"


@on_virtual_clock
async def test_list_that_has_changed_on_only_one_node_is_refused(tmp_path):
    a, _, _ = nodes = cluster()
    for each in nodes:
        (denied := tmp_path / each.name).write_text("192.0.2.1\n")
        each.configuration = Configuration(global_defs=GlobalDefs(deny_file=str(denied)))
        each.candidate, each.access_digest = LoadResult(each.configuration), access_digest(each.configuration)
    (tmp_path / "a").write_text("192.0.2.2\n")
    assert (await a.reload()).startswith("Refused: the files of a and b differ in access: copy deny_file and allow_file")
    for each in nodes:
        (tmp_path / each.name).write_text("192.0.2.2\n")
    assert await a.reload() == "Applied: verified on a, b, c"


@on_virtual_clock
async def test_repeated_commands_have_no_effect():
    a, b, _ = cluster()
    commands = []
    b.on_command = commands.append
    await a.reload()
    commands.append(replace(commands[0], action=ReloadAction.ABORT))
    assert {b.participant.execute(command).phase for command in commands} == {Phase.CONFIRMED}
    assert b.participant.execute(ReloadCommand(1, ReloadAction.APPLY)) == NodeProgress(supports_options=True)


def test_response_with_a_long_reason_fits_in_a_datagram():
    tags, text = (2**32 - 1,) * len(Section), "x" * 5000
    progress = NodeProgress(Phase.ROLLING_BACK, text, 2**31, True, tags, tags, True, text, text, tags[:2])
    response = cluster_command.CommandResponse(1, 1, Outcome(reload=progress))
    assert len(cluster_command.encode(response, b"k", "192.0.2.1", "192.0.2.2")) < hello.MAX_HELLO


def test_long_refusal_of_a_peer_keeps_its_advice():
    response = cluster_command.CommandResponse(1, 1, Outcome(reload=NodeProgress(reason=f"{'x' * 5000}; fix that")))
    message = cluster_command.encode(response, b"k", "192.0.2.1", "192.0.2.2")
    assert "x…; fix that".encode() in message


def with_clients(target, attempts):
    """Give the service of a node the ``attempts`` of its current configuration."""
    plain = target.snapshot

    async def snapshot(age_s=0.0):
        result = await plain()
        (shown,) = result.balancer.services
        shown = replace(shown, recent_attempts=attempts[target.configuration])
        times = {"started_at": -1.0, "reloaded_at": 0.0, "taken_at": elapsed_s()}
        return replace(result, balancer=replace(result.balancer, services=(shown,)), **times)

    target.snapshot = snapshot


@on_virtual_clock
async def test_change_waits_until_the_master_has_a_baseline_after_the_last_reload():
    a, b, _ = cluster()
    with_clients(a, {OLD: 9, NEW: 9})
    assert await a.reload() == "Applied: verified on a, b, c"
    assert b.applied[0] >= 8


@on_virtual_clock
async def test_result_names_a_service_that_is_no_longer_measured():
    a, b, _ = cluster()
    with_clients(a, {OLD: 9, NEW: None})
    caveat = "on a, the success of the clients of [192.0.2.80]:tcp:80 is no longer measured"
    assert await b.reload() == f"Applied: in effect on b, a, c; {caveat}"


@on_virtual_clock
async def test_untried_change_is_applied_and_named_but_never_called_verified():
    a, b, _ = cluster()
    a.plan = b.plan = schema.ReloadPlan(untried=["V notify master"])
    assert await a.reload() == "Applied: in effect on a, b, c; on a and b, Relevo could not try V notify master"
    assert [line for line in a.leader.report.progress if line.endswith(("verified", "in effect"))] == [
        "b: in effect",
        "c: verified",
        "a: in effect",
    ]


@on_virtual_clock
async def test_command_on_a_backup_shows_the_impact_on_the_master():
    a, b, c = cluster()
    a.plan = c.plan = schema.ReloadPlan(steps=[Step(StepAction.REMOVE_ADDRESS, "192.0.2.9", breaks="its connections end")])
    await b.reload()
    impacts = [line for line in b.leader.report.progress if "impact" in line]
    assert impacts == ["a: client impact: remove address 192.0.2.9 (its connections end)"]


@on_virtual_clock
async def test_force_accepts_a_failed_trial_but_no_outage():
    a, _, c = cluster()
    c.plan = schema.ReloadPlan(failed_trials=["x fails"])
    assert await a.reload() == "Refused: c: x fails; fix that, or accept it with --force"
    assert await a.reload(force=True) == "Applied: in effect on a, b, c; on c, --force has accepted that x fails"
    assert c.is_forced
    c.plan = schema.ReloadPlan(outages=["y stops"])
    assert await a.reload(force=True) == "Refused: c: y stops; if that is intended, use a plain reload"


@pytest.mark.parametrize(
    ("refusal", "result"),
    [("", "Applied: verified on b, a, c; removed [192.0.2.80]:tcp:80 on a, which may have had clients"), ("no", "Refused: no")],
)
@on_virtual_clock
async def test_nothing_is_applied_before_the_answer_about_a_service_with_clients(refusal, result):
    a, b, _ = nodes = cluster()
    for each in nodes:
        each.candidate = LoadResult(EMPTY)
    with_clients(a, {OLD: 9, EMPTY: 9})
    assert await asyncio.gather(b.reload(asks=True), b.decide(schema.Awaited.ANSWER, refusal)) == [result, ""]


@pytest.fixture
def live_file(monkeypatch):
    """Return the files that every node has on its disk. The candidates have none."""
    texts = SourceFiles([SourceFile("file", "old")])
    monkeypatch.setattr(participant, "load_async", AsyncMock(return_value=LoadResult(texts=texts)))
    return texts.files


@on_virtual_clock
async def test_only_the_peers_read_staged_files_and_all_are_confirmed_after_their_installation():
    a, _, _ = nodes = cluster()
    results = await asyncio.gather(a.reload(stage=5), a.decide(schema.Awaited.INSTALLATION))
    assert results == ["Applied: verified on a, b, c", "abc"]
    assert [each.source.stage for each in nodes] == [0, 5, 5]


@pytest.mark.parametrize("is_installed", [False, True])
@on_virtual_clock
async def test_killed_command_causes_a_rollback_and_only_an_installed_file_stays_rejected(live_file, is_installed):
    a, b, _ = nodes = cluster()
    b.rollback_store.unconfirmed.texts = {}
    if is_installed:
        live_file.clear()
    assert await a.reload(stage=5) == "Rolled back: the command has not provided the installation within 30 s"
    assert (changed(nodes), b.rollback_store.withdraw.called) == ("", not is_installed)


@pytest.mark.usefixtures("live_file")
@on_virtual_clock
async def test_rollback_of_all_nodes_needs_equal_previous_configurations_and_has_no_trials():
    a, _, c = nodes = cluster()
    for each in nodes:
        each.configuration, each.candidate, each.plan = NEW, LoadResult(OLD), ONE_CHANGE
        each.rollback_store.previous.return_value.lists = {}
    c.candidate = LoadResult(NEW)
    assert (await a.reload(kind=schema.ClusterRollback)).startswith("Refused: the previous configurations of a and c differ")
    c.candidate, c.plan = LoadResult(OLD), schema.ReloadPlan(rejections=["cannot read the key"])
    assert (await a.reload(kind=schema.ClusterRollback)).startswith("Refused: c: cannot read the key; fix that, or run")
    c.plan = ONE_CHANGE
    assert (await a.reload(kind=schema.ClusterRollback), changed(nodes)) == ("Applied: rolled back on a, b, c", "")
    assert [(each.has_run_checks, each.rollback_store.confirm.called) for each in nodes] == [(False, False)] * 3


@on_virtual_clock
async def test_new_key_that_differs_between_the_nodes_is_refused():
    a, _, c = nodes = cluster()
    for each in nodes:
        each.keys = KEYS | {"secondary_key": Key(b"other" if each is c else b"new")}
    assert (await a.reload()).startswith("Refused: the files of a and c differ in keys: copy the key files")
    c.keys = a.keys
    assert await a.reload() == "Applied: verified on a, b, c"


@pytest.mark.parametrize(("candidate", "unaffected"), [(OLD, "ac"), (NEW, "")], ids=["node-specific", "catching up"])
@on_virtual_clock
async def test_only_a_node_specific_change_leaves_the_other_nodes_nothing_to_roll_back(candidate, unaffected):
    a, b, _ = nodes = cluster()
    for each in nodes:
        each.configuration, each.candidate = candidate, LoadResult(candidate)
    b.configuration, b.plan = OLD, ONE_CHANGE
    assert (await a.reload()).startswith("Applied")
    assert "".join(each.name for each in nodes if each.rollback_store.mark_as_unaffected.called) == unaffected
