"""How each kind of fault is injected and reverted."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from relevo.lab.topology import Service
from tests.deployments.soak.lossy_link import GOOD, Quality
from tests.deployments.soak.plan import Fault
from tests.deployments.soak.rig import ROUTERS, SERVERS, SoakCluster

WEB: Final = Service("http", 80)


@dataclass(slots=True)
class Injection:
    """Injects a fault and later reverts it, and holds the state needed in between."""

    rig: SoakCluster
    fault: Fault
    stopped: list[int] = field(default_factory=list)

    def inject(self) -> None:
        """Inject the fault."""
        INJECT[self.fault.kind.name](self)

    def revert(self) -> None:
        """Revert the fault."""
        REVERT[self.fault.kind.name](self)

    @property
    def number(self) -> int:
        return self.fault.director

    # -- links and addresses -------------------------------------------------------------------------------------------

    def _reorder(self) -> None:
        loss = Quality(duplicate=0.1 + 0.3 * self.fault.detail[0], delay_s=0.002, jitter_s=0.005 + 0.03 * self.fault.detail[1])
        self._quality(loss)

    def _loss(self) -> None:
        self._quality(Quality(loss=0.05 + 0.4 * self.fault.detail[0], jitter_s=0.002))

    def _quality(self, quality: Quality) -> None:
        self.rig.links.set_quality(self.rig.directors[self.number], quality)

    def _restore_quality(self) -> None:
        self._quality(GOOD)

    def _set_link(self, connected: bool) -> None:
        self.rig.links.set_link(self.rig.directors[self.number], connected)

    def _interface_down(self) -> None:
        with self.rig.link(self.number) as (ip, index):
            ip.link("set", index=index, state="down")

    def _flush(self) -> None:
        with self.rig.link(self.number) as (ip, index):
            ip.flush_addr(index=index)

    def _restore_network(self) -> None:
        self.rig.restore_network(self.number)

    def _remove_vip(self) -> None:
        address = list(ROUTERS.values())[self.fault.detail[0] < 0.5]
        with self.rig.link(self.number) as (ip, index), contextlib.suppress(Exception):  # the VIP may be on the peer
            ip.addr("del", index=index, address=address, prefixlen=24)

    # -- files and commands --------------------------------------------------------------------------------------------

    def _reload(self, **changes: object) -> None:
        self.rig.write(self.number, **changes)
        self.rig.signal(self.number, signal.SIGHUP)

    def _change_servers(self) -> None:
        self._reload(weights=(1, 3), extra_server=self.fault.detail[0] < 0.5)

    def _change_priority(self) -> None:
        self._reload(priority=50 + int(200 * self.fault.detail[0]))

    def _gate(self, value: int) -> None:
        (self.rig.directory / f"gate-{self.number}").write_text(f"{value}\n")

    def _close_gate(self) -> None:
        self._gate(-80)

    def _open_gate(self) -> None:
        self._gate(0)

    def _failover(self) -> None:
        self.rig.command(self.number, "failover", list(ROUTERS)[self.number])

    def _failback(self) -> None:
        self.rig.command(self.number, "failover", "--back", list(ROUTERS)[self.number])

    # -- servers -------------------------------------------------------------------------------------------------------

    def _servers(self) -> tuple[str, ...]:
        service = self.number
        chosen = SERVERS[2 * service : 2 * service + 2]
        return chosen if self.fault.kind.name == "servers" else (chosen[self.fault.detail[0] < 0.5],)

    def _stop_servers(self) -> None:
        for address in self._servers():
            self.rig.cluster.stop_service(self.rig.server(address), WEB)

    def _start_servers(self) -> None:
        for address in self._servers():
            self.rig.cluster.start_service(self.rig.server(address), WEB)

    # -- processes -----------------------------------------------------------------------------------------------------

    def _stall(self) -> None:
        self.rig.signal_all(self.number, signal.SIGSTOP)

    def _continue(self) -> None:
        self.rig.signal_all(self.number, signal.SIGCONT)

    def _signal_worker(self, what: int) -> None:
        pid = self.rig.worker(self.number, self.fault.detail[0])
        if pid is not None:
            self.stopped.append(pid)
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, what)

    def _stall_worker(self) -> None:
        self._signal_worker(signal.SIGSTOP)

    def _continue_worker(self) -> None:
        for pid in self.stopped:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    def _kill_worker(self) -> None:
        self._signal_worker(signal.SIGKILL)

    def _kill(self) -> None:
        self.rig.signal(self.number, signal.SIGKILL)

    def _stop(self) -> None:
        self.rig.cluster.stop_director(self.rig.directors[self.number])

    def _start(self) -> None:
        self.rig.cluster.start_director(self.rig.directors[self.number])

    def _power_off(self) -> None:
        self.rig.switch_off(self.number)

    def _power_on(self) -> None:
        self.rig.switch_on(self.number)

    def _nothing(self) -> None:
        pass


Action = Callable[[Injection], None]
ACTIONS: Final[dict[str, tuple[Action, Action]]] = {
    "nothing": (Injection._nothing, Injection._nothing),
    "disorder": (Injection._reorder, Injection._restore_quality),
    "loss": (Injection._loss, Injection._restore_quality),
    "silence": (lambda injection: injection._quality(Quality(silent=True)), Injection._restore_quality),
    "partition": (lambda injection: injection._quality(Quality(partitioned=True)), Injection._restore_quality),
    "unplug": (lambda injection: injection._set_link(False), lambda injection: injection._set_link(True)),
    "interface": (Injection._interface_down, Injection._restore_network),
    "flush": (Injection._flush, Injection._restore_network),
    "steal": (Injection._remove_vip, Injection._nothing),
    "reload": (Injection._change_servers, Injection._reload),
    "priority": (Injection._change_priority, Injection._reload),
    "gate": (Injection._close_gate, Injection._open_gate),
    "failover": (Injection._failover, Injection._failback),
    "server": (Injection._stop_servers, Injection._start_servers),
    "servers": (Injection._stop_servers, Injection._start_servers),
    "stall": (Injection._stall, Injection._continue),
    "stall-worker": (Injection._stall_worker, Injection._continue_worker),
    "worker": (Injection._kill_worker, Injection._nothing),
    "kill": (Injection._kill, Injection._start),
    "stop": (Injection._stop, Injection._start),
    "power": (Injection._power_off, Injection._power_on),
}
INJECT: Final = {name: begin for name, (begin, _) in ACTIONS.items()}
REVERT: Final = {name: mend for name, (_, mend) in ACTIONS.items()}
