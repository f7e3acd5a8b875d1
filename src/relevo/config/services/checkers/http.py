"""``HTTP_GET`` and ``SSL_GET``: a server is up when every URL returns the expected response.

::

    HTTP_GET {
        virtualhost shop.example.org
        url {
            path /health
            status_code 200-204 301
        }
        url {
            path /version
            regex "^release [0-9]+"
        }
    }
    SSL_GET {
        enable_sni
        url {
            path /
        }
    }
"""

from __future__ import annotations

import re
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, is_decimal
from relevo.config.language.argument_types import MAX_UINT, Argument, boolean, flag, host_name, integer
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import repeated_block
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.services.checks import (
    CONNECTION,
    SECRET_FILE,
    CommonSettings,
    from_server,
    read_escaped,
    register,
    timing,
    verifies,
)
from relevo.config.text.diagnostics import Severity
from relevo.config.text.script_command import script_words
from relevo.config.text.tokenizer import Quoted
from relevo.model import HttpCheck, Url
from relevo.model.checks import REGEX_OPTIONS, SUCCESS, CheckTiming, Header
from relevo.model.secret import Secret

Range = tuple[int, int]


def _digest(cursor: Cursor) -> str:
    value = cursor.word("an MD5 digest").lower()
    if not re.fullmatch(r"[0-9a-f]{32}", value):
        raise cursor.reject(f"invalid MD5 digest '{value}'", "use 32 hexadecimal digits, as printed by md5sum")
    return value


def _status_codes(cursor: Cursor) -> tuple[Range, ...]:
    """Read status codes and ranges. As in keepalived, an invalid one is ignored and the others apply."""
    ranges: list[Range] = []
    cursor.expect_more("a status code")
    while cursor.has_more():
        word = cursor.word()
        low, dash, high = word.partition("-")
        ends = (low, high if dash else low)
        are_codes = all(len(code) == 3 and is_decimal(code, 599) and code[0] != "0" for code in ends)
        if are_codes and ends[0] <= ends[1]:  # three-digit strings sort like their numbers
            ranges.append((int(ends[0]), int(ends[1])))
        else:
            message = f"invalid status code or range '{word}': ignored"
            cursor.report(Severity.ERROR, message, "write 200 or 200-299, from 100 to 599")
    return tuple(ranges)


def _path(cursor: Cursor) -> str:
    value = cursor.word("a path")
    if not value.isprintable():
        raise cursor.reject("the path contains control characters", "percent-encode them, for example as %09")
    if " " in value:
        cursor.warn("the path contains a space: it is sent unchanged, as in keepalived, but most servers reject it", "write %20")
    if Url(path=value).is_absolute:
        return value
    message = f"the path has no leading '/': it is sent unchanged, as in keepalived, and then as /{value} after status 400 or 404"
    cursor.report(Severity.NOTE, message, f"write /{value}")
    return value


def _protocol(cursor: Cursor) -> str:
    if cursor.peek() == "1.0c":  # keepalived also accepts this value in lower case
        return cursor.word().upper()
    return cursor.choice(("1.0", "1.0C", "1.1"), "an HTTP version")


def _fast_recovery(cursor: Cursor) -> bool:
    value = cursor.boolean()
    message = "fast_recovery has no effect in Relevo: all URLs of a recovering server are always checked without delay"
    cursor.report(Severity.NOTE, message, "remove the line", word=0)
    return value


PATH: Final = Keyword("path", Argument(_path, "PATH"), "path of the HTTP request", default_text="none (required)")
STATUS_CODE: Final = Keyword(
    "status_code", Argument(_status_codes, "N[-N] …", "", "100..599"), "HTTP status codes or ranges with which the check passes",
    target="status_codes", default_text="{}-{}".format(*SUCCESS), repeat=Repeat.JOIN,
)  # fmt: skip


def _regex(cursor: Cursor) -> str:
    """Read a regular expression as keepalived does: a single word, with the quoting and escapes of scripts."""
    if not cursor.peek():
        cursor.word("a regular expression")
    raw = cursor.rest()
    words = script_words(f'"{raw[0]}"') if len(raw) == 1 and isinstance(raw[0], Quoted) else script_words(" ".join(raw))
    if len(words) != 1 or not words[0]:
        message = "the regular expression must be a single word: ignored, as in keepalived"
        raise cursor.reject(message, 'quote it: regex "…"', word=1)
    return words[0]


def _regex_options(cursor: Cursor) -> tuple[str, ...]:
    options = []
    cursor.expect_more("an option")
    while cursor.has_more():
        word = cursor.word()
        if word in REGEX_OPTIONS:
            options.append(word)
        else:
            message = f"unknown regex option '{word}': ignored"
            cursor.report(Severity.ERROR, message, f"one of {' '.join(REGEX_OPTIONS)}")
    return tuple(options)


def _regex_stack(cursor: Cursor) -> int:
    """Return the maximum size. keepalived ignores invalid sizes, but its configuration test accepts them."""
    words = (cursor.word("a size"), *cursor.rest())
    sizes = [int(word) for word in words[:2] if re.fullmatch("[0-9]{1,18}", word)]
    if len(words) != 2 or len(sizes) != 2 or sizes[0] > sizes[1]:
        message = "regex_stack needs an initial size and a maximum size that is at least as large: ignored, as in keepalived"
        cursor.report(Severity.NOTE, message, "write: regex_stack 32768 1048576", word=0)
        return 0
    return sizes[1]


REGEX: Final = Keyword(
    "regex",
    Argument(_regex, "EXPRESSION"),
    "PCRE2 regular expression that the response body, or headers that arrive with it, must match",
)
MIN_OFFSET: Final = Keyword(
    "regex_min_offset", integer(0, MAX_UINT, "an offset"), "byte offset in the response body at which the `regex` search starts"
)
MAX_OFFSET: Final = Keyword(
    "regex_max_offset",
    integer(0, MAX_UINT, "an offset"),
    "byte offset in the response body before which a `regex` match must start",
    default_text="none",
)
NO_MATCH: Final = Keyword("regex_no_match", flag(), "invert `regex`: the check passes only if the response does not match")
OPTIONS: Final = Keyword(
    "regex_options",
    Argument(_regex_options, "OPTION …", "", "see pcre2api(3)"),
    "PCRE2 options for `regex`",
    repeat=Repeat.JOIN,
)
_REGEX: Final = (
    REGEX,
    NO_MATCH,
    OPTIONS,
    MIN_OFFSET,
    MAX_OFFSET,
    Keyword(
        "regex_stack",
        Argument(_regex_stack, "START MAX"),
        "lets the `regex` search backtrack as deeply as it can in keepalived with a stack of MAX bytes; START is ignored",
        default_text="a stack of 32 KiB",
    ),
)
TLS_COMPLIANT: Final = Keyword(
    "tls_compliant", boolean(), "end TLS connections with a close_notify alert, and wait until the server closes them"
)


def _token(cursor: Cursor, expected: str) -> str:
    word = cursor.word(expected)
    if not re.fullmatch(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", word):  # RFC 9110 §5.6.2
        raise cursor.reject(f"invalid character in {expected}", "use letters, digits and hyphens, without a colon")
    return word


def _header(cursor: Cursor) -> tuple[Header]:
    name = _token(cursor, "a header name")
    if name.lower() in ("content-length", "transfer-encoding"):
        raise cursor.reject("this header cannot be set: Relevo sends the length of the body", "remove the line")
    if name.lower() == "host":
        raise cursor.reject("this header cannot be set here, because TLS also needs its value", "write virtualhost NAME")
    value = SECRET_FILE.read(cursor) if cursor.statement.keyword == "header_file" else Secret(read_escaped(cursor))
    if re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", value.secret):
        raise cursor.reject("the header contains a line break or another control character", "write each header on its own line")
    return (Header(name, value),)


_REQUEST: Final[tuple[Keyword[Any], ...]] = (
    Keyword("method", Argument(lambda cursor: _token(cursor, "a method").upper(), "METHOD"), "method of the HTTP request"),
    Keyword("header", Argument(_header, "NAME VALUE"), "header to send with the HTTP request", target="headers", repeat=Repeat.JOIN),
    Keyword("header_file", Argument(_header, "NAME FILE"), "header to send with the HTTP request, with its value in a file", sets="header", repeat=Repeat.JOIN),
    Keyword("body", Argument(lambda cursor: Secret(read_escaped(cursor)), "TEXT"), "body of the HTTP request, with the escapes of C", default_text="none"),
)  # fmt: skip
URL: Final = Block(
    "url",
    (
        PATH,
        *_REQUEST,
        Keyword(
            "digest",
            Argument(_digest, "MD5"),
            "expected MD5 digest of the response body; `relevo digest` prints it",
            repeat=Repeat.FIRST,
        ),
        STATUS_CODE,
        Keyword("virtualhost", host_name("a host name"), "Host header of the request for this URL"),
        *_REGEX,
        TLS_COMPLIANT,
    ),
    (Url,),
)
URLS: Final = repeated_block(URL, "URL that the check requests, with the expected response; every URL must pass")

ENABLE_SNI: Final = Keyword("enable_sni", boolean(), "send the host name in the TLS handshake (SNI)")
VERIFY: Final = Keyword(
    "verify",
    boolean(),
    "verify the server's certificate, and that it matches the requested host name if there is one",
    default_text="{}; on with `SSL { ca … }`",
)
_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    *CONNECTION,
    *timing(delay_before_retry_s=3.0),
    Keyword("nb_get_retry", integer(0, MAX_UINT, "a count"), "old spelling of retry", alias_of="retry", note="'nb_get_retry' is deprecated"),
    URLS,
    Keyword("virtualhost", host_name("a host name"), "Host header for all URLs of this check", inherits=from_server("virtualhost")),
    Keyword("http_protocol", Argument(_protocol, "VERSION", "", "1.0 1.0C 1.1"), "HTTP version of the requests; `1.0C` is HTTP/1.0 with `Connection: close`"),
    Keyword("fast_recovery", Argument(_fast_recovery, "[on|off]"), "accepted without effect: all URLs of a recovering server are always checked without delay"),
    Keyword("sni_name", host_name("a host name"), "host name to send in the TLS handshake (SNI); implies `enable_sni`", default_text="the host name of the request"),
    TLS_COMPLIANT,
    ENABLE_SNI,
)  # fmt: skip
HTTP_GET: Final = Block("HTTP_GET", _KEYWORDS, (HttpCheck, CheckTiming))
SSL_GET: Final = Block("SSL_GET", (*_KEYWORDS, VERIFY), (HttpCheck, CheckTiming))


def _url(fields: Fields) -> Url | None:
    path = fields.given(PATH)
    if path is None:
        fields.report(Severity.ERROR, "", "the url block has no path: ignored", "add a path, such as: path /")
        return None
    if fields.get("method") == "HEAD" and ("digest" in fields or REGEX.key in fields):
        fields.report(Severity.WARNING, "method", "the response to HEAD has no body for digest or regex", "use method GET")
    if REGEX.key not in fields:  # an empty pattern would match every page, or none with regex_no_match
        for keyword_def in (NO_MATCH, OPTIONS, MIN_OFFSET, MAX_OFFSET):
            if keyword_def.key in fields:
                message = f"'{keyword_def.name}' requires regex: ignored"
                fields.report(Severity.WARNING, keyword_def.key, message, "write regex EXPRESSION")
        return fields.into(Url, path=path, regex_no_match=False, regex_options=(), regex_min_offset=0, regex_max_offset=0)
    first, last = fields.effective(MIN_OFFSET), fields.effective(MAX_OFFSET)
    if last and first >= last:  # a maximum of 0 means no limit
        message = f"regex_min_offset {first} is not below regex_max_offset {last}: both are ignored, as in keepalived"
        fields.report(Severity.ERROR, MAX_OFFSET.key, message, "increase regex_max_offset")
        first = last = 0
    return fields.into(Url, path=path, regex_min_offset=first, regex_max_offset=last)


def _build(fields: Fields, common: CommonSettings) -> HttpCheck | None:
    name = fields.block.name
    urls = tuple(url for url in map(_url, fields.given(URLS, ())) if url is not None)
    if not urls:
        fields.report(Severity.ERROR, "", f"{name} has no url: the check is ignored", "add url { path / }")
        return None
    tls = name == "SSL_GET"
    return fields.into(
        HttpCheck,
        urls=urls,
        tls=tls,
        verify=tls and verifies(fields),
        enable_sni=fields.effective(ENABLE_SNI) or "sni_name" in fields,
        timing=common.timing,
        connect=common.connect,
        bind=common.bind,
    )


register(HTTP_GET, "health check that passes if every URL returns the expected HTTP response", _build)
register(SSL_GET, "health check that passes if every URL returns the expected response over HTTPS", _build)
