"""A simulated cluster with one virtual router on one segment."""

from relevo.model import Configuration, VirtualAddress, VrrpInstance
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.sim.host import Host
from relevo.sim.lan import Simulation

VIP = VirtualAddress(address="10.0.0.240", prefix_length=24)


class Cluster:
    """Nodes with these priorities on one segment, with one virtual router."""

    def __init__(self, priorities, seed=0, loss=0.0, **changes):
        self.simulation = Simulation(seed)
        self.lan = self.simulation.segment("lan")
        self.lan.loss = loss
        self.instances = [
            VrrpInstance(
                **{"name": "VI_1", "interface": "eth0", "virtual_router_id": 51, "priority": p, "addresses": (VIP,)} | changes
            )
            for p in priorities
        ]
        self.hosts = []
        self.samples = [(0.0, 0, (frozenset(), 0))]  # (time, masters, (routers that could be one, starts and recoveries so far))
        self._recoveries = 0
        for number in range(len(priorities)):
            host = Host(f"n{number}", self.simulation)
            link = host.kernel.add_link("eth0")
            host.kernel.add(InterfaceAddress(link.index, f"10.0.0.{number + 1}", 24))
            host.kernel.add(InterfaceAddress(link.index, f"fe80::{number + 1}", 64))
            host.kernel.add(InterfaceAddress(link.index, f"2001:db8::{number + 1}", 64))
            host.attach("eth0", "lan")
            self.hosts.append(host)

    def at(self, time, number, what):
        """Schedule a node's ``start``, ``stop`` or ``crash``, or a link change (``down``, ``up``)."""
        self.simulation.at(time, lambda: self._do(number, what))

    def run(self, until):
        while (time := self.simulation.next_event()) <= until:
            self.simulation.run(max(time, self.simulation.now))
            eligible = frozenset(n for n in range(len(self.hosts)) if self.state(n) in (VrrpState.BACKUP, VrrpState.MASTER))
            self.samples.append((self.simulation.now, len(self.masters()), (eligible, self._recoveries)))
        self.simulation.run(until)
        return self

    def machine(self, number):
        director = self.hosts[number].engine
        return None if director is None else director.routers["VI_1"].machine

    def state(self, number):
        machine = self.machine(number)
        return None if machine is None else machine.state

    def masters(self):
        return [number for number in range(len(self.hosts)) if self.state(number) is VrrpState.MASTER]

    def vip_holders(self):
        """Return the running nodes that have the VIP on their interface."""
        return [h for h in self.hosts if h.engine and any(a.set.address == VIP.address for a in h.kernel.addresses)]

    def durations(self, of):
        """Return the durations of the periods in which ``of(masters)`` was true and the eligible nodes did not change.

        A router that starts or recovers restarts its timer, even if it stopped or failed at the same instant.
        """
        lengths, since, previous = [], None, None
        for time, masters, eligible in [*self.samples, (self.simulation.now, None, None)]:
            if since is not None and (masters is None or not of(masters) or eligible != previous):
                lengths.append(time - since)
                since = None
            if masters is not None and eligible[0] and of(masters) and since is None:
                since, previous = time, eligible
        return lengths

    def _do(self, number, what):
        host = self.hosts[number]
        match what:
            case "start":
                if host.engine is None:
                    self._recoveries += 1
                    host.start(Configuration(vrrp_instances=(self.instances[number],)))
            case "crash":
                host.crash()
                host.kernel.remove(InterfaceAddress(1, VIP.address, 24))  # a host crash removes its addresses
            case "stop":
                host.stop()
            case "down" | "up":
                self._recoveries += what == "up"
                host.kernel.set_up("eth0", what == "up")
                host.observe()


def pair(**changes):
    cluster = Cluster((150, 100), **changes)
    cluster.at(0.0, 0, "start")
    cluster.at(0.0, 1, "start")
    return cluster.run(10.0)
