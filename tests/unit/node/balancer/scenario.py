"""Builds virtual servers, and runs a balancer with them on a virtual clock."""

from relevo.fsm.events import Log, QuorumChanged, ServerChanged
from relevo.model import Configuration, Endpoint, HttpCheck, Protocol, RealServer, TcpCheck, Url, VirtualServer
from relevo.model.checks import CheckTiming
from relevo.model.plane_state import Handshakes
from relevo.observe.balancer_snapshot import ServiceView
from tests.sim.service_host import ServiceHost

VIP = Endpoint("192.0.2.1", 80)
NAME = "[192.0.2.1]:tcp:80"
TIMING = CheckTiming(delay_loop_s=5.0, retry=1, delay_before_retry_s=1.0, warmup_s=0.0, alpha=False)
WORKS, IDLE = Handshakes(succeeded=50), Handshakes()
TIMES_OUT, REFUSES = Handshakes(failed=50, confirmed=50), Handshakes(refused=50, confirmed=50)


def at(number):
    return Endpoint(f"10.0.0.{number}", 80)


def tcp(number, **timing):
    changed = {name: timing.get(name, getattr(TIMING, name)) for name in TIMING.__struct_fields__}
    return TcpCheck(timing=CheckTiming(**changed), connect=at(number), connect_timeout_s=1.0)


def http(number):
    return HttpCheck(timing=TIMING, connect=at(number), connect_timeout_s=1.0, urls=(Url(path="/"),))


def server(number, *checks, **changes):
    return RealServer(endpoint=at(number), checks=checks or (tcp(number),), **changes)


def service(*servers, **changes):
    return VirtualServer(**{"endpoint": VIP, "protocol": Protocol.TCP, "real_servers": servers} | changes)


def configuration_of(*services, **changes):
    return Configuration(virtual_servers=services, **changes)


class Scenario:
    """A balancer on a virtual clock, and servers that go up and down."""

    def __init__(self, *services, dead=(), **changes):
        self.dead = set(dead)
        self.host = ServiceHost(lambda check: check.connect not in self.dead)
        self.host.configure(configuration_of(*services, **changes))

    def wait(self, seconds):
        self.host.run(self.host.now + seconds)
        return self

    def reload(self, *services, **changes):
        self.effects.clear()
        self.host.configure(configuration_of(*services, **changes))
        return [each.text if isinstance(each, Log) else each for each in self.effects]

    @property
    def effects(self):
        return self.host.effects

    def texts(self):
        return [each.text for each in self.effects if isinstance(each, Log)]

    def events(self):
        return [each for each in self.effects if isinstance(each, ServerChanged | QuorumChanged)]

    def table(self):
        return {s.server.endpoint: s.server.weight for state in self.host.table.values() for s in state.servers}


def service_snapshots(story):
    host = story.host
    return ServiceView(host.balancer, {state.service.key: state for state in host.table.values()}, 0.0).services()
