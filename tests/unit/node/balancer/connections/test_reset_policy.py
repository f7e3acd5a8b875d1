"""Which servers keep their connections while checks fail, for any timing of a link flap, and what ends the retention."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model import Endpoint, GlobalDefs, Protocol, ServerMode, ServerOverride, Sysctl
from relevo.model.server_states import Failure
from relevo.model.sysctls import EXPIRE_NODEST_CONN
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.effects import Effect, ReconcileTable, StartProbe
from relevo.node.balancer.inputs import ProbeFinished, UseConfiguration, UseOverrides
from tests.unit.node.balancer.scenario import NAME, at, configuration_of, server, service, tcp

TIMEOUT_S = 3.0
SORRY = Endpoint("10.0.0.99", 80)
Fault = Callable[[int, float], Failure | None]
"""Returns the failure of a probe, given the server's number and the probe's start time."""


class Pool:
    """Three servers on a virtual clock. ``reset_at`` records when the data plane reset the connections of each."""

    def __init__(self, fault: Fault, seed: int = 0, *, timing: dict[str, Any] | None = None, **changes: Any) -> None:
        settings = changes.pop("global_defs", GlobalDefs())
        servers = (server(number, tcp(number, warmup_s=5.0, **timing or {})) for number in (1, 2, 3))
        self.balancer = Balancer(draw=random.Random(seed).random)
        self.now = 0.0
        self.reset_at: dict[int, float] = {}
        self._fault, self._order = fault, count()
        self._probes: list[tuple[float, int, ProbeFinished]] = []
        self.deliver(UseConfiguration(configuration_of(service(*servers, **changes), global_defs=settings)))

    def deliver(self, observed: Any) -> None:
        self._execute(self.balancer.receive(observed, self.now))

    def run(self, until: float) -> dict[int, float]:
        while self.now < until:
            self.now = min(self.balancer.deadline() or until, self._probes[0][0] if self._probes else until, until)
            while self._probes and self._probes[0][0] <= self.now:
                self.deliver(heapq.heappop(self._probes)[2])
            self._execute(self.balancer.expire(self.now))
        return self.reset_at

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, StartProbe):
                failure = self._fault(int(effect.key.server.address[-1]), self.now)
                ends = self.now + (TIMEOUT_S if failure is Failure.TIMEOUT else 0.01)
                heapq.heappush(self._probes, (ends, next(self._order), ProbeFinished(effect.key, Result(failure))))
            elif isinstance(effect, ReconcileTable) and self.now > 10:
                kept = {entry.endpoint for entry in self.balancer.reconciler.desired()[0].servers}
                kept |= {endpoint for _, endpoint in self.balancer.reconciler.retained(frozenset({"expire_nodest_conn"}))}
                self.reset_at = {number: self.now for number in (1, 2, 3) if at(number) not in kept} | self.reset_at


@pytest.mark.parametrize("failure", [Failure.TIMEOUT, Failure.UNREACHABLE])
@pytest.mark.parametrize(
    "changes", [{}, {"sorry_server": SORRY, "quorum": 3}, {"max_unavailable": 50}, {"reset_connections": True}], ids=str
)
def test_link_flap_resets_no_connections(failure: Failure, changes: dict[str, Any]) -> None:
    for seed in range(60):
        chosen = random.Random(seed)
        timing = {"delay_loop_s": chosen.choice((1.0, 3.0, 6.0, 20.0)), "retry": chosen.choice((0, 1, 3))}
        begins, lasts = 20 + 20 * chosen.random(), chosen.choice((1, 4, 10, 10, 25))

        def flap(_: int, now: float, begins: float = begins, lasts: float = lasts) -> Failure | None:
            return failure if begins <= now < begins + lasts else None

        assert Pool(flap, seed, timing=timing, **changes).run(100) == {}, (seed, timing, begins, lasts)


def test_dead_server_is_reset_one_round_after_its_removal() -> None:
    pool = Pool(lambda number, now: Failure.TIMEOUT if number == 1 and now > 20 else None)
    reset_at = pool.run(60)
    left_at = pool.balancer.services.pools[NAME].servers[at(1)].since
    assert reset_at == {1: pytest.approx(left_at + 5 + TIMEOUT_S, abs=0.1)}


@pytest.mark.parametrize(("retry", "delay_s"), [(1, 0), (0, TIMEOUT_S)])
def test_reset_connections_resets_a_dead_server_without_waiting_for_the_next_round(retry: int, delay_s: float) -> None:
    timing = {"delay_loop_s": 30.0, "retry": retry}
    pool = Pool(lambda number, now: Failure.TIMEOUT if number == 1 and now > 20 else None, timing=timing, reset_connections=True)
    reset_at = pool.run(100)
    left_at = pool.balancer.services.pools[NAME].servers[at(1)].since
    assert reset_at == {1: pytest.approx(left_at + delay_s, abs=0.1)}


def test_server_that_does_not_recover_with_the_others_is_reset() -> None:
    pool = Pool(lambda number, now: Failure.TIMEOUT if now > 20 and (number == 1 or now < 200) else None)
    assert pool.run(200) == {}
    assert pool.run(230).keys() == {1}


@pytest.mark.parametrize(("changes", "lost"), [({}, 2), ({"sorry_server": SORRY}, 3)], ids=["alone", "sorry-server"])
@pytest.mark.parametrize("failure", [Failure.STATUS, Failure.SCRIPT_FAILED])
def test_responding_failed_server_is_reset_immediately_if_there_is_an_alternative(
    failure: Failure, changes: dict[str, Any], lost: int
) -> None:
    pool = Pool(lambda _, now: failure if now > 20 else None, **changes)
    reset_at = pool.run(60)
    servers = pool.balancer.services.pools[NAME].servers
    assert len(reset_at) == lost
    assert all(time == servers[at(number)].since for number, time in reset_at.items())


def test_server_removed_by_an_administrator_is_reset_immediately() -> None:
    pool = Pool(lambda _, now: Failure.TIMEOUT if now > 20 else None)
    assert pool.run(60) == {}
    pool.deliver(UseOverrides((ServerOverride(service=NAME, server=str(at(1)), mode=ServerMode.MAINT),)))
    assert pool.reset_at == {1: 60}
    pool.deliver(UseConfiguration(configuration_of(service(server(1), server(3)))))
    pool.deliver(UseOverrides(()))
    assert pool.reset_at.keys() == {1, 2}


@pytest.mark.parametrize(
    "changes", [{"protocol": Protocol.UDP}, {"global_defs": GlobalDefs(lvs_sysctls=(Sysctl("expire_nodest_conn", (1,)),))}]
)
def test_no_retention_for_udp_or_with_expire_nodest_conn(changes: dict[str, Any]) -> None:
    assert len(Pool(lambda _, now: Failure.TIMEOUT if now > 20 else None, **changes).run(60)) == 3


@pytest.mark.parametrize("changes", [{}, {"sorry_server": SORRY, "quorum": 3}], ids=["alone", "sorry-server"])
def test_alpha_servers_retain_connections_until_a_check_fails(changes: dict[str, Any]) -> None:
    pool = Pool(lambda number, _: Failure.STATUS if number == 1 else None, timing={"alpha": True}, **changes)
    runners = pool.balancer.services.checks.runners
    for tenth in range(60):
        pool.run(tenth / 10)
        retained = {endpoint for _, endpoint in pool.balancer.reconciler.retained(frozenset())}
        unchecked = {key.server for key, runner in runners.items() if runner.machine.last is None}
        if unchecked:
            kept = retained | {entry.endpoint for entry in pool.balancer.reconciler.desired()[0].servers}
            assert kept - {SORRY} == {at(2), at(3)} | unchecked
    assert not unchecked
    assert not retained


@pytest.mark.parametrize("is_backup", [False, True], ids=["sorry server", "backup server"])
@pytest.mark.parametrize("failure", [Failure.CONNECTION_REFUSED, None])
def test_substitute_of_a_previous_daemon_is_retained_until_the_first_result(is_backup: bool, failure: Failure | None) -> None:
    substitute = at(2) if is_backup else SORRY
    declared = service(server(1), replace(server(2), backup=True)) if is_backup else service(server(1), sorry_server=SORRY)
    pool = Pool(lambda number, _: failure if number == 1 else None)
    pool.balancer = Balancer(draw=lambda: 0.5)
    pool.deliver(UseConfiguration(configuration_of(declared)))

    def is_kept() -> bool:
        used = {entry.endpoint for entry in pool.balancer.reconciler.desired()[0].servers}
        return substitute in used | {endpoint for _, endpoint in pool.balancer.reconciler.retained(frozenset())}

    assert is_kept()
    for tenth in range(90):
        pool.run(tenth / 10)
        assert is_kept() or failure is None
    assert is_kept() is (failure is not None)


def test_single_writer_does_not_end_the_retention_of_other_services() -> None:
    pool = Pool(lambda _, now: Failure.TIMEOUT if now > 20 else None)
    database = service(server(4), endpoint=Endpoint("192.0.2.2", 5432), single_writer=True)
    pool.deliver(UseConfiguration(configuration_of(*pool.balancer.configuration.virtual_servers, database)))
    assert EXPIRE_NODEST_CONN not in pool.balancer.table.pending_sysctls(shared=False)
    assert pool.run(60) == {}


def weights(pool: Pool) -> dict[Endpoint, int]:
    return {entry.endpoint: entry.weight for entry in pool.balancer.reconciler.desired()[0].servers}


@pytest.mark.parametrize("failure", [Failure.UNAVAILABLE, Failure.LOGIN_FAILED])
def test_server_that_only_rejects_logins_keeps_its_connections_through_a_reload_and_its_recovery(failure: Failure) -> None:
    pool = Pool(lambda number, now: failure if number == 1 and 20 < now < 40 else None, timing={"rise": 3})
    pool.run(39)
    pool.deliver(UseConfiguration(configuration_of(service(*pool.balancer.configuration.virtual_servers[0].real_servers[:2]))))
    assert weights(pool)[at(1)] == 0
    assert 1 not in pool.run(80)
    assert weights(pool)[at(1)] == 1
    assert not pool.balancer.pools[NAME].servers[at(1)].rejects_logins


def test_full_server_loses_its_connections_when_it_fails_otherwise_or_enters_maintenance() -> None:
    failures = {1: Failure.UNAVAILABLE, 2: Failure.UNAVAILABLE}
    pool = Pool(lambda number, _: failures.get(number))
    assert pool.run(30) == {}
    failures[1] = Failure.WRONG_ROLE
    assert pool.run(40).keys() == {1}
    pool.deliver(UseOverrides((ServerOverride(service=NAME, server=str(at(2)), mode=ServerMode.MAINT),)))
    assert pool.reset_at.keys() == {1, 2}


def test_full_server_leaves_the_table_of_a_hashing_scheduler() -> None:
    pool = Pool(lambda number, _: Failure.UNAVAILABLE if number == 1 else None, scheduler="sh")
    pool.run(30)
    assert at(1) not in weights(pool)
