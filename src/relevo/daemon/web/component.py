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
from relevo.api.rate_limiter import RateLimiter
from relevo.api.request import RequestRefusal
from relevo.api.schema import Request
from relevo.api.server import respond
from relevo.daemon.component import Daemon
from relevo.daemon.control.request_handlers import handle
from relevo.daemon.web import ENTRY, worker
from relevo.daemon.web.ipc_messages import ApiCall, ApiResponse, CertificateInUse, FromWorker, ToWorker
from relevo.daemon.worker_component import WorkerComponent
from relevo.errors import NoResponse
from relevo.fsm.reporting import raise_or_clear
from relevo.host import libc
from relevo.host.sockets.web_listeners import WebListeners
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind, Level
from relevo.model.tls import Certificate
from relevo.model.web import Web

READ_OR_CHANGE: Final = (schema.Connections, schema.Access)
"""Requests that read or change state, depending on their arguments."""
HISTORY: Final = (schema.Events, schema.Rates, schema.Charts)
READ: Final = (*READ_OR_CHANGE, *HISTORY, schema.Status, schema.Settings, schema.Trace, schema.Sync, schema.Plan)
CHANGE: Final = (*READ_OR_CHANGE, schema.Reload, schema.VerifiedReload, schema.Failover, schema.Server, schema.TestAlert)
MAX_CALLS: Final = 64


def rejection_reason(request: Request, web: Web | None) -> str:
    """Return why the web process may not send this request, or an empty string if it may."""
    changes, may_change = request.is_change, web is not None and web.allows_writes
    if not isinstance(request, CHANGE if changes else READ):
        return "this request is not allowed through the web process"
    if changes and not may_change:
        return "changes are disabled: the web block has no write_token"
    if isinstance(request, schema.VerifiedReload) and request != schema.VerifiedReload(wait=request.wait, by=request.by):
        return "only this node can be reloaded through the web process, and only without options"
    if isinstance(request, schema.Plan) and (request.file or request.former):
        return "only the daemon's own configuration file can be planned through the web process"
    if isinstance(request, schema.Plan) and request.run_checks and not may_change:  # that sends packets to servers
        return "running health checks is disabled: the web block has no write_token"
    return ""


class WebComponent(WorkerComponent[ToWorker]):
    failure_level = Level.WARNING
    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared: Web | None = None
        self._sockets = WebListeners()
        self._unopened: list[str] = []
        self._socket_problem = ""
        # The last working certificate and its key. They stay out of process memory, because every worker is a fork of this one.
        self._previous_certificate = libc.memfd_create("relevo-web")
        self._rate_limiter = RateLimiter()
        self._pending_calls: set[asyncio.Task[None]] = set()
        self._sampling: asyncio.Task[None] | None = None
        self._certificate: Certificate | None = None

    def configure(self, configuration: Configuration) -> None:
        """Open the configured sockets and close the others. Counters are sampled only while there is a ``web`` block."""
        self._apply(configuration.web)

    def _apply(self, declared: Web | None) -> None:
        self._declared = declared
        self._unopened = self._sockets.reconcile(declared)
        self._check_sockets()
        if declared is not None and self._sampling is None:
            self._sampling = self.daemon.start_task(self.daemon.history_store.sample(self.daemon.snapshot), "samples")
        elif declared is None and self._sampling is not None:
            self._sampling.cancel()
            self._sampling = None

    def _check_sockets(self) -> None:
        """Raise a problem for unreachable sockets. VIPs are exempt, because they are absent while another node is master."""
        virtual = self.daemon.configuration.virtual_addresses()
        foreign = (endpoint.address for endpoint in self._sockets.non_local_endpoints() if endpoint.address not in virtual)
        reason = "; ".join([*self._unopened, *(f"{address} is not an address of this node" for address in foreign)])
        if reason != self._socket_problem:
            self._socket_problem = reason
            self.report(raise_or_clear(Kind.WEB_FAILS, "web listen", reason))

    def inherited_fds(self) -> list[int]:
        return [self._previous_certificate, *(sock.fileno() for sock in self._sockets.listeners.values())]

    def entry_point(self) -> Callable[[socket.socket], None]:
        assert self._declared is not None
        return partial(worker.serve, self._declared, self._sockets.listeners, self._previous_certificate)

    def fixed_settings(self) -> object:
        """Return the settings, the sockets, and the metadata of the token and certificate files.

        The worker is replaced only if these change, because its clients lose their connections, and one of them may have
        requested the reload.
        """
        web = self._declared
        files = () if web is None else (web.certificate, web.key, web.read_token, web.write_token)
        return web, self.inherited_fds(), [_file_metadata(file) for file in files if file]

    def handle_message(self, message: ApiCall | CertificateInUse) -> None:
        if isinstance(message, CertificateInUse):
            self._certificate = message.certificate
            return
        refused = None
        if reason := rejection_reason(message.request, self._declared):
            refused = RequestRefusal(reason)
        elif len(self._pending_calls) >= MAX_CALLS:
            refused = RequestRefusal.of(NoResponse(f"too many concurrent requests: the limit is {MAX_CALLS}"))
        if refused is not None:
            self.send(ApiResponse(message.number, refused=refused))
            return
        task = self.daemon.start_task(self._respond(message), "web call")
        self._pending_calls.add(task)
        task.add_done_callback(self._pending_calls.discard)

    async def _respond(self, call: ApiCall) -> None:
        await self._rate_limiter.acquire()
        request = msgspec.structs.replace(call.request, by=f"web, {call.request.by}")  # the name comes from the worker
        reply = await respond(partial(handle, self.daemon), request, self.report)
        if isinstance(reply, RequestRefusal):
            self.send(ApiResponse(call.number, refused=reply))
        else:
            self.send(ApiResponse(call.number, msgspec.json.encode(reply)))

    async def snapshot(self) -> Mapping[str, Any]:
        self._check_sockets()  # an address may be configured after the daemon has started
        fields = await super().snapshot()
        return {**fields, "web_certificate": self._certificate} if fields else fields

    async def shutdown(self) -> None:
        try:
            await super().shutdown()
        finally:
            self._apply(None)


def _file_metadata(file: str) -> tuple[int, ...] | None:
    """Return metadata that changes with a file's contents or permissions."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size, status.st_mode, status.st_uid, status.st_gid
