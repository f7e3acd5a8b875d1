"""Applies mistakes to a running site, and lets its clients judge the result.

A change does harm if a client fails, before or after a failover. To find out whether a refused one would have, it is applied with
plain reloads, node by node. It is harmless if these succeed, no client fails, every server keeps its clients, and no node has a
problem, not even after a restart.
"""

from __future__ import annotations

import enum
import re
import shutil
import time
from collections.abc import Collection, Iterator
from random import Random
from typing import Final, NamedTuple

from relevo.model.problem_kinds import Kind
from tests.deployments import events
from tests.deployments.mistakes.generate import Mistake, mistakes_of, shared_text
from tests.deployments.observer import STABLE_S, Observer
from tests.deployments.rules import MARGIN_S
from tests.deployments.site import MASTER_DOWN_S, DeploymentSite, MachineNode
from tests.support.daemon import LIMIT_S
from tests.support.shared_files import SharedFileNode, start_sshd
from tests.support.waiting import wait_until

WHILE_NODES_DIFFER: Final = {Kind.DIRECTORS_DIFFER, Kind.VIPS_DIFFER, Kind.SYNC_INCOMPLETE}
ROLE_RISE: Final = 3
"""The runs of its role check that a new Redis primary needs."""
RESTART_LIMIT_S: Final = 40.0


class Selection(NamedTuple):
    """The mistakes whose description matches ``pattern``, or a sample of ``count`` of them."""

    pattern: str = ""
    count: int = 0
    seed: int = 0

    def of(self, mistakes: list[Mistake]) -> list[Mistake]:
        matching = [mistake for mistake in mistakes if re.search(self.pattern, mistake.description)]
        return Random(self.seed).sample(matching, self.count) if 0 < self.count < len(matching) else matching


class Result(enum.StrEnum):
    VERIFIED = "verified"
    UNVERIFIED = "applied without verification"
    REFUSED = "refused"


class Trial(NamedTuple):
    mistake: str
    result: Result
    harm: str
    """Empty if the change is harmless."""
    message: str
    duration_s: float

    @property
    def is_falsely_verified(self) -> bool:
        return self.result is Result.VERIFIED and bool(self.harm)

    @property
    def is_needlessly_refused(self) -> bool:
        return self.result is Result.REFUSED and not self.harm

    def __str__(self) -> str:
        fault = "FAULT " if self.is_falsely_verified or self.is_needlessly_refused else ""
        return f"{fault}{self.mistake}\n    {self.duration_s:.0f} s: {self.message}\n    {self.harm or 'harmless'}"


class SharingNode(MachineNode, SharedFileNode):
    def write(self, text: str) -> None:
        self.own_file().write_text(text)

    def start_with_own_file(self) -> None:
        SharedFileNode.start(self)

    def forget_changes(self) -> None:
        for file in self.own_file("").glob(".*"):
            file.unlink()
        shutil.rmtree(self.state_dir)


def try_mistakes(site: DeploymentSite, observer: Observer, selection: Selection) -> Iterator[Trial]:
    start_sshd(site)
    text = shared_text({node.name: node.text for node in site.nodes})
    for node in site.nodes:
        node.text = text
    judge = _Judge(site, observer)
    for mistake in selection.of(mistakes_of(text)):
        yield judge.try_mistake(mistake)


class _Judge:
    def __init__(self, site: DeploymentSite, observer: Observer) -> None:
        self._site = site
        self._observer = observer
        self._first_writer = site.writer
        self._is_changed = True
        self._routes: set[tuple[str, str]] = set()  # each client with each server that it reaches

    def try_mistake(self, mistake: Mistake) -> Trial:
        self._restore()
        coordinator = Random(mistake.description).choice(self._site.nodes)
        coordinator.write(mistake.text)
        started = time.monotonic()
        output = coordinator.reload("--all-nodes", "--copy", status=None)
        duration_s = time.monotonic() - started
        *_, message = re.findall(r"^(?:Applied|Refused|Rolled back|Incomplete|relevo): .*", output, re.MULTILINE)
        self._is_changed = not message.startswith(("Refused", "relevo"))
        if message.startswith("Applied"):
            result = Result.VERIFIED if message.startswith("Applied: verified") else Result.UNVERIFIED
            harm = self._failed_client() or self._failed_client_after_failover()
        else:
            result, harm = Result.REFUSED, self._harm_of_plain_reloads(mistake)
        return Trial(mistake.description, result, harm, message, duration_s)

    def _restore(self) -> None:
        """A restart ends every effect of a mistake, so that each trial can be repeated alone."""
        site = self._site
        for node in site.nodes:
            node.write(node.text)
        if not self._is_changed:
            return
        site.stop_nodes()
        if site.writer is not self._first_writer:
            self._switch_over()
        for node in site.nodes:
            node.forget_changes()
            node.host.run("sysctl", "-w", "net.ipv4.ip_forward=1")
        site.start_nodes()
        wait_until(lambda: not self._problem(), LIMIT_S, lambda: f"no node has a problem: {self._problem()}", interval_s=0.5)
        wait_until(lambda: not self._failed_client(), LIMIT_S, self._observer.describe_last_attempts)
        self._routes = self._routes or self._used_routes()
        self._is_changed = False

    def _harm_of_plain_reloads(self, mistake: Mistake) -> str:
        self._restore()
        master = self._site.master()
        for node in sorted(self._site.nodes, key=lambda node: node is master):
            node.write(mistake.text)
            done = node.command("reload")
            self._is_changed |= done.returncode != 1
            if done.returncode:
                node.write(node.text)
                node.command("reload")  # ends the problem of the rejected file
                return f"a plain reload of {node.name} exits with {done.returncode}"
            if harm := self._failed_client(MASTER_DOWN_S + 1) or self._problem(WHILE_NODES_DIFFER):
                return f"after a plain reload of {node.name}, {harm}"
        if lost := self._routes - self._used_routes():
            return f"after plain reloads, {min(lost)[0]} do not reach {min(lost)[1]}"
        return self._problem() or self._failed_client_after_failover() or self._problem_after_restart()

    def _problem_after_restart(self) -> str:
        """A running master keeps what a new daemon cannot obtain, such as a source address."""
        self._site.stop_nodes()
        for node in self._site.nodes:
            node.start_with_own_file()
        ends = time.monotonic() + RESTART_LIMIT_S
        while (problem := self._problem()) and time.monotonic() < ends:
            time.sleep(0.5)
        return problem and f"after a restart, {problem}"

    def _failed_client_after_failover(self) -> str:
        self._site.router.host.run("ip", "neighbour", "flush", "all")
        if failure := self._failed_client():
            return f"once the router's ARP entries have expired, {failure}"
        masters = [node for node in self._site.nodes if node.state() == "MASTER"]
        if self._site.follows_writer:
            self._switch_over()
        elif masters:
            masters[0].stop()
            # With a provider, a stopped master serves or forwards until the VIP has moved. A failed host would not.
            masters[0].host.run("sysctl", "-w", "net.ipv4.ip_forward=0")
            masters[0].host.run("ip", "address", "flush", "to", self._site.vip)
        time.sleep(self._failover_limit_s())
        failure = self._failed_client()
        return failure and f"after a failover, {failure}"

    def _failover_limit_s(self) -> float:
        """A mistake can lengthen the interval of a role check. The switchover is then as slow as the file asks."""
        text = self._site.nodes[0].own_file().read_text() if self._site.follows_writer else ""
        interval = re.search(r"^interval (\S+)$", text, re.MULTILINE)
        return max(MARGIN_S, ROLE_RISE * float(interval[1]) + 1) if interval else MARGIN_S

    def _switch_over(self) -> None:
        former = self._site.writer
        events.promote_replica(self._site)
        former.follow(self._site.writer)

    def _failed_client(self, duration_s: float = STABLE_S) -> str:
        failed = [attempt for attempt in self._observer.next_attempts(duration_s) if not attempt.succeeded]
        return f"{len(failed)} attempts fail, such as one of the {failed[0].client}: {failed[0].error}" if failed else ""

    def _used_routes(self) -> set[tuple[str, str]]:
        return {(attempt.client, attempt.server) for attempt in self._observer.next_attempts(STABLE_S) if attempt.succeeded}

    def _problem(self, expected: Collection[str] = ()) -> str:
        for node in self._site.nodes:
            problems = node.problems()
            if problems is None:
                return f"{node.name} does not respond"
            if kinds := problems.keys() - set(expected):
                return f"{node.name} has the problem {min(kinds)}"
        return ""
