"""The checks HTTP_GET and SSL_GET: fetch each ``url``, and compare its status, MD5 digest or text with the configuration.

If only the status is checked, ``_LenientReader`` parses the response, as tolerantly as keepalived. Otherwise
``_StrictReader`` decodes it with h11, and the lenient reader takes over when h11 rejects the headers. Both wait for the body,
because a server that hangs after its headers must fail.

    ─▶ GET /alive HTTP/1.0
       Host: www.example.com

    ◀─ HTTP/1.1 200 OK          the status, for ``status_code``
       Content-Length: 3

       ok!                      the body, for ``digest`` and ``regex``
"""

from __future__ import annotations

import hashlib
import re
from typing import Any, Final
from urllib.parse import urlsplit

import h11
import msgspec
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model import HttpCheck, Url
from relevo.model.checks import SUCCESS
from relevo.model.server_states import Failure
from relevo.non_utf8 import decode_lossless, encode_lossless
from relevo.probes.probe_protocol import READ_SIZE, Exchange, SocketOptions, Step, exchange_for
from relevo.probes.regex_search import RegexSearch, matches_status_line

MAX_HEADERS: Final = 65_536
"""Maximum size of the status line and headers in bytes: eight times Apache's limit."""
MAX_DISCARDED: Final = 1 << 18
"""Bytes of a body after which a check of only the status stops reading."""
USER_AGENT: Final = "KeepAliveClient"
"""keepalived's value, by which servers exempt checks from authentication, redirects and logging."""
_STATUS_LINE = re.compile(rb"\A[^ \r\n]* +(\d{3})(?!\d)")
"""As in keepalived, the text before the first space is ignored. SHOUTcast servers send ``ICY``."""
_INTERIM = re.compile(rb"\AHTTP/\d\.\d 1(?!01)\d\d(?!\d)")
"""A 1xx status, which the final response follows. 101 is final: the server switches to another protocol."""
_END_OF_HEAD = re.compile(rb"\r?\n\r?\n")
_CONTENT_LENGTH = re.compile(rb"\ncontent-length:[ \t]*(\d{1,18})[ \t]*\r?\n", re.IGNORECASE)
_WITHOUT_BODY: Final = (101, 204, 304)
_LAST_CHUNK: Final = b"\r\n0\r\n\r\n"


class ProbeResponse(msgspec.Struct):
    """A response: its status and, if the body was read, the body's MD5 digest and why it fails ``regex``."""

    status: int
    digest: str = ""
    regex_problem: str = ""
    chunked_digest: str = ""
    """The digest of a chunked body with its chunk sizes, which keepalived and its genhash calculate."""


class BadResponse(Exception):
    """The response is malformed or too large; ``result`` is the failed result of the check."""

    def __init__(self, failure: Failure, detail: str) -> None:
        super().__init__(detail)
        self.result = Result(failure, detail)


@exchange_for(HttpCheck)
class HttpExchange(Exchange[HttpCheck]):
    """Fetches URL ``number`` of a check on its own connection. If that passes, the exchange for the next URL follows."""

    def __init__(self, check: HttpCheck, number: int = 0, url: Url | None = None) -> None:
        super().__init__(check)
        self._number = number
        self._url = url or check.urls[number]
        self._host = self._url.virtualhost or check.virtualhost
        self.response: ProbeResponse | None = None
        """The response, once it is complete."""
        self._body = _Body(self._url) if self._url.digest or self._url.regex else None
        is_head = self._url.method == "HEAD"
        self._reader = _LenientReader(self._body, is_head=is_head) if self._body is None or is_head else _StrictReader(self._body)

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
        check, url = self.check, self._url
        body = self.reveal(url.body)
        headers = [("User-Agent", USER_AGENT), ("Host", self._host or str(check.connect))]
        if check.http_protocol != "1.0":  # 1.0C is keepalived's name for 1.0 with this line
            headers.append(("Connection", "close"))
        if body or url.method in ("POST", "PUT", "PATCH"):
            headers.append(("Content-Length", str(len(body))))
        if url.headers:
            replaced = {header.name.lower() for header in url.headers}
            headers = [(name, value) for name, value in headers if name.lower() not in replaced]
            headers += [(header.name, decode_lossless(self.reveal(header.value))) for header in url.headers]
        request_line = f"{url.method} {url.path} HTTP/{'1.1' if check.http_protocol == '1.1' else '1.0'}"
        return encode_lossless("\r\n".join((request_line, *map(": ".join, headers), "\r\n"))) + body

    def received(self, data: bytes) -> Step:
        """Process the next bytes of the response; empty bytes mean its end."""
        try:
            self.response = self._read(data)
        except BadResponse as error:
            return replace(error.result, detail=self.quote(str(error))) if self.check.secrets else error.result
        if self.response is None:
            return b""
        return self._conclude(self.response)

    def closed(self) -> Step:
        return self.received(b"")

    def reset(self) -> Step:
        """Accept a reset as the end of a body that has no length. With TLS, keepalived accepts it for any body."""
        reader = self._reader
        has_no_length = isinstance(reader, _LenientReader) and reader.remaining is None
        return self.closed() if reader.status and (self.check.tls or has_no_length) else super().reset()

    def interrupted(self) -> Result | Exchange[Any]:
        """Evaluate the status of an endless stream, unless the check needs the whole body."""
        if self._reader.status and not (self._url.digest or self._url.regex):
            return self._conclude(ProbeResponse(self._reader.status))
        return super().interrupted()

    def _conclude(self, response: ProbeResponse) -> Result | HttpExchange:
        result = check_response(self._url, response)
        if result.passed and self._number + 1 < len(self.check.urls):
            return HttpExchange(self.check, self._number + 1)
        if response.status in (400, 404) and result.failure is Failure.STATUS and not self._url.is_absolute:
            return HttpExchange(self.check, self._number, replace(self._url, path=f"/{self._url.path}"))
        return result

    def _read(self, data: bytes) -> ProbeResponse | None:
        if self._body is not None and self._url.regex:
            self._body.add_raw(data)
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
    """Compare a response with its ``url`` block. If that has no status codes, ``SUCCESS`` is expected."""
    ranges = url.status_codes or (SUCCESS,)
    if not any(low <= response.status <= high for low, high in ranges):
        declared = " ".join(str(low) if low == high else f"{low}-{high}" for low, high in ranges)
        return Result(Failure.STATUS, f"{response.status} for {url.path}, expected {declared}")
    if url.digest and url.digest not in (response.digest, response.chunked_digest):
        return Result(Failure.DIGEST, f"{response.digest} for {url.path}, expected {url.digest}")
    if response.regex_problem:
        return Result(Failure.REGEX, f"{url.path} {response.regex_problem}")
    return Result(detail=f"status {response.status}")


def _name_of(host: str) -> str:
    """Return the host of a Host header as a certificate names it: without port, brackets and final dot."""
    try:
        return (urlsplit(f"//{host}").hostname or "").removesuffix(".")
    except ValueError:
        return host


class _Body:
    """Hashes and searches a body piece by piece."""

    def __init__(self, url: Url) -> None:
        self._md5 = hashlib.md5(usedforsecurity=False)  # else a system in FIPS mode refuses it
        self._url = url
        self._search = RegexSearch(url) if url.regex else None
        self._head: bytes | None = b""  # ``None`` after the headers
        self._raw_search: RegexSearch | None = None

    def add_raw(self, data: bytes) -> None:
        """Add the bytes of one read. keepalived also searches the headers if the start of the body arrives with their end."""
        if self._head is not None:
            self._head += data
            end = _END_OF_HEAD.search(self._head, max(0, len(self._head) - len(data) - 3))
            if end is None:
                return
            data, self._head = self._head, None
            if end.end() < len(data) and not matches_status_line(self._url):  # else ``regex OK`` would accept any body
                self._raw_search = RegexSearch(self._url)
        if self._raw_search is not None:
            self._raw_search.add(data)

    def add(self, data: bytes | bytearray) -> None:
        self._md5.update(data)
        if self._search is not None:
            self._search.add(data)

    def complete(self, status: int, chunked_digest: str = "") -> ProbeResponse:
        with_headers = self._raw_search is not None and self._raw_search.matches()
        problem = self._search.finish(matches_elsewhere=with_headers) if self._search else ""
        return ProbeResponse(status, self._md5.hexdigest(), problem, chunked_digest)


_REQUEST: Final = h11.Request(method="GET", target="/", headers=[("Host", "probe")])
"""A placeholder request, which h11 needs because the length of a response depends on the method (RFC 9112 §6.3)."""


class _StrictReader:
    """Parses valid HTTP with h11. If the headers are malformed it sets ``invalid``, and ``received`` has all bytes so far."""

    def __init__(self, body: _Body) -> None:
        self.body = body
        self.invalid = False
        self.received = bytearray()
        self.status = 0
        self._chunked_md5: hashlib._Hash | None = None
        self._connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADERS)
        self._connection.send(_REQUEST)
        self._connection.send(h11.EndOfMessage())

    def feed(self, data: bytes) -> ProbeResponse | None:
        """Process the next bytes, empty at the end; return the response once it is complete, or raise ``BadResponse``."""
        if not self.status:
            self.received += data
            if len(self.received) > MAX_HEADERS + READ_SIZE:  # h11 limits the size of each interim response, but not their number
                raise BadResponse(Failure.TOO_LARGE, f"more than {MAX_HEADERS} bytes of headers")
        elif self._chunked_md5 is not None:
            self._chunked_md5.update(data)
        try:
            self._connection.receive_data(data)
            while (event := self._connection.next_event()) is not h11.NEED_DATA:
                response = self._handle_event(event)
                if response is not None:
                    return response
        except h11.RemoteProtocolError:
            if self.status and not data:  # as in keepalived, the digest or regex decides whether a short body passes
                return self.body.complete(self.status)
            if self.status:
                raise BadResponse(Failure.NOT_HTTP, "invalid body framing") from None
            self.invalid = True
        return None

    def _handle_event(self, event: object) -> ProbeResponse | None:
        match event:  # an InformationalResponse is skipped: the final response follows
            case h11.Response(status_code=status, headers=headers):
                self.status = status
                if any(name == b"transfer-encoding" for name, _ in headers):
                    self._chunked_md5 = hashlib.md5(self._connection.trailing_data[0], usedforsecurity=False)
            case h11.Data(data=data):
                self.body.add(data)
            case h11.EndOfMessage():
                return self.body.complete(self.status, self._chunked_md5.hexdigest() if self._chunked_md5 else "")
        return None


class _LenientReader:
    """Accepts any response with a status line; the body follows the first empty line. Without ``body`` it is discarded."""

    def __init__(self, body: _Body | None, *, is_head: bool = False) -> None:
        self._is_head = is_head  # the response to HEAD has a length, but no body
        self._body = body
        self._head = bytearray()
        self._head_size = 0  # including the interim responses, which are dropped from ``_head``
        self._searched = 0
        self._discarded = 0
        self.status = 0
        self.remaining: int | None = None  # the missing bytes of a body whose length is known

    def feed(self, data: bytes) -> ProbeResponse | None:
        """Process the next bytes, empty at the end; return the response once it is complete, or raise ``BadResponse``."""
        if not self.status:
            self._head += data
            self._head_size += len(data)
            end = self._find_end()
            if end is None and data and self._head_size <= MAX_HEADERS:
                return None
            status = self._read_status()
            if end is None and self._head_size > MAX_HEADERS:
                raise BadResponse(Failure.TOO_LARGE, f"more than {MAX_HEADERS} bytes of headers")
            self.status, body_start = status, len(self._head) if end is None else end.end()
            length = _CONTENT_LENGTH.search(self._head, 0, body_start)
            self.remaining = 0 if self._is_head or self.status in _WITHOUT_BODY else int(length[1]) if length else None
            part = bytes(self._head[body_start:])
        else:
            part = data
        if self.remaining is not None:
            part = part[: self.remaining]
            self.remaining -= len(part)
        has_ended = not data or self.remaining == 0
        if self._body is not None:
            self._body.add(part)
            return self._body.complete(self.status) if has_ended else None
        self._discarded += len(part)
        return ProbeResponse(self.status) if has_ended or self._discarded >= MAX_DISCARDED or data.endswith(_LAST_CHUNK) else None

    def _read_status(self) -> int:
        match = _STATUS_LINE.match(self._head)
        if match is None:
            shown = bytes(self._head[:40]).decode("ascii", "replace")
            raise BadResponse(Failure.NOT_HTTP, f"the response begins with {shown!r}" if shown else "empty response")
        return int(match[1])

    def _find_end(self) -> re.Match[bytes] | None:
        """Return the empty line that ends the headers, after dropping any interim responses (RFC 9110 §15.2)."""
        while (end := _END_OF_HEAD.search(self._head, self._searched)) is not None and _INTERIM.match(self._head):
            del self._head[: end.end()]
            self._searched = 0
        self._searched = max(0, len(self._head) - 3)  # three of its four bytes may have arrived already
        return end
