"""What the web worker and the supervisor say to each other."""

from __future__ import annotations

import msgspec

from relevo.api.schema import Request, RequestRefusal
from relevo.daemon.messages import Ready, Stop
from relevo.fsm.reporting import Said
from relevo.model.certificate import Certificate


class ApiCall(msgspec.Struct, frozen=True, tag=True):
    """A request of a client of the web worker; the answer is an ``ApiAnswer`` of the same number."""

    number: int
    request: Request


class ApiAnswer(msgspec.Struct, frozen=True, tag=True):
    """The answer to an ``ApiCall``, as JSON, or why it was refused."""

    number: int
    answer: bytes = b""
    refused: RequestRefusal | None = None


class Shown(msgspec.Struct, frozen=True, tag=True):
    """The certificate that the worker shows to its clients, ``None`` if it shows none. Its file may have another by now."""

    certificate: Certificate | None


FromWorker = Ready | Said | ApiCall | Shown
ToWorker = ApiAnswer | Stop
