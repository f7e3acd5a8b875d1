"""Helpers that build virtual routers in each state."""

from relevo.fsm.events import Log
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.fsm.vrrp.states_and_inputs import AdvertReceived, BeginFailover, SendAdvert, SetFaults, Start, Stop
from relevo.model import GarpPolicy, VirtualAddress, VrrpInstance
from relevo.model.vrrp_state import VrrpState
from relevo.wire.vrrp import Advert

VIP = "192.168.6.240"
OWN = "192.168.6.5"
LOW, HIGH = "192.168.6.3", "192.168.6.9"
"""Peers whose addresses are below and above our own."""


def instance(**changes):
    values = {"name": "VI_1", "interface": "eth0", "virtual_router_id": 51, "addresses": (VirtualAddress(address=VIP),)}
    return VrrpInstance(**values | changes)


def router(*, grouped=False, **changes):
    return VrrpMachine(instance(**changes), OWN, grouped=grouped)


def advert_from(priority, source=HIGH, *, interval=1.0, addresses=(VIP,), version=2):
    return AdvertReceived(Advert(version, 51, priority, interval, addresses), source)


def failing(*causes):
    """Return the input that sets faults with these subjects; without arguments it clears all faults."""
    return SetFaults(tuple(Fault(FaultKind.SOCKET, cause) for cause in causes))


def backup(**changes):
    machine = router(**changes)
    machine.receive(Start(), 0.0)
    return machine


def master(**changes):
    """A router that took over at 0 s."""
    machine = router(**changes)
    machine.receive(Start(resume=True), 0.0)
    return machine


def fault(**changes):
    machine = backup(**changes)
    machine.receive(failing("eth0"), 0.0)
    return machine


def handing_over(**changes):
    """A router that began a planned failover at 0 s."""
    machine = master(**changes)
    machine.receive(BeginFailover(), 0.0)
    return machine


def leaving(**changes):
    machine = master(**changes)
    machine.receive(Stop(), 0.0)
    return machine


BUILDERS = {
    VrrpState.INIT: router,
    VrrpState.BACKUP: backup,
    VrrpState.MASTER: lambda: master(garp=GarpPolicy(refresh_s=30.0, elsewhere_s=40.0)),
    VrrpState.FAULT: fault,
    VrrpState.LEAVING: leaving,
    VrrpState.HANDING_OVER: handing_over,
}


def actions(effects):
    """Return the effects without the log lines."""
    return [effect for effect in effects if not isinstance(effect, Log)]


def logs(effects):
    return [effect.text for effect in effects if isinstance(effect, Log)]


def priorities(effects):
    return [effect.priority for effect in effects if isinstance(effect, SendAdvert)]
