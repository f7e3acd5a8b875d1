"""When the supervisor rebuilds a failed data plane, and when it gives up the VIPs."""

import asyncio
from types import SimpleNamespace

import pytest

from relevo.daemon.balancer import plane_repair
from relevo.daemon.balancer.component import BalancerComponent
from relevo.daemon.balancer.ipc_messages import ReconcileResult
from relevo.daemon.balancer.plane_repair import PlaneRepair
from relevo.daemon.worker_component import WorkerGivenUp
from relevo.node.vrrp.inputs import PlaneFailing
from relevo.planes.registry import Choice
from tests.sim.writer_cluster import configuration
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


@pytest.fixture
def rig(monkeypatch):
    rig = SimpleNamespace(now=100.0, rebuilds=[], states=[])
    monkeypatch.setattr(plane_repair, "time", SimpleNamespace(monotonic=lambda: rig.now))
    monkeypatch.setattr(plane_repair, "STEP_ASIDE_S", 0.0)
    rig.repair = PlaneRepair(
        lambda _: rig.rebuilds.append(rig.now - 100), lambda: rig.states.append((rig.repair.is_failing, rig.repair.has_failed))
    )
    return rig


async def test_lasting_failure_is_rebuilt_with_growing_pauses_and_gives_up_the_vips(rig):
    for _ in range(200):
        rig.repair.record_failure("no pins")
        rig.now += 0.5
    assert rig.rebuilds == [1, 6, 16, 36, 66, 96]
    await async_wait_until(lambda: rig.repair.has_failed, 10)
    rig.repair.record_success()
    assert rig.states == [(True, False), (True, True), (False, False)]
    rig.repair.record_success()
    assert rig.rebuilds[6:] == [100], "one more rebuild replaces the worker that has no sandbox"


async def test_single_failures_are_not_confirmed(rig):
    for _ in range(2):
        rig.repair.record_failure("timed out")
        rig.now += 60
        await asyncio.sleep(0.001)  # a timer that is due would run now
        rig.repair.record_success()
    assert (rig.rebuilds, rig.states) == ([], [(True, False), (False, False)] * 2)


async def test_successful_rebuild_keeps_the_vips(rig):
    for _ in range(2):
        rig.repair.record_failure("no pins")
        rig.now += 1
    rig.repair.record_success()
    await asyncio.sleep(0.001)
    assert (rig.rebuilds, rig.states) == ([1], [(True, False), (False, False)])


FAILING, FAILED, WORKS = PlaneFailing(frozenset("V"), False), PlaneFailing(frozenset("V"), True), PlaneFailing(frozenset(), False)


@pytest.fixture
def balancer(tmp_path):
    daemon = FakeDaemon(tmp_path)
    daemon.configuration = configuration()
    daemon.broadcast = lambda event: daemon.news.append((elapsed_s(), event))
    balancer = BalancerComponent(daemon)
    balancer.restarts = []
    balancer.restart = lambda _: balancer.restarts.append(elapsed_s())
    return balancer


@pytest.mark.parametrize(
    ("plane", "stopping", "restarts"), [("ipvs", False, [1, 6, 16, 21]), ("ipvs", True, []), ("proxy", False, [])]
)
@on_virtual_clock
async def test_vips_are_given_up_5_s_after_each_confirmed_failure(balancer, plane, stopping, restarts):
    balancer.daemon.plane = Choice(plane, "")
    balancer.daemon.stopping = stopping
    for error in ["no pins"] * 7 + [""] * 7 + ["no pins"] * 8:
        balancer.handle_message(ReconcileResult(error))
        await asyncio.sleep(1)
    assert balancer.daemon.news == [(0, FAILING), (6, FAILED), (7, WORKS), (14, FAILING), (20, FAILED)]
    assert balancer.restarts == restarts


@on_virtual_clock
async def test_worker_that_cannot_start_is_a_confirmed_failure(balancer):
    for name in ("web", "balancer", "proxy"):
        balancer.receive(WorkerGivenUp(name))
        await asyncio.sleep(10)
    balancer.handle_message(ReconcileResult(""))
    assert (balancer.daemon.news, balancer.restarts) == ([(10, FAILING), (15, FAILED), (30, WORKS)], [])
