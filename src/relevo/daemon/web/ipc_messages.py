"""Messages between the web process and the supervisor."""

from __future__ import annotations

import msgspec

from relevo.api.request import RequestRefusal
from relevo.api.schema import Request
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.reporting import Reportable
from relevo.model.tls import Certificate


class ApiCall(msgspec.Struct, frozen=True, tag=True):
    """A request from a client of the web process. The response is an ``ApiResponse`` with the same number."""

    number: int
    request: Request


class ApiResponse(msgspec.Struct, frozen=True, tag=True):
    """The response to an ``ApiCall`` as JSON, or why the call was rejected."""

    number: int
    body: bytes = b""
    refused: RequestRefusal | None = None


class CertificateInUse(msgspec.Struct, frozen=True, tag=True):
    """The certificate that the worker serves, or ``None``. The file on disk may have changed since."""

    certificate: Certificate | None


FromWorker = Ready | Reportable | ApiCall | CertificateInUse
ToWorker = ApiResponse | Stop
