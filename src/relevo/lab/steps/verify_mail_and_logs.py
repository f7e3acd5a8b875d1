"""The last drill steps: the directors' emails and logs must report every change that the earlier steps caused."""

from __future__ import annotations

import contextlib
import re
import time
from collections import Counter
from email import message_from_string
from email.header import decode_header, make_header
from typing import Final

from relevo.lab.steps.context import DetailedResult, Step, StepFailed, Steps
from relevo.lab.steps.expectations import heaviest_server
from relevo.lab.topology import Host

DELIVERY_S: Final = 5.0
"""Seconds in which the last expected mail must arrive."""
EXTRA_WAIT_S: Final = 0.5
"""Additional seconds to wait for unexpected emails."""


class MailAndLogSteps(Steps):
    def steps(self) -> list[Step]:
        return [Step("check the email alerts", self.check_emails), Step("check the logs", self.check_logs)]

    def check_emails(self) -> str | DetailedResult:
        """Check that each director sent an email for every transition, exactly once and in order."""
        senders = [director for director in self.expectations.directors if _sends_mail(director)]
        total = sum(self._check_inbox(director) for director in senders)
        if not total:
            return "no email alerts are configured"
        listed = [f"{director.name}: {subject}" for director in senders for subject in self._subjects(director)]
        return DetailedResult(f"{total} emails received, each once and in the expected order", "\n".join(listed))

    def _check_inbox(self, director: Host) -> int:
        """Compare a director's inbox with the expected groups; return the number of emails."""
        groups = self.expected_mail.mails[director.name]
        count = sum(group.total() for group in groups)
        with contextlib.suppress(StepFailed):  # the comparison below reports the missing ones
            self.context.wait("the emails have arrived", lambda: len(self._predictable_subjects(director)) >= count, DELIVERY_S)
        time.sleep(EXTRA_WAIT_S)
        rest = self._predictable_subjects(director)
        for group in groups:
            arrived, rest = rest[: group.total()], rest[group.total() :]
            if Counter(arrived) != group:
                raise StepFailed(f"{director.name}: expected the emails {sorted(group)} next, got {arrived or 'nothing'}")
        if rest:
            raise StepFailed(f"{director.name}: {len(rest)} unexpected emails: {rest[:3]}")
        return count

    def _predictable_subjects(self, director: Host) -> list[str]:
        router_id = self.cluster.snapshot(director).router_id  # defaults to the host name
        subjects = (subject.removeprefix(f"[{router_id}] ") for subject in self._subjects(director))
        return [subject for subject in subjects if self.expected_mail.is_predictable(subject)]

    def _subjects(self, director: Host) -> list[str]:
        mails = (message_from_string(record["text"]) for record in self.cluster.inbox(director))
        return [str(make_header(decode_header(mail["Subject"] or ""))) for mail in mails]

    def check_logs(self) -> str:
        """Check that the nodes logged the transitions with keepalived's messages."""
        master_patterns = [rf"\({re.escape(instance.name)}\) Entering MASTER STATE" for instance in self.expectations.instances()]
        common_patterns = []
        for service in self.expectations.checked_services():
            stopped = re.escape(self.expectations.endpoint_in_logs(heaviest_server(service).endpoint, service))
            common_patterns += [f"Removing service {stopped}", f"Adding service {stopped}"]
        count = 0
        for director in self.expectations.directors:
            was_master = director.name in self.expected_mail.were_master
            count += self._count_lines(director, master_patterns + common_patterns if was_master else common_patterns)
        return f"all {len(master_patterns) + len(common_patterns)} expected messages found ({count} lines)"

    def _count_lines(self, director: Host, patterns: list[str]) -> int:
        """Count the matching lines in a director's log. Raise ``StepFailed`` on a traceback or a pattern without a match."""
        log = self.cluster.log_text(director)
        if "Traceback" in log:
            raise StepFailed(f"{director.name} logged a traceback")
        count = 0
        for pattern in patterns:
            lines = re.findall(pattern, log)
            if not lines:
                raise StepFailed(f"{director.name} did not log {pattern!r}")
            count += len(lines)
        return count


def _sends_mail(director: Host) -> bool:
    mail = director.model.global_defs.mail
    return bool(mail.recipients) and mail.server is not None
