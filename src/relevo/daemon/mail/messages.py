"""What the mail process and the supervisor say to each other."""

from __future__ import annotations

from typing import Literal

import msgspec

from relevo.fsm.reporting import Said
from relevo.model import Mail
from relevo.observe.snapshot import MailSnapshot

Secrets = Literal["password", "webhook"]
"""Secrets in files: the password at the mail server, and the URL of the webhook."""


# -- to the process ---------------------------------------------------------------------------------------------------


class Settings(msgspec.Struct, frozen=True, tag=True):
    """The mail server, the recipients, and the name of this router. The first message."""

    mail: Mail
    router_id: str


class Post(msgspec.Struct, frozen=True, tag=True):
    """An alert of the time ``at``, in seconds since 1970. ``number`` comes back in ``Stored``.

    Without ``mail`` it is for the webhook alone.
    """

    number: int
    subject: str
    body: str
    at: float
    mail: bool = True


class Secret(msgspec.Struct, frozen=True, tag=True):
    """Answer to ``WantSecret``: what is in its file, or why that cannot be read."""

    what: Secrets
    text: str = ""
    error: str = ""


class Finish(msgspec.Struct, frozen=True, tag=True):
    """Send what can be sent within ``limit_s`` seconds, and end; the rest stays on disk."""

    limit_s: float


ToWorker = Settings | Post | Secret | Finish


# -- from the process -------------------------------------------------------------------------------------------------


class Stored(msgspec.Struct, frozen=True, tag=True):
    """The alerts up to this one are on disk, or in the queue of a disk that cannot be written to."""

    number: int


class Count(msgspec.Struct, frozen=True, tag=True):
    """The queues, and what became of alerts since this process started."""

    mail: MailSnapshot = MailSnapshot()
    webhook: MailSnapshot = MailSnapshot()


class WantSecret(msgspec.Struct, frozen=True, tag=True):
    """A secret is needed; only the supervisor can read its file."""

    what: Secrets


FromWorker = Stored | Count | WantSecret | Said
