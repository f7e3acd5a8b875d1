"""The unprivileged web process: serves the dashboard, the API and the metrics, with data requested from the supervisor.

It runs at a low priority and has no channel to other workers, so neither load nor a crash here affects VRRP, checks or traffic.
"""

from __future__ import annotations

import asyncio
import codecs
import gc
import logging
import os
import re
import socket
import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from relevo.api.schema import Request
from relevo.daemon import sandbox
from relevo.daemon.ipc_channel import AsyncChannel, PendingRequests
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.daemon.web import ROLE
from relevo.daemon.web.ipc_messages import ApiCall, ApiResponse, CertificateInUse, ToWorker
from relevo.errors import HostError, NoResponse
from relevo.fsm.reporting import Incident, internal_error, process_limits_report, raise_or_clear
from relevo.host import libc
from relevo.host.files.health_check_files import MAX_FILE, first_certificate
from relevo.host.files.secret_files import read_password
from relevo.host.files.watched_files import read_head
from relevo.model import Endpoint
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.tls import Certificate
from relevo.model.web import Web

if TYPE_CHECKING:
    from relevo.web.server import HttpServer

NICENESS: Final = 10


def serve(web: Web, sockets: Mapping[Endpoint | str, socket.socket], previous: int, sock: socket.socket) -> None:
    """Run the worker on the listening ``sockets``. For ``previous``, see ``with_previous_certificate``."""
    from relevo.web.access_control import AccessPolicy
    from relevo.web.app import Application
    from relevo.web.server import HttpServer

    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    logging.getLogger().addHandler(_LogHandler(channel))
    files, client = with_previous_certificate(read_files(web), web, previous), SupervisorClient(channel)
    application = Application(client, keepalived_metrics=web.keepalived_metrics)
    by_token, trusted = AccessPolicy(files.read_token, files.write_token, web.host_names), AccessPolicy(trusted=True)
    tcp = [listener for address, listener in sockets.items() if isinstance(address, Endpoint)]
    unix = [listener for address, listener in sockets.items() if isinstance(address, str)]  # file permissions control access
    serving = HttpServer(
        [(tcp, application.with_access(by_token), files.context), (unix, application.with_access(trusted), None)]
    )
    channel.send(raise_or_clear(Kind.WEB_FAILS, "web block", "; ".join(files.problems), suggested_command="relevo check"))
    os.nice(NICENESS)  # only now: on a busy host, the half second of imports would take ten times as long
    channel.send(process_limits_report("web", sandbox.confine(ROLE)))  # nothing can be imported from here on
    libc.freeze_and_trim_memory()
    gc.set_threshold(50_000)  # a snapshot of ten thousand servers is that many objects, and none of them is garbage yet
    channel.send(CertificateInUse(files.certificate))
    asyncio.run(_run(serving, channel, client))


async def _run(serving: HttpServer, channel: AsyncChannel[ToWorker], client: SupervisorClient) -> None:
    """Serve until ``Stop`` arrives or the supervisor exits."""
    await channel.open()

    async def listen() -> None:
        try:
            async for message in channel.messages():
                match message:
                    case ApiResponse(number=number):
                        client.calls.resolve(number, message)
                    case Stop():
                        serving.stop()  # waiting clients still get their responses
        finally:
            serving.stop()

    listening = asyncio.create_task(listen(), name="messages")
    channel.send(Ready())
    await serving.run()
    listening.cancel()


class SupervisorClient:
    """The supervisor's interface for ``relevo.web``: sends requests through the channel, and matches responses by number."""

    def __init__(self, channel: AsyncChannel[ToWorker]) -> None:
        self._channel = channel
        self.calls: PendingRequests[ApiResponse] = PendingRequests()

    async def request(self, request: Request) -> bytes:
        """Return the response as JSON. Raise ``ControlError`` if the daemon rejects the request or does not respond."""
        number, pending = self.calls.create()
        self._channel.send(ApiCall(number, request))
        try:
            async with asyncio.timeout(request.response_timeout_s):
                response = await pending
        except TimeoutError:
            raise NoResponse("the daemon is not responding") from None
        if response.refused is not None:
            raise response.refused.as_error()
        return response.body


class _LogHandler(logging.Handler):
    """Forwards log records of libraries to the daemon's log."""

    def __init__(self, channel: AsyncChannel[ToWorker]) -> None:
        super().__init__(logging.WARNING)
        self._channel = channel

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, Exception) and not isinstance(error, OSError):  # not a cancelled request or a broken connection
            self._channel.send(internal_error("cannot respond to an HTTP request", error))
            return
        text = f"{record.getMessage().strip()}: {type(error).__name__}: {error}" if error else record.getMessage()
        self._channel.send(Incident(text, kind=IncidentKind.IGNORED))


class WebFiles(msgspec.Struct, frozen=True):
    """The contents of a ``web`` block's files, and their errors."""

    read_token: str = ""
    write_token: str = ""
    context: ssl.SSLContext | None = None
    certificate: Certificate | None = None
    problems: tuple[str, ...] = ()


def read_files(web: Web) -> WebFiles:
    """Read the tokens and certificate. An unreadable token is replaced by a random one: an empty one would allow all clients."""
    problems: list[str] = []

    def token(path: str) -> str:
        try:
            text = read_password(path, "the token").strip() if path else ""
        except HostError as error:
            problems.append(str(error))
            text = ""
        return text or (os.urandom(32).hex() if path else "")

    context = certificate = None
    if web.certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        try:
            context.load_cert_chain(web.certificate, web.key or None, password="")  # otherwise OpenSSL prompts for a passphrase
            certificate = first_certificate(web.certificate, read_head(web.certificate, MAX_FILE) or b"")
        except OSError as error:  # an SSLError is an OSError; without a certificate every handshake fails
            cause = _diagnose_certificate(web.certificate, web.key) or error.strerror or error
            problems.append(f"web: certificate {web.certificate}: {cause}")
    return WebFiles(token(web.read_token), token(web.write_token), context, certificate, tuple(problems))


def with_previous_certificate(files: WebFiles, web: Web, previous: int) -> WebFiles:
    """Save a working certificate in the descriptor ``previous``, which survives this process, as a fallback for a broken one.

    A failed renewal must not take down the metrics, which are how the administrator would find out about it.
    """
    try:
        if not web.certificate or files.certificate is not None:
            content = b"\n".join(read_head(file, MAX_FILE) or b"" for file in (web.certificate, web.key) if file)
            os.ftruncate(previous, os.pwrite(previous, content, 0))
            return files
        kept = read_files(Web(certificate=f"/proc/self/fd/{previous}"))
    finally:
        os.close(previous)
    if kept.certificate is None:
        return files
    certificate = replace(kept.certificate, name=web.certificate)
    problems = (*files.problems, "the previous certificate stays in use")
    return replace(files, context=kept.context, certificate=certificate, problems=problems)


def _diagnose_certificate(certificate: str, key: str) -> str:
    """Return why OpenSSL cannot use these files, which its own errors do not explain."""
    for file in filter(None, (certificate, key)):
        content = read_head(file, MAX_FILE) or b""
        if content.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return f"{file} has a byte-order mark: save it without one"
        if re.search(rb"^(-----BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED)", content, re.MULTILINE):
            return f"the key in {file} is protected by a passphrase: save it without one"
    key = key or certificate  # one file may have both
    for file, marker, name in ((certificate, b"CERTIFICATE-----", "certificate"), (key, b"PRIVATE KEY-----", "key")):
        if (text := read_head(file, MAX_FILE)) is not None and marker not in text:
            return f"{file} does not contain a {name} in PEM format"
    return ""
