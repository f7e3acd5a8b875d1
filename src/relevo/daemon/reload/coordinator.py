"""Leads the nodes through a verified reload, as a two-phase commit. Without ``--all-nodes``, this node is the only one.

    1. poll all nodes                      an absent or busy node ends the command before any change
    2. plan on all nodes                   the planned configurations must agree
    3. await the operator's answer         only without ``--yes``, if the change removes something that may have clients
    4. apply and verify, node by node      the backups first; a verified node continues to watch
    5. await the installation              only with ``--copy``, whose files have only been staged so far
    6. confirm on all nodes                or abort on all nodes, after any failure in steps 2 to 5

No node is confirmed before all are verified. The nodes can therefore end with different configurations only if one fails or is
reloaded by hand during the command. Their hellos then report the difference.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Collection, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.api.schema import Awaited, ClusterRollback, SharedPeer, Verification, VerificationResult, VerifiedReload
from relevo.daemon.component import Daemon
from relevo.daemon.reload.participant import Participant, now, poll_delay_s
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.errors import ControlError
from relevo.model.cluster_commands import MAY_HAVE_ARRIVED, NodeProgress, Phase, ReloadAction, ReloadCommand
from relevo.model.readiness import FROM_TEXT, Section
from relevo.node.cluster.cluster_command import MAX_TEXT
from relevo.non_utf8 import escape_line, truncate
from relevo.observe.event_history import EventKind, EventState
from relevo.observe.wording import pluralise
from relevo.reload.reload_phases import FINAL

SILENCE_LIMIT_S: Final = 6.0
"""Seconds without a response after which a node is considered lost. A reload may restart its VRRP process."""
STEP_LIMIT_S: Final = 180.0
"""Timeout for one step. It exceeds the limits that each node has for reading a file and for a missing result."""
AWAIT_LIMITS_S: Final = {Awaited.ANSWER: 120.0, Awaited.INSTALLATION: 30.0}
"""A command that has been killed blocks other verified reloads for this long."""
_UNVERIFIED: Final = (Phase.VERIFYING, Phase.VERIFIED)
"""The phases that a rollback passes without any verification."""
_FAILED: Final = (None, Phase.ROLLING_BACK, Phase.ROLLED_BACK, Phase.NOT_APPLIED, Phase.ABANDONED)


class _Node(msgspec.Struct, eq=False):
    name: str
    address: str  # empty for this node
    responded_at: float
    progress: NodeProgress = NodeProgress()
    error: str = ""  # why the last command had no response
    may_have_applied: bool = False

    @property
    def is_lost(self) -> bool:
        return bool(self.error) and now() - self.responded_at >= SILENCE_LIMIT_S

    @property
    def has_ended(self) -> bool:
        return self.is_lost or self.progress.phase in (None, *FINAL)

    @property
    def has_previous_configuration(self) -> bool:
        """A node that has restarted does not know the change, and has not loaded its unconfirmed file."""
        if self.progress.phase is Phase.ABANDONED:
            return False
        return not self.may_have_applied or self.progress.phase in (None, Phase.NOT_APPLIED, Phase.ROLLED_BACK)

    @property
    def failure(self) -> str:
        if self.is_lost:
            return f"{self.name}: {self.error}"
        if self.progress.phase in _FAILED and not self.error:
            return f"{self.name}: {self.progress.reason or 'the daemon has restarted'}"
        return ""


class Coordinator:
    """One change. ``report`` has its progress, and finally its result."""

    def __init__(self, daemon: Daemon, participant: Participant, by: str, request: VerifiedReload) -> None:
        self.report = Verification(secrets.randbits(48))
        self._daemon = daemon
        self._participant = participant
        self._by = by
        self._request = request
        self._is_rollback = isinstance(request, ClusterRollback)
        self._all_nodes = request.all_nodes or self._is_rollback
        self._nodes: list[_Node] = []
        self._refusal = ""

    def decide(self, refusal: str) -> None:
        """End the wait for the command. A refusal also aborts a change that is not waiting."""
        self._refusal = self._refusal or refusal
        self.report.awaits = None

    async def find_nodes(self) -> list[SharedPeer]:
        """Return the peers. Raise ``ControlError`` unless every node can take part."""
        snapshot = await self._daemon.snapshot()
        self._nodes = [_Node(snapshot.router_id, "", now())]
        if self._all_nodes:
            if not snapshot.cluster_commands:
                raise ControlError("a command for all nodes needs directors and directors_key in global_defs")
            self._by = truncate(f"{self._by} on {snapshot.router_id}", MAX_TEXT)
            poll = self._command(ReloadAction.POLL)
            outcomes = await self._daemon.find(VrrpComponent).send_to_peers(poll, time.monotonic())
            for peer in (each for each in outcomes if each.address not in self._request.absent):
                progress = peer.outcome.reload or NodeProgress()
                self._nodes.append(_Node(peer.name or peer.address, peer.address, now(), progress, peer.outcome.error))
        await self._send(self._nodes[0], ReloadAction.POLL)
        for node in self._nodes:
            if node.error:
                raise ControlError(f"{node.name}: {node.error.removesuffix(MAY_HAVE_ARRIVED)}; {self._without_peer()}")
            if node.progress.reason:
                raise ControlError(f"{node.name}: {node.progress.reason}")
        equal = {peer.name for peer in snapshot.balancer.directors[1:] if FROM_TEXT.isdisjoint(peer.differs_in or ())}
        peers = self._nodes[1:]
        return [SharedPeer(node.address, node.name, node.name in equal) for node in peers]

    def _without_peer(self) -> str:
        if self._is_rollback:
            return "nothing was changed; run relevo reload --rollback on each node that is up"
        return "nothing was changed; if it cannot wait, run relevo reload --verify on the master, and this command there later"

    async def run(self) -> None:
        try:
            await self.find_nodes()
        except ControlError as error:
            self._end(VerificationResult.REFUSED, str(error))
            self._daemon.history_store.add(EventKind.REQUEST, "reload", EventState.REFUSED, f"{self._by}: {self.report.reason}")
            return
        try:
            await self._plan()
            if self._request.asks and self.report.removals:
                await self._await_command(Awaited.ANSWER)
            for node in sorted(self._nodes, key=lambda node: node.progress.is_active):
                await self._apply(node)
            if self._request.stage:
                await self._await_command(Awaited.INSTALLATION)
        except ControlError as error:
            await self._abort(str(error))
        else:
            await self._confirm()

    async def _plan(self) -> None:
        """Wait for every plan, even after one has failed, so that each node records its file as rejected."""

        def have_planned() -> bool:
            return all(node.failure or node.progress.phase is Phase.PLANNED for node in self._nodes)

        await self._repeat(ReloadAction.PLAN, self._nodes, have_planned)
        local, *peers = self._nodes
        self.report.plan = self._participant.plan
        removing = (node for node in self._nodes if node.progress.busy_removals)
        self.report.removals = [escape_line(f"{node.progress.busy_removals} on {node.name}") for node in removing]
        self.report.progress += (escape_line(line) for peer in peers if not peer.failure for line in _describe_plan(peer, local))
        self._require_no_failure()
        for peer in peers:
            if sections := _new_differences(local.progress, peer.progress):
                self.report.nodes_differ = True
                raise ControlError(self._describe_difference(f"{local.name} and {peer.name}", sections))

    def _describe_difference(self, nodes: str, sections: list[Section]) -> str:
        difference = f"{nodes} differ in {', '.join(sections)}"
        if self._is_rollback:
            return f"the previous configurations of {difference}: run relevo reload --rollback on the nodes that need it"
        if sections == [Section.KEYS]:
            return f"the files of {difference}: copy the key files to every node, which --copy does not do"
        if sections == [Section.ACCESS]:
            return f"the files of {difference}: copy deny_file and allow_file to every node, which --copy does not do"
        if self._request.stage:
            return f"the files of {difference}: make the same change in the files that are not copied"
        return f"the files of {difference}: make the same change on every node, or use --copy"

    async def _await_command(self, awaited: Awaited) -> None:
        limit_s = AWAIT_LIMITS_S[awaited]
        ends = now() + limit_s

        def has_decided() -> bool:
            self._require_no_failure()
            if self.report.awaits is not None and now() >= ends:
                raise ControlError(f"the command has not provided the {awaited} within {limit_s:g} s")
            return self.report.awaits is None

        self.report.awaits = awaited
        try:
            await self._repeat(ReloadAction.POLL, (), has_decided)
        finally:
            self.report.awaits = None

    async def _apply(self, target: _Node) -> None:
        def are_verified() -> bool:
            self._require_no_failure()
            if any(node.error for node in self._nodes):
                return False
            return all(node.progress.phase is Phase.VERIFIED for node in self._nodes if node.may_have_applied)

        target.may_have_applied = True
        await self._repeat(ReloadAction.APPLY, [target], are_verified)

    async def _confirm(self) -> None:
        await self._conclude(ReloadAction.CONFIRM)
        if others := [node for node in self._nodes if node.progress.phase is not Phase.CONFIRMED]:
            causes = "; ".join(node.failure or node.name for node in others)
            self._end(VerificationResult.INCOMPLETE, f"the change is not confirmed on {causes}")
            return
        names = ", ".join(node.name for node in self._nodes)
        caveats = list(self._caveats())
        differences = list(self._remaining_differences())
        done = f"in effect on {names}" if caveats or differences else f"verified on {names}"
        if self._is_rollback:
            changed = ", ".join(node.name for node in self._nodes if node.progress.changes)
            done = f"rolled back on {changed}" if changed else f"nothing to roll back on {names}"
        removals = (f"removed {each}, which may have had clients" for each in self.report.removals)
        self.report.nodes_differ = bool(differences)
        result = VerificationResult.INCOMPLETE if differences else VerificationResult.APPLIED
        self._end(result, "; ".join((done, *removals, *caveats, *differences)))

    def _caveats(self) -> Iterator[str]:
        """Describe why the change cannot be called verified."""
        for reason in dict.fromkeys(node.progress.reason for node in self._nodes if node.progress.reason):
            names = [node.name for node in self._nodes if node.progress.reason == reason]
            yield reason if len(names) == len(self._nodes) else f"on {' and '.join(names)}, {reason}"

    def _remaining_differences(self) -> Iterator[str]:
        """Describe the differences that existed before. They do not prevent a change."""
        local, *peers = self._nodes
        for peer in peers:
            if sections := [section for section, _, new in _compare(local.progress, peer.progress) if new[0] != new[1]]:
                yield f"{local.name} and {peer.name} still differ in {', '.join(sections)}"

    async def _abort(self, cause: str) -> None:
        await self._conclude(ReloadAction.ABORT)
        if others := [node.name for node in self._nodes if not node.has_previous_configuration]:
            self._end(VerificationResult.INCOMPLETE, f"{cause}; no complete rollback is confirmed on {', '.join(others)}")
        elif any(node.may_have_applied for node in self._nodes):
            self._end(VerificationResult.ROLLED_BACK, cause)
        else:
            self._end(VerificationResult.REFUSED, cause)

    async def _conclude(self, action: ReloadAction) -> None:
        try:
            await self._repeat(action, self._nodes, lambda: all(node.has_ended for node in self._nodes))
        except ControlError as error:
            self.report.progress.append(str(error))

    async def _repeat(self, action: ReloadAction, targets: Collection[_Node], is_done: Callable[[], bool]) -> None:
        """Send an action to ``targets`` until ``is_done``. The other nodes are polled, which renews their leases."""
        started = now()
        while now() < started + STEP_LIMIT_S:
            await asyncio.gather(*(self._send(node, action if node in targets else ReloadAction.POLL) for node in self._nodes))
            if is_done():
                return
            await asyncio.sleep(poll_delay_s(started))
        raise ControlError(f"the step '{action}' did not finish within {STEP_LIMIT_S:g} s")

    async def _send(self, node: _Node, action: ReloadAction) -> None:
        try:
            progress = await self._execute(node, self._command(action))
        except ControlError as error:
            node.error = str(error)
            return
        is_hidden = self._is_rollback and progress.phase in _UNVERIFIED
        if progress.phase not in (None, node.progress.phase) and not is_hidden:
            lines = map(escape_line, _describe_progress(node, progress))
            self.report.progress += [line for line in lines if line not in self.report.progress]  # a phase may recur
        node.progress, node.error, node.responded_at = progress, "", now()

    async def _execute(self, node: _Node, command: ReloadCommand) -> NodeProgress:
        if not node.address:
            return self._participant.execute(replace(command, stage=0), all_nodes=self._all_nodes)
        (peer,) = await self._daemon.find(VrrpComponent).send_to_peers(command, time.monotonic(), (node.address,))
        if peer.outcome.reload is None:
            raise ControlError(peer.outcome.error)
        return peer.outcome.reload

    def _command(self, action: ReloadAction) -> ReloadCommand:
        is_node_specific = action is ReloadAction.CONFIRM and self._is_node_specific()
        options = self._request.stage, self._request.force, self._is_rollback, is_node_specific
        is_on_all_nodes = self._all_nodes and all(node.may_have_applied for node in self._nodes)
        return ReloadCommand(self.report.change, action, self._by, *options, is_on_all_nodes, self._request.absent)

    def _is_node_specific(self) -> bool:
        """A node without changes then has nothing to roll back. After any other change, it had only been ahead of its peers."""
        plans = [node.progress for node in self._nodes]
        if any(plan.sections_before != plan.sections_after or len(set(plan.keys)) > 1 for plan in plans):
            return False
        return any(plan.changes for plan in plans)

    def _require_no_failure(self) -> None:
        if self._daemon.stopping:
            raise ControlError("the daemon is stopping")
        if self._refusal:
            raise ControlError(self._refusal)
        for node in self._nodes:
            if node.failure:
                raise ControlError(node.failure)

    def _end(self, result: VerificationResult, reason: str) -> None:
        self.report.result, self.report.reason = result, escape_line(reason)


def _describe_plan(peer: _Node, local: _Node) -> Iterator[str]:
    """The command prints the whole plan of this node. That of a peer differs if it is master, or has missed a change."""
    plan = peer.progress
    if (plan.changes, plan.summary) != (local.progress.changes, local.progress.summary):
        yield f"{peer.name}: {pluralise(plan.changes, 'change')}{plan.summary and f' in {plan.summary}'}"
    if plan.impact:
        yield f"{peer.name}: client impact: {plan.impact}"


def _describe_progress(node: _Node, progress: NodeProgress) -> Iterator[str]:
    if progress.phase is Phase.VERIFIED:
        yield f"{node.name}: {'in effect' if progress.reason else progress.phase}"  # the result gives the reason
    elif progress.phase in _FAILED and progress.reason and progress.reason != node.progress.reason:
        yield f"{node.name}: {progress.phase}: {progress.reason}"
    elif progress.phase is Phase.ROLLED_BACK:
        yield f"{node.name}: {progress.phase}"


def _new_differences(ours: NodeProgress, theirs: NodeProgress) -> list[Section]:
    """Return the sections in which two nodes would differ, unless neither of them changes that section."""
    return [section for section, old, new in _compare(ours, theirs) if new[0] != new[1] and new != old]


def _compare(ours: NodeProgress, theirs: NodeProgress) -> Iterator[tuple[Section, tuple[int, int], tuple[int, int]]]:
    """Yield each section with the digests of the two nodes before and after the change."""
    before = zip(ours.sections_before, theirs.sections_before, strict=False)  # another release may have more sections
    after = zip(ours.sections_after, theirs.sections_after, strict=False)
    for section, old, new in zip(Section, before, after, strict=False):
        if section is Section.KEYS and len(ours.keys) == len(theirs.keys) == 2:
            yield section, (ours.keys[0], theirs.keys[0]), (ours.keys[1], theirs.keys[1])
        else:
            yield section, old, new
