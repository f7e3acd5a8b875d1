"""A recorded balancer whose probes and reconciliation rounds a test runs one by one."""

from typing import NamedTuple

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model import Endpoint, ServerMode, ServerOverride, VirtualAddress, VrrpInstance
from relevo.model.checks import RedisCheck
from relevo.model.server_states import Failure
from relevo.node.balancer.effects import StartProbe
from relevo.node.balancer.inputs import BalancerState, ProbeFinished, TableReconciled, UseConfiguration, UseOverrides
from relevo.node.balancer.table.reconciler import Batch, ObservedTable, Round
from relevo.node.recorder.record_balancer import BalancerRecorder
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import LocalAddresses
from tests.sim.service_host import apply_operation
from tests.unit.node.balancer.scenario import TIMING, VIP, at, configuration_of, server, service

KEY = service().keys[0]
INSTANCE = VrrpInstance(
    name="V", interface="eth0", virtual_router_id=1, addresses=(VirtualAddress(address=VIP.address, prefix_length=32),)
)


def on_port(port, *servers):
    return service(*servers, endpoint=Endpoint(VIP.address, port))


def key_on(port):
    return on_port(port).keys[0]


def database(number, **changes):
    return server(number, RedisCheck(timing=TIMING, connect=at(number), connect_timeout_s=1.0), **changes)


def without_retries(virtual):
    def once(real):
        return replace(real, checks=tuple(replace(check, timing=replace(check.timing, retry=0)) for check in real.checks))

    return replace(virtual, real_servers=tuple(map(once, virtual.real_servers)))


class Outcome(NamedTuple):
    round: Round
    batches: list[Batch]
    reconciled: TableReconciled

    @property
    def operations(self):
        return [operation for batch in self.batches for operation in batch.operations]

    @property
    def ended(self):
        return {endpoint for batch in self.batches for _, endpoint in batch.ended}


class Site:
    """The first failure of a check marks its server down. With ``reconciles``, the table is filled at the start."""

    def __init__(self, *services, state=None, shared=True, reconciles=True, **changes):
        self.now = 0.0
        self.table = {}
        self.recording = bytearray(SIZE)
        self.recorder = BalancerRecorder(state or BalancerState(), self.recording, 0.0, draw=lambda: 0.0, utc=lambda: self.now)
        self.balancer = self.recorder.balancer
        self.reconciler = self.balancer.reconciler
        self._shared = shared
        self.configure(*services, **changes)
        if reconciles:
            self.reconcile()

    def feed(self, observed):
        self.recorder.receive(observed, self.now)
        return self

    def configure(self, *services, **changes):
        return self.feed(UseConfiguration(configuration_of(*map(without_retries, services), **changes)))

    def set_master(self, is_master):
        return self.feed(LocalAddresses(frozenset([VIP.address] if is_master else []), frozenset()))

    def override(self, number, mode=ServerMode.MAINT):
        name = next(iter(self.balancer.pools))
        return self.feed(UseOverrides((ServerOverride(service=name, server=str(at(number)), mode=mode),)))

    def probe(self, result_of=lambda key: Result()):
        """Run every check once. The failures arrive first."""
        self.now += 2 * TIMING.delay_loop_s
        keys = [effect.key for effect in self.recorder.expire(self.now) if isinstance(effect, StartProbe)]
        for key in sorted(keys, key=lambda key: result_of(key).passed):
            self.now += 0.01
            self.feed(ProbeFinished(key, result_of(key)))
        return self

    def fail(self, *numbers, failure=Failure.CONNECTION_REFUSED):
        """Run every check once. These servers fail, and the others pass."""
        return self.probe(lambda key: Result(failure if key.server in map(at, numbers) else None))

    def change(self, *operations):
        for operation in operations:
            apply_operation(self.table, operation)
        return self

    def servers(self):
        return [each.server.endpoint for each in self.table[KEY].servers]

    def reconcile(self, *, rejects=lambda operation: False, max_batches=None, **fields):
        """Run one round as the worker does, and interrupt it after ``max_batches``."""
        observed = list(self.table.values())
        current = self.recorder.begin_round(ObservedTable(observed, self._shared, **fields))
        batches = []
        while current.batches and len(batches) != max_batches:
            batch = self.reconciler.next_batch(current)
            batches.append(batch)
            self.change(*(operation for operation in batch.operations if not rejects(operation)))
            self.reconciler.record_batch(current, batch, [(each, "rejected") for each in batch.operations if rejects(each)])
        self.recorder.end_batches(current)
        if current.is_complete:
            observed = list(self.table.values())
        reconciled = self.reconciler.finish_round(current, observed)
        self.feed(reconciled)
        return Outcome(current, batches, reconciled)
