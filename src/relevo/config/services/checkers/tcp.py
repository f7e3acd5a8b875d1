r"""``TCP_CHECK``: a server is up when a TCP connection opens, and any send and expect steps succeed.

::

    TCP_CHECK {
        connect_timeout 3
        send "version\r\n"
        expect VERSION
    }
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.services.checkers.declared import build_check, keywords_of
from relevo.config.services.checks import SECRET_FILE, CommonSettings, read_escaped, read_hex, read_literal, register
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import CheckTiming, TcpCheck, TcpStep
from relevo.model.secret import Secret
from relevo.non_utf8 import decode_lossless

STEPS: Final = "steps"
"""The key under which the block stores its steps of all kinds, in file order."""


def _step(name: str, syntax: str, help_text: str, read: Callable[[Cursor], TcpStep]) -> Keyword[tuple[TcpStep]]:
    argument = Argument(lambda cursor: (read(cursor),), syntax)
    return Keyword(name, argument, help_text, sets=STEPS, repeat=Repeat.JOIN)


HALF_OPEN: Final = Keyword(
    "half_open",
    Argument(Cursor.boolean, "[on|off]"),
    "reset the connection instead of completing the handshake, so that the server application does not see the check",
    default_text="on for MySQL, MariaDB and SSH servers with FULLNAT or the `proxy` data plane",
)
TCP_CHECK: Final = Block(
    "TCP_CHECK",
    (
        *keywords_of(TcpCheck),
        HALF_OPEN,
        _step("send", "TEXT", "step that sends text, with the escapes of C", lambda cursor: TcpStep(Secret(read_escaped(cursor)))),
        _step("send_hex", "HEX", "step that sends bytes", lambda cursor: TcpStep(Secret(read_hex(cursor)))),
        _step("send_file", "FILE", "step that sends the password or token in a file, without its line ending", lambda cursor: TcpStep(SECRET_FILE.read(cursor))),
        _step("expect", "TEXT", "step that waits until the reply contains the text, with the escapes of C", lambda cursor: TcpStep(expect=decode_lossless(read_escaped(cursor)))),
        _step("expect_hex", "HEX", "step that waits until the reply contains the bytes", lambda cursor: TcpStep(expect=decode_lossless(read_hex(cursor)))),
        _step("expect_regex", "EXPRESSION", "step that waits until the reply matches the PCRE2 regular expression", lambda cursor: TcpStep(regex=read_literal(cursor))),
    ),
    (TcpCheck, CheckTiming),
)  # fmt: skip


def _build(fields: Fields, common: CommonSettings) -> TcpCheck:
    check = build_check(fields, common, steps=fields.get(STEPS, ()))
    assert isinstance(check, TcpCheck)
    if check.half_open and (check.steps or check.tls):
        message = "half_open is ignored: tls, send and expect need a complete connection"
        fields.report(Severity.WARNING, HALF_OPEN.key, message, "remove the line")
    return check


register(
    TCP_CHECK,
    "health check that passes if a TCP connection to the server succeeds, and any `send` and `expect` steps complete",
    _build,
    copyable=True,
)
