"""The emails that each director must have sent so far. Steps add to them; ``verify_mail_and_logs`` checks the inboxes.

Emails are identified by their subjects, which are keepalived's. They are expected in groups. The groups must arrive in order,
but the emails within a group may arrive in any order.

    {"VRRP Instance VI_1 - Entering BACKUP state"}
    {"VRRP Instance VI_1 - Entering MASTER state"}
    {"Realserver [10.0.0.4]:tcp:80 of virtual server [10.0.0.80]:tcp:80 - DOWN", "Virtualserver [10.0.0.80]:tcp:80 - DOWN"}
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from relevo.lab.steps.expectations import Expectations, checks_of
from relevo.lab.topology import Host
from relevo.model import Endpoint, VirtualServer

UNPREDICTABLE: Final = ("Problem ", "Director ", "BGP route ")
"""Subject prefixes of emails that depend on timing. For example, a peer that restarts quickly is never reported as down."""


class ExpectedMail:
    """The emails and log lines that the steps so far must have caused, by director name."""

    def __init__(self, expectations: Expectations) -> None:
        self._expectations = expectations
        self.mails: dict[str, list[Counter[str]]] = {director.name: [] for director in expectations.directors}
        self.were_master: set[str] = set()

    def group(self, director: Host, subjects: Sequence[str]) -> None:
        """Expect a group of emails, in any order, after all that are already expected."""
        if subjects:
            self.mails[director.name].append(Counter(subjects))

    def transition(self, director: Host, state: str, together_with: Sequence[str] = ()) -> None:
        """Expect the emails of instances that enter ``state`` or ``STOP``, in one group with the subjects ``together_with``."""
        if state == "MASTER":
            self.were_master.add(director.name)
        self.group(director, [*self._instance_subjects(director, state), *together_with])

    def start(self, director: Host, *, as_master: bool) -> None:
        """Expect the emails of a director that starts: it becomes backup, possibly master, and its services come up."""
        services = [
            f"Virtualserver {self._expectations.name_in_logs(service)} - UP"
            for service in self._expectations.services
            if _mails_at_start(service) and not self._expectations.unsupported_reason(service)
        ]
        if not as_master:
            self.transition(director, "BACKUP", together_with=services)
        elif services:  # these may arrive before, between or after the transitions, so all form one group
            self.transition(director, "MASTER", together_with=[*services, *self._instance_subjects(director, "BACKUP")])
        else:
            self.transition(director, "BACKUP")
            self.transition(director, "MASTER")

    def server_subjects(self, endpoints: set[Endpoint], *, up: bool) -> list[str]:
        """Return the subjects that are sent when these servers go up or down, including those for quorum changes."""
        state = "UP" if up else "DOWN"
        subjects = []
        for service in self._expectations.tested_services():
            virtual = self._expectations.name_in_logs(service)
            for server in service.real_servers:
                if server.smtp_alert and server.endpoint in endpoints:
                    real = self._expectations.endpoint_in_logs(server.endpoint, service)
                    subjects.append(f"Realserver {real} of virtual server {virtual} - {state}")
            if service.smtp_alert and _is_down_without(service, endpoints):
                subjects.append(f"Virtualserver {virtual} - {state}")
        return subjects

    def is_predictable(self, subject: str) -> bool:
        """Whether the drill can predict an email. It cannot for untested instances and services."""
        ignored = [f"VRRP Instance {instance.name}" for instance in self._expectations.untested_instances()]
        ignored += [f"server {self._expectations.name_in_logs(service)}" for service in self._expectations.unsupported_services()]
        ignored += [f"VRRP Group {group.name}" for group in self._expectations.untested_groups()]
        about, _, _state = subject.rpartition(" - ")
        return not subject.startswith(UNPREDICTABLE) and not about.endswith(tuple(ignored))

    def _instance_subjects(self, director: Host, state: str) -> list[str]:
        transition = "Stopping" if state == "STOP" else f"Entering {state} state"
        alerting = (instance for instance in self._expectations.instances(director) if instance.smtp_alert)
        subjects = [f"VRRP Instance {instance.name} - {transition}" for instance in alerting]
        untested = {group.name for group in self._expectations.untested_groups()}
        groups = (group for group in director.model.sync_groups if group.smtp_alert and group.name not in untested)
        return subjects + [f"VRRP Group {group.name} - {transition}" for group in groups]


def _mails_at_start(service: VirtualServer) -> bool:
    starts_down = any(check.timing.alpha for check in checks_of(service))
    return service.smtp_alert and bool(service.real_servers) and not starts_down


def _is_down_without(service: VirtualServer, endpoints: set[Endpoint]) -> bool:
    """Whether a service loses its quorum when these servers are down, as a service with a single server does."""
    weight = sum(server.weight for server in service.real_servers if server.endpoint not in endpoints)
    return weight < max(1, service.quorum - service.hysteresis)
