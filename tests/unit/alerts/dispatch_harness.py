"""An alert dispatcher whose outputs are fakes that record what they receive."""

from __future__ import annotations

from typing import Any

from relevo.alerts.alert_texts import Alert
from relevo.alerts.dispatch import Dispatcher
from relevo.model import (
    Configuration,
    Endpoint,
    GlobalDefs,
    Mail,
    Protocol,
    RealServer,
    Script,
    SyncGroup,
    VirtualServer,
    VrrpInstance,
    VrrpNotify,
)


class FakeOutbox:
    """Replaces the outbox."""

    def __init__(self) -> None:
        self.sent: list[Alert] = []
        self.posted: list[Alert] = []  # for the webhook only
        self.configured: list[tuple[Mail, str]] = []

    def configure(self, mail: Mail, router_id: str) -> None:
        self.configured.append((mail, router_id))

    def send(self, alert: Alert, *, mail: bool = True) -> None:
        (self.sent if mail else self.posted).append(alert)


class FakeNotifier:
    """Replaces the notifier."""

    def __init__(self) -> None:
        self.ran: list[str] = []
        self.configured: list[GlobalDefs] = []

    def configure(self, global_defs: GlobalDefs) -> None:
        self.configured.append(global_defs)

    def begin_state(self, subject: str) -> None:
        assert subject

    def run(self, subject: str, script: Script | None, *arguments: str, urgent: bool = False, is_general: bool = False) -> None:
        assert subject
        if script is not None:
            self.ran.append(" ".join((*script.argv, *arguments)))


class FakeFifos:
    """Replaces the notify FIFOs."""

    repeats_states = True

    def __init__(self) -> None:
        self.lines: list[str] = []

    def write_vrrp(self, kind: str, name: str, what: str, priority: int) -> None:
        self.lines.append(f"{kind} {name} {what} {priority}")

    def write_service(self, line: str) -> None:
        self.lines.append(line)


def scripts(prefix: str) -> VrrpNotify:
    names = ("master", "backup", "fault", "stop", "any")
    return VrrpNotify(**{name: Script((f"{prefix}-{name}",)) for name in names})


def configuration(**globals_: Any) -> Configuration:
    server = {"notify_up": Script(("up", "own")), "notify_down": Script(("down",))}
    return Configuration(
        global_defs=GlobalDefs(router_id="R", **globals_),
        vrrp_instances=(
            VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=1, smtp_alert=True, notify=scripts("i")),
            VrrpInstance(name="QUIET", interface="eth0", virtual_router_id=2),
        ),
        sync_groups=(
            SyncGroup(name="VG_1", members=("VI_1", "QUIET"), smtp_alert=True, notify=scripts("g")),
            SyncGroup(name="UNREACHABLE", members=("VI_1",)),
        ),
        virtual_servers=(
            VirtualServer(
                endpoint=Endpoint("192.0.2.10", 80),
                protocol=Protocol.TCP,
                smtp_alert=True,
                quorum=2,
                hysteresis=1,
                quorum_up=Script(("quorum-up",)),
                quorum_down=Script(("quorum-down",)),
                real_servers=(
                    RealServer(endpoint=Endpoint("10.0.0.1", 80), **server),
                    RealServer(endpoint=Endpoint("10.0.0.2", 80), smtp_alert=False, **server),
                ),
            ),
            VirtualServer(endpoint=Endpoint("192.0.2.11", 53), protocol=Protocol.UDP),
        ),
    )


class Harness:
    """A dispatcher with a fake outbox and notifier."""

    def __init__(self, **globals_: Any) -> None:
        self.box, self.runner = FakeOutbox(), FakeNotifier()
        self.pipes = FakeFifos()
        self.events: list[tuple[str, ...]] = []
        self.dispatcher = Dispatcher(self.box, self.runner, self.pipes, lambda *event: self.events.append(event))  # type: ignore[arg-type]
        self.dispatcher.configure(configuration(**globals_))

    def alerts(self) -> tuple[list[str], list[str]]:
        """Return the subjects and scripts since the last call."""
        found = [alert.subject for alert in self.box.sent], self.runner.ran
        self.box.sent, self.runner.ran = [], []
        return found
