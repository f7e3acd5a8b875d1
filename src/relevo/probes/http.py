"""The checks HTTP_GET and SSL_GET: fetch each ``url``, and compare its status, MD5 digest or text with the configuration.

If only the status is checked, ``_LenientReader`` parses the response, as tolerantly as keepalived. Otherwise
``_StrictReader`` decodes it with h11, and the lenient reader takes over when h11 rejects the headers.

    ─▶ GET /alive HTTP/1.0
       Host: www.example.com

    ◀─ HTTP/1.1 200 OK          the status, for ``status_code``
       Content-Length: 3

       ok!                      the body, for ``digest`` and ``regex``
"""

from __future__ import annotations

import hashlib
import re
from typing import Final
from urllib.parse import urlsplit

import h11
import msgspec

from relevo import __version__
from relevo.errors import HostError
from relevo.fsm.check import Failure, Result
from relevo.host import pcre
from relevo.model import Endpoint, HttpCheck, Url
from relevo.model.checks import SUCCESS
from relevo.non_utf8 import encode_lossless
from relevo.probes.probe_protocol import READ_SIZE, Exchange, SocketOptions, Step, exchange_for

MAX_HEADERS: Final = 65_536
"""Maximum size of the status line and headers in bytes: eight times Apache's limit."""
MAX_BODY: Final = 64 << 20
"""Maximum size in bytes of a body that is hashed. Health check pages are small."""
MAX_SEARCHED: Final = 1 << 20
"""Bytes at the beginning of a body that are kept for ``regex``."""
_STATUS_LINE = re.compile(rb"\A(?:HTTP/\d(?:\.\d)?|ICY) +(\d{3})(?!\d)")
"""SHOUTcast servers send ``ICY``. keepalived accepts that, as it ignores everything before the first space."""
_INTERIM = re.compile(rb"\AHTTP/\d\.\d 1(?!01)\d\d(?!\d)")
"""A 1xx status, which the final response follows. 101 is final: the server switches to another protocol."""
_END_OF_HEAD = re.compile(rb"\r?\n\r?\n")


class ProbeResponse(msgspec.Struct):
    """A response: its status and, if the body was read, the body's MD5 digest and its first ``MAX_SEARCHED`` bytes."""

    status: int
    digest: str = ""
    body_prefix: bytes = b""


class BadResponse(Exception):
    """The response is malformed or too large; ``result`` is the failed result of the check."""

    def __init__(self, failure: Failure, detail: str) -> None:
        super().__init__(detail)
        self.result = Result(failure, detail)


@exchange_for(HttpCheck)
class HttpExchange(Exchange[HttpCheck]):
    """Fetches URL ``number`` of a check on its own connection. If that passes, the exchange for the next URL follows."""

    def __init__(self, check: HttpCheck, number: int = 0) -> None:
        super().__init__(check)
        self._number = number
        self._url = check.urls[number]
        self._host = self._url.virtualhost or check.virtualhost
        self.response: ProbeResponse | None = None
        """The response, once it is complete."""
        self._reader: _StrictReader | _LenientReader = _LenientReader(None)
        if self._url.digest or self._url.regex:
            self._reader = _StrictReader(_Body(keep_prefix=bool(self._url.regex)))

    @property
    def socket_options(self) -> SocketOptions:
        check = self.check
        if not check.tls:
            return self.default_options
        # keepalived sends the name only with `enable_sni`. Verifying a certificate needs the name in any case.
        name = (check.sni_name or _name_of(self._host)) if check.verify or check.enable_sni else ""
        close_notify = check.tls_compliant or self._url.tls_compliant
        return SocketOptions(tls=True, server_name=name, verify=check.verify, close_notify=close_notify)

    def opened(self) -> Step:
        return _request(self.check, self._url, self._host)

    def received(self, data: bytes) -> Step:
        """Process the next bytes of the response; empty bytes mean its end."""
        try:
            self.response = self._read(data)
        except BadResponse as error:
            return error.result
        if self.response is None:
            return b""
        result = check_response(self._url, self.response)
        if result.passed and self._number + 1 < len(self.check.urls):
            return HttpExchange(self.check, self._number + 1)
        return result

    def closed(self) -> Step:
        return self.received(b"")

    def _read(self, data: bytes) -> ProbeResponse | None:
        response = self._reader.feed(data)
        if isinstance(self._reader, _LenientReader) or not self._reader.invalid:
            return response
        # h11 rejects a whole response for one malformed header, but a server that passes with keepalived must pass here.
        received = bytes(self._reader.received)
        self._reader = _LenientReader(self._reader.body)
        response = self._reader.feed(received)
        if response is None and not data:  # the connection has ended: pass that on to the new reader
            return self._reader.feed(b"")
        return response


def check_response(url: Url, response: ProbeResponse) -> Result:
    """Compare a response with its ``url`` block. If that has neither status codes nor a digest, ``SUCCESS`` is expected."""
    ranges = url.status_codes or (() if url.digest else (SUCCESS,))
    if ranges and not any(low <= response.status <= high for low, high in ranges):
        declared = " ".join(str(low) if low == high else f"{low}-{high}" for low, high in ranges)
        return Result(Failure.STATUS, f"{response.status} for {url.path}, expected {declared}")
    if url.digest and response.digest != url.digest:
        return Result(Failure.DIGEST, f"{response.digest} for {url.path}, expected {url.digest}")
    if url.regex and (problem := _search(url, response.body_prefix)):
        return Result(Failure.REGEX, f"{url.path} {problem}")
    return Result(detail=f"status {response.status}")


def _search(url: Url, body_prefix: bytes) -> str:
    """Apply ``regex`` to a body; return why the check fails, or an empty string."""
    try:
        offset = pcre.pattern(url.regex, url.regex_options).search(body_prefix, url.regex_min_offset, url.regex_stack)
    except HostError as error:
        return str(error)
    matches = offset is not None and (not url.regex_max_offset or offset < url.regex_max_offset)
    if matches is not url.regex_no_match:
        return ""
    return f"matches '{url.regex}'" if matches else f"does not match '{url.regex}'"


def _request(check: HttpCheck, url: Url, host: str) -> bytes:
    lines = [
        f"GET {url.path} HTTP/{'1.1' if check.http_protocol == '1.1' else '1.0'}",
        f"User-Agent: Relevo/{__version__}",
        f"Host: {host or _host_header(check.connect, check.tls)}",
    ]
    if check.http_protocol != "1.0":  # 1.0C is keepalived's name for 1.0 with this line
        lines.append("Connection: close")
    return encode_lossless("\r\n".join(lines) + "\r\n\r\n")


def _host_header(target: Endpoint, tls: bool) -> str:
    host = f"[{target.address}]" if ":" in target.address else target.address
    return host if target.port == (443 if tls else 80) else f"{host}:{target.port}"


def _name_of(host: str) -> str:
    """Return the host of a Host header as a certificate names it: without port, brackets and final dot."""
    try:
        return (urlsplit(f"//{host}").hostname or "").removesuffix(".")
    except ValueError:
        return host


class _Body:
    """Hashes a body piece by piece, up to ``MAX_BODY``. With ``keep_prefix``, it also stores the beginning."""

    def __init__(self, *, keep_prefix: bool) -> None:
        self._md5 = hashlib.md5(usedforsecurity=False)  # else a system in FIPS mode refuses it
        self._size = 0
        self._kept = bytearray() if keep_prefix else None

    def add(self, data: bytes | bytearray) -> None:
        """Add bytes; ``BadResponse`` if there are too many."""
        self._size += len(data)
        if self._size > MAX_BODY:
            raise BadResponse(Failure.TOO_LARGE, f"more than {MAX_BODY} bytes")
        self._md5.update(data)
        if self._kept is not None and len(self._kept) < MAX_SEARCHED:
            self._kept += data[: MAX_SEARCHED - len(self._kept)]

    def complete(self, status: int) -> ProbeResponse:
        return ProbeResponse(status, self._md5.hexdigest(), bytes(self._kept or b""))


_REQUEST: Final = h11.Request(method="GET", target="/", headers=[("Host", "probe")])
"""A placeholder request, which h11 needs because the length of a response depends on the method (RFC 9112 §6.3)."""


class _StrictReader:
    """Parses valid HTTP with h11. If the headers are malformed it sets ``invalid``, and ``received`` has all bytes so far."""

    def __init__(self, body: _Body) -> None:
        self.body = body
        self.invalid = False
        self.received = bytearray()
        self._status = 0
        self._connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADERS)
        self._connection.send(_REQUEST)
        self._connection.send(h11.EndOfMessage())

    def feed(self, data: bytes) -> ProbeResponse | None:
        """Process the next bytes, empty at the end; return the response once it is complete, or raise ``BadResponse``."""
        if not self._status:
            self.received += data
            if len(self.received) > MAX_HEADERS + READ_SIZE:  # h11 limits the size of each interim response, but not their number
                raise BadResponse(Failure.TOO_LARGE, f"more than {MAX_HEADERS} bytes of headers")
        try:
            self._connection.receive_data(data)
            while (event := self._connection.next_event()) is not h11.NEED_DATA:
                response = self._handle_event(event)
                if response is not None:
                    return response
        except h11.RemoteProtocolError:
            if self._status:
                raise BadResponse(Failure.PROTOCOL, "invalid body framing") from None
            self.invalid = True
        return None

    def _handle_event(self, event: object) -> ProbeResponse | None:
        match event:  # an InformationalResponse is skipped: the final response follows
            case h11.Response(status_code=status):
                self._status = status
            case h11.Data(data=data):
                self.body.add(data)
            case h11.EndOfMessage():
                return self.body.complete(self._status)
        return None


class _LenientReader:
    """Accepts any response with a status line; the body follows the first empty line. Without ``body`` it stops at that line."""

    def __init__(self, body: _Body | None) -> None:
        self._body = body
        self._head = bytearray()
        self._searched = 0
        self._status = 0

    def feed(self, data: bytes) -> ProbeResponse | None:
        """Process the next bytes, empty at the end; return the response once it is complete, or raise ``BadResponse``."""
        if not self._status:
            self._head += data
            end = self._find_end()
            if end is None and data and len(self._head) <= MAX_HEADERS:
                return None
            self._status = self._read_status()
            if end is None and len(self._head) > MAX_HEADERS:
                raise BadResponse(Failure.TOO_LARGE, f"more than {MAX_HEADERS} bytes of headers")
            part = self._head[end.end() :] if end is not None else b""
        else:
            part = data
        if self._body is None:
            return ProbeResponse(self._status)
        self._body.add(part)
        return None if data else self._body.complete(self._status)

    def _read_status(self) -> int:
        match = _STATUS_LINE.match(self._head)
        if match is None:
            shown = bytes(self._head[:40]).decode("ascii", "replace")
            raise BadResponse(Failure.PROTOCOL, f"the response begins with {shown!r}" if shown else "empty response")
        return int(match[1])

    def _find_end(self) -> re.Match[bytes] | None:
        """Return the empty line that ends the headers, after dropping any interim responses (RFC 9110 §15.2)."""
        while (end := _END_OF_HEAD.search(self._head, self._searched)) is not None and _INTERIM.match(self._head):
            del self._head[: end.end()]
            self._searched = 0
        self._searched = max(0, len(self._head) - 3)  # three of its four bytes may have arrived already
        return end
