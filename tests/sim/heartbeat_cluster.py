"""A simulated cluster whose nodes exchange heartbeats."""

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.model.configuration import Directors
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.observe.vrrp_snapshot import vrrp_snapshot
from relevo.sim.host import Host
from relevo.sim.lan import Simulation

VIP, ROUTER = "10.0.0.240", "10.0.0.254"
KEY = "directors_key file:/key"
FILE = """
global_defs {{
    directors {directors}
    {more}
}}
vrrp_instance V {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    {instance}
    virtual_ipaddress {{
        10.0.0.240/24
    }}
}}
"""
STEP_S = 0.01


class Cluster:
    """Nodes a, b, … and a router on a LAN. With ``cable`` the heartbeats use a dedicated network.

    With ``synced``, the instances behave as if connection sync made a failover harmless.
    """

    def __init__(self, priorities=(150, 100), *, more=KEY, instance="", cable=False, seed=0, file=FILE, synced=False):
        self.simulation = Simulation(seed)
        self.lan, self.cable = self.simulation.segment("lan"), self.simulation.segment("cable")
        self.router = self._host("router", 254)
        self.hosts = {"abc"[index]: self._host("abc"[index], index + 1) for index in range(len(priorities))}
        directors = " ".join(f"10.0.{int(cable)}.{number + 1}" for number in range(len(priorities)))
        self.files = {}
        for (name, host), priority in zip(self.hosts.items(), priorities, strict=True):
            text = file.format(directors=directors, more=more, priority=priority, instance=instance)
            self.files[name] = compile_text(text, name).configuration
            if synced:
                instances = tuple(replace(each, tolerates_silence=False) for each in self.files[name].vrrp_instances)
                self.files[name] = replace(self.files[name], vrrp_instances=instances)
            host.start(self.files[name])
            self.run(0.033)
        self.simulation.run(5.0)
        for host in self.hosts.values():
            host.events.clear()

    def _host(self, name, number):
        host = Host(name, self.simulation)
        for index, segment in enumerate(("lan", "cable")):
            link = host.kernel.add_link(f"eth{index}")
            host.kernel.add(InterfaceAddress(link.index, f"10.0.{index}.{number}", 24))
            host.attach(link.name, segment)
        return host

    def run(self, seconds):
        """Run, and return the nodes that then have the VIP. ``two_s`` and ``none_s`` are the times with two holders or none."""
        counts = []
        for _ in range(round(seconds / STEP_S)):
            self.simulation.run(self.simulation.now + STEP_S)
            counts.append(len(self.holders()))
        self.two_s, self.none_s = STEP_S * sum(count > 1 for count in counts), STEP_S * counts.count(0)
        return self.holders()

    def holders(self):
        return "".join(name for name, host in self.hosts.items() if host.engine and host.has(VIP))

    def crash(self, name):
        self.hosts[name].crash()
        self.lan.cut.add(name)
        self.cable.cut.add(name)

    def pause(self, name, seconds):
        self.hosts[name].paused_at = self.simulation.now
        self.run(seconds)
        self.hosts[name].unpause()

    def reload(self, name, **changes):
        file = self.files[name]
        directors = replace(file.directors, **changes) if changes else Directors()
        self.hosts[name].reload(replace(file, global_defs=replace(file.global_defs, directors=directors)))

    def takeovers(self):
        events = (event for host in self.hosts.values() for event in host.events)
        return sum(isinstance(event, InstanceChanged) and event.state == "MASTER" for event in events)

    def machine(self, name):
        return self.hosts[name].engine.routers["V"].machine

    def snapshot(self, name):
        return vrrp_snapshot(self.hosts[name].engine, 0.0, "", self.simulation.now).instances[0]

    def problems(self, name):
        return [(problem.kind, problem.why.kind) for problem in self.hosts[name].active_problems()]
