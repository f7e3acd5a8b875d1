"""The mails that each director must have sent so far. Steps add to them, and ``records`` compares them with the inboxes.

Mails are known by their subjects, which are keepalived's. They are expected in groups: the groups arrive in their order, and the
mails of one group in any order.

    {"VRRP Instance VI_1 - Entering BACKUP state"}
    {"VRRP Instance VI_1 - Entering MASTER state"}
    {"Realserver [10.0.0.4]:tcp:80 of virtual server [10.0.0.80]:tcp:80 - DOWN", "Virtualserver [10.0.0.80]:tcp:80 - DOWN"}
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from relevo.lab.steps.expectations import Files, checks_of
from relevo.lab.topology import Host
from relevo.model import Endpoint, VirtualServer


class Expected:
    """What the steps so far must have left in mails and logs. Directors are known by their names."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self.mails: dict[str, list[Counter[str]]] = {director.name: [] for director in files.directors}
        self.were_master: set[str] = set()

    def group(self, director: Host, subjects: Sequence[str]) -> None:
        """Expect mails after all that are expected so far, in any order among themselves."""
        if subjects:
            self.mails[director.name].append(Counter(subjects))

    def transition(self, director: Host, state: str, beside: Sequence[str] = ()) -> None:
        """Expect the mails of instances that enter ``state``, or ``STOP``. The mails ``beside`` belong to the same group."""
        if state == "MASTER":
            self.were_master.add(director.name)
        self.group(director, [*self._instance_subjects(director, state), *beside])

    def start(self, director: Host, *, as_master: bool) -> None:
        """Expect the mails of a director that starts: it becomes backup, perhaps master, and its services are up."""
        services = [
            f"Virtualserver {self._files.name_in_logs(service)} - UP"
            for service in self._files.services
            if _mails_at_start(service) and not self._files.why_unserved(service)
        ]
        if not as_master:
            self.transition(director, "BACKUP", beside=services)
        elif services:  # they may come before, between or after the transitions, so all are one group
            self.transition(director, "MASTER", beside=[*services, *self._instance_subjects(director, "BACKUP")])
        else:
            self.transition(director, "BACKUP")
            self.transition(director, "MASTER")

    def server_subjects(self, endpoints: set[Endpoint], *, up: bool) -> list[str]:
        """Return the subjects of the mails when these servers go up or down: their own, and those of quorums."""
        state = "UP" if up else "DOWN"
        subjects = []
        for service in self._files.drilled_services():
            virtual = self._files.name_in_logs(service)
            for server in service.real_servers:
                if server.smtp_alert and server.endpoint in endpoints:
                    real = self._files.in_logs(server.endpoint, service)
                    subjects.append(f"Realserver {real} of virtual server {virtual} - {state}")
            if service.smtp_alert and _is_down_without(service, endpoints):
                subjects.append(f"Virtualserver {virtual} - {state}")
        return subjects

    def is_predictable(self, subject: str) -> bool:
        """Whether the files predict a mail. They predict none about problems, or about what the drill leaves alone."""
        ignored = [f"VRRP Instance {instance.name}" for instance in self._files.staying_instances()]
        ignored += [f"server {self._files.name_in_logs(service)}" for service in self._files.unserved_services()]
        about, _, _state = subject.rpartition(" - ")
        return not subject.startswith("Problem ") and not about.endswith(tuple(ignored))

    def _instance_subjects(self, director: Host, state: str) -> list[str]:
        transition = "Stopping" if state == "STOP" else f"Entering {state} state"
        alerting = (instance for instance in self._files.instances(director) if instance.smtp_alert)
        return [f"VRRP Instance {instance.name} - {transition}" for instance in alerting]


def _mails_at_start(service: VirtualServer) -> bool:
    starts_down = any(check.timing.alpha for check in checks_of(service))
    return service.smtp_alert and bool(service.real_servers) and not starts_down


def _is_down_without(service: VirtualServer, endpoints: set[Endpoint]) -> bool:
    """Whether a service loses its quorum with these servers, as one with a single server does."""
    weight = sum(server.weight for server in service.real_servers if server.endpoint not in endpoints)
    return weight < max(1, service.quorum - service.hysteresis)
