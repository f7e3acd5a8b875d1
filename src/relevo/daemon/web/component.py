"""The supervisor's side of the web process: opens its sockets, handles its requests, and samples counters for its charts.

    browser ── GET /api/… ──▶ worker: authorises ── ApiCall(7, Status) ──▶ component: authorises ──▶ control.requests
    browser ◀── 200, JSON ─── worker ◀───────────── response 7, JSON ───── component ◀────────────── the result

The worker checks the tokens. In case it is compromised, this side also limits which requests it may send (``READ``, ``CHANGE``),
and how many at a time. The module is imported only for a configuration with a ``web`` block.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from relevo.api import schema
from relevo.api.rate_limiter import Turns
from relevo.api.schema import Request, RequestRefusal
from relevo.api.server import answer
from relevo.daemon.component import Daemon
from relevo.daemon.control.requests import handle
from relevo.daemon.web import ENTRY, worker
from relevo.daemon.web.messages import ApiAnswer, ApiCall, FromWorker, Shown, ToWorker
from relevo.daemon.worker_component import WorkerPart
from relevo.errors import NoAnswer
from relevo.fsm.reporting import hold_if
from relevo.host.sockets.web_listeners import WebSockets
from relevo.model import Configuration
from relevo.model.certificate import Certificate
from relevo.model.problems import Kind, Level
from relevo.model.web import Web

BOTH: Final = (schema.Connections, schema.Access)
"""Requests that read or change state, depending on their arguments."""
READ: Final = (*BOTH, schema.Status, schema.Events, schema.Rates, schema.Trace, schema.Sync, schema.Plan)
CHANGE: Final = (*BOTH, schema.Reload, schema.Failover, schema.Server, schema.TestAlert)
MAX_CALLS: Final = 64
"""Maximum number of concurrent requests."""


def refusal(request: Request, web: Web | None) -> str:
    """Return why the web process may not send this request, or an empty string if it may."""
    changes, may_change = schema.changes(request), web is not None and web.may_change
    if not isinstance(request, CHANGE if changes else READ):
        return "this request is not allowed through the web process"
    if changes and not may_change:
        return "changes are disabled: the web block has no write_token"
    if isinstance(request, schema.Plan) and (request.file or request.former):
        return "only the daemon's own configuration file can be planned through the web process"
    if isinstance(request, schema.Plan) and request.ask_checks and not may_change:  # that sends packets to servers
        return "running health checks is disabled: the web block has no write_token"
    return ""


class WebPart(WorkerPart[ToWorker]):
    """Opens the worker's listening sockets, handles its requests, and samples counters for its charts."""

    missed = Level.WARNING
    entry = ENTRY
    says = FromWorker
    hears = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared: Web | None = None
        self._sockets = WebSockets()
        self._unopened: list[str] = []
        self._said = ""
        # The last working certificate and its key. They stay out of process memory, because every worker is a fork of this one.
        self._former_certificate = os.memfd_create("relevo-web", os.MFD_CLOEXEC)
        self._turns = Turns()
        self._answering: set[asyncio.Task[None]] = set()
        self._sampling: asyncio.Task[None] | None = None
        self._shown: Certificate | None = None

    def match(self, configuration: Configuration) -> None:
        """Open the configured sockets and close the others. Counters are sampled only while there is a ``web`` block."""
        self._follow(configuration.web)

    def _follow(self, declared: Web | None) -> None:
        self._declared = declared
        self._unopened = self._sockets.match(declared)
        self._look_at_sockets()
        if declared is not None and self._sampling is None:
            self._sampling = asyncio.create_task(self.daemon.record.sample(self.daemon.snapshot), name="samples")
        elif declared is None and self._sampling is not None:
            self._sampling.cancel()
            self._sampling = None

    def _look_at_sockets(self) -> None:
        """Raise a problem for unreachable sockets. VIPs are exempt, because they are absent while another node is master."""
        virtual = self.daemon.configuration.virtual_addresses()
        foreign = (place.address for place in self._sockets.elsewhere() if place.address not in virtual)
        why = "; ".join([*self._unopened, *(f"{address} is not an address of this node" for address in foreign)])
        if why != self._said:
            self._said = why
            self.say(hold_if(Kind.WEB_FAILS, "web listen", why))

    def inherits(self) -> list[int]:
        return [self._former_certificate, *(sock.fileno() for sock in self._sockets.present.values())]

    def body(self) -> Callable[[socket.socket], None]:
        assert self._declared is not None
        return partial(worker.serve, self._declared, self._sockets.present, self._former_certificate)

    def depends_on(self) -> object:
        """Return the settings, the sockets, and the metadata of the token and certificate files.

        The worker is replaced only if these change, because its clients lose their connections, and one of them may have
        requested the reload.
        """
        web = self._declared
        files = () if web is None else (web.certificate, web.key, web.read_token, web.write_token)
        return web, self.inherits(), [_state(file) for file in files if file]

    def take(self, message: ApiCall | Shown) -> None:
        """Start handling a client's request, or record the certificate that the worker serves."""
        if isinstance(message, Shown):
            self._shown = message.certificate
            return
        refused = None
        if reason := refusal(message.request, self._declared):
            refused = RequestRefusal(reason)
        elif len(self._answering) >= MAX_CALLS:
            refused = RequestRefusal.of(NoAnswer(f"too many concurrent requests: the limit is {MAX_CALLS}"))
        if refused is not None:
            self.send(ApiAnswer(message.number, refused=refused))
            return
        task = self.daemon.begin(self._answer(message), "web call")
        self._answering.add(task)
        task.add_done_callback(self._answering.discard)

    async def _answer(self, call: ApiCall) -> None:
        await self._turns.take()
        request = msgspec.structs.replace(call.request, by=f"web, {call.request.by}")  # the name comes from the worker
        reply = await answer(partial(handle, self.daemon), request)
        if isinstance(reply, RequestRefusal):
            self.send(ApiAnswer(call.number, refused=reply))
        else:
            self.send(ApiAnswer(call.number, msgspec.json.encode(reply)))

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the state of the worker, and the certificate that it serves."""
        self._look_at_sockets()  # an address may be configured after the daemon has started
        fields = await super().snapshot()
        return {**fields, "web_certificate": self._shown} if fields else fields

    async def end(self) -> None:
        """Stop the worker, and close its sockets."""
        try:
            await super().end()
        finally:
            self._follow(None)


def _state(file: str) -> tuple[int, ...] | None:
    """Return metadata that changes with a file's contents or permissions."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size, status.st_mode, status.st_uid, status.st_gid
