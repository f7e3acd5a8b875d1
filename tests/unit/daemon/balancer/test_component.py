"""The supervisor's side of the balancer process."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any, cast

import msgspec

from relevo.config import compile_text
from relevo.daemon.balancer.component import BalancerPart
from relevo.daemon.balancer.messages import FromWorker, Orders
from relevo.daemon.balancer.worker import BalancerWorker
from relevo.daemon.bgp.messages import SpeakerReport
from relevo.fsm.check import Failure, Result
from relevo.fsm.events import QuorumChanged
from relevo.model import Configuration, Endpoint, Protocol, RealServer, ServerMode, ServerOrder, VirtualServer
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.recorder.ring_buffer import SIZE
from relevo.planes.memory import MemoryPlane
from relevo.planes.registry import Choice
from tests import recordings
from tests.unit.daemon.fake_daemon import House, Told
from tests.unit.node.balancer.test_balancer import at, file, server, service, tcp

CONF = """
virtual_server 192.0.2.1 80 {
    protocol TCP
    discover file /etc/servers
    real_server * 80 {
        %s {
        }
    }
}
"""


class Range:
    """A fake ``ping_group_range``."""

    def __init__(self):
        self.allowed = False

    def allow(self, _group):
        self.allowed = True
        return ""

    def restore(self):
        self.allowed = False


def test_ping_is_allowed_before_servers_with_ping_check_are_discovered(monkeypatch, tmp_path):
    part, groups = BalancerPart(House(tmp_path)), Range()
    monkeypatch.setattr(part, "_echo_range", groups)
    for check, allowed in (("PING_CHECK", True), ("TCP_CHECK", False)):
        part._allow_echo(compile_text(CONF % check, "a.conf").configuration)
        assert groups.allowed is allowed


SERVER = RealServer(endpoint=Endpoint("10.0.0.1", 80))
SERVICE = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(SERVER,))


class Others:
    """A fake for the VRRP and tracker components."""

    masters = ()

    def observed(self) -> tuple[()]:
        return ()


def test_replacement_worker_gets_the_services_that_reloads_removed(tmp_path: Path) -> None:
    """The dead worker may not have removed them yet."""
    part = BalancerPart(House(tmp_path, Others()))
    other = msgspec.structs.replace(SERVICE, endpoint=Endpoint("192.0.2.2", 80))
    for services in ((SERVICE, other), (SERVICE,), ()):
        part.match(Configuration(virtual_servers=services))
    assert cast(Any, part.body()).args[0].removed == {*SERVICE.keys, *other.keys}
    part.match(Configuration(virtual_servers=(other,)))
    assert cast(Any, part.body()).args[0].removed == {*SERVICE.keys}


def test_replacement_worker_and_its_replay_restore_the_table(tmp_path: Path) -> None:
    house = House(tmp_path, Others())
    house.configuration = file(service(*(server(n, tcp(n, alpha=n < 3, retry=0)) for n in (1, 2, 3)), quorum=2, hysteresis=1))
    part = BalancerPart(house)

    async def live(*rounds: set[Endpoint]) -> tuple[list[Endpoint], list[bool]]:
        """Run a worker for some check rounds, each a set of failed servers. Return its table and the replayed quorum states."""
        start, told, plane, memory = cast(Any, part.body()).args[0], Told(), MemoryPlane(), bytearray(SIZE)
        worker = BalancerWorker(start, cast(Any, told), plane, memory)
        for observed in (*start.inputs(), UseConfiguration(start.configuration)):
            worker._feed(observed)
        for dead in rounds:
            probes = worker._recorder.expire(time.monotonic() + 60)  # they are not sent
            worker._finish_probes([(p.key, Result(Failure.REFUSED if p.key.server in dead else None)) for p in probes])
            await worker._reconcile()
        await worker._reconcile()
        cast(Any, worker._timer).cancel()
        worker._engine.close()
        for message in told.sent:
            part.take(msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=FromWorker))
        quorums = recordings.decisions(recordings.segments(balancer=memory), QuorumChanged)
        return sorted(s.server.endpoint for s in (await plane.observe())[0].servers), [quorum.up for quorum in quorums]

    assert asyncio.run(live({at(3)}, set(), {at(2)})) == ([at(1), at(3)], [True])
    assert asyncio.run(live()) == ([at(1), at(3)], [True])


def test_undiscovered_server_is_removed_before_its_maint_override(tmp_path: Path) -> None:
    part, told = BalancerPart(House(tmp_path)), Told()
    part.process = told.as_process()
    part.orders.present = (ServerOrder(SERVICE.name, str(SERVER.endpoint), ServerMode.MAINT),)
    part.hear(UseConfiguration(Configuration(virtual_servers=(msgspec.structs.replace(SERVICE, real_servers=()),))))
    assert [type(message) for message in told.sent] == [UseConfiguration, Orders]


def test_speaker_report_is_forwarded_to_the_balancer(tmp_path: Path) -> None:
    part, worker = BalancerPart(House(tmp_path)), Told()
    part.process = worker.as_process()
    part.hear(SpeakerReport())
    assert worker.sent == [SpeakerReport()]


def test_reload_without_a_balancer_reports_no_prefix_list_problem(tmp_path: Path) -> None:
    """A VRRP-only daemon has no balancer, whichever data plane its host supports."""

    async def work() -> list[str]:
        house = House(tmp_path)
        house.plane = Choice("ebpf", "")
        BalancerPart(house).match(Configuration())
        await asyncio.gather(*house._tasks)
        return house.lines

    assert asyncio.run(work()) == []
