"""Messages between the mail process and the supervisor."""

from __future__ import annotations

from typing import Literal

import msgspec

from relevo.fsm.reporting import Reportable
from relevo.model import Mail
from relevo.model.snapshot import MailSnapshot

SecretKind = Literal["password", "webhook"]
"""Secrets that are kept in files: the SMTP password and the webhook URL."""


class UnsavedChanges(msgspec.Struct, frozen=True, tag=True):
    """Entries of ``alerts.spool.Unsaved``; ``None`` removes one.

    The supervisor sends all entries as its first message, and the process then sends each change.
    """

    entries: dict[str, str | None]


# -- to the process ---------------------------------------------------------------------------------------------------


class Settings(msgspec.Struct, frozen=True, tag=True):
    """The mail server, the recipients, and the name of this router. The process reads its queue when these first arrive."""

    mail: Mail
    router_id: str


class QueueAlert(msgspec.Struct, frozen=True, tag=True):
    """An alert raised at Unix time ``at``; only for the webhook if ``mail`` is false. ``Stored`` acknowledges its ``number``.

    The tag and the field names are also the format of a state file (``StateName.PENDING_ALERTS``).
    """

    number: int
    subject: str
    body: str
    at: float
    mail: bool = True


class SecretResponse(msgspec.Struct, frozen=True, tag=True):
    """Response to ``SecretRequest``: the file's contents, or the read error."""

    kind: SecretKind
    text: str = ""
    error: str = ""


class Finish(msgspec.Struct, frozen=True, tag=True):
    """Send as much as possible within ``limit_s`` seconds, and exit. The rest stays on disk."""

    limit_s: float


ToWorker = UnsavedChanges | Settings | QueueAlert | SecretResponse | Finish


# -- from the process -------------------------------------------------------------------------------------------------


class Stored(msgspec.Struct, frozen=True, tag=True):
    """All alerts up to this number are on disk, or in an earlier ``UnsavedChanges`` if the disk is not writable."""

    number: int


class QueueCounters(msgspec.Struct, frozen=True, tag=True):
    """Queue lengths and delivery counters since this process started."""

    mail: MailSnapshot = MailSnapshot()
    webhook: MailSnapshot = MailSnapshot()


class SecretRequest(msgspec.Struct, frozen=True, tag=True):
    """Requests a secret, whose file only the supervisor can read."""

    kind: SecretKind


FromWorker = UnsavedChanges | Stored | QueueCounters | SecretRequest | Reportable
