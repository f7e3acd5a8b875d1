"""``MISC_CHECK``: a server is up when a command succeeds.

::

    MISC_CHECK {
        misc_path "/usr/local/bin/check-db 10.0.0.1"
        misc_timeout 5
        user checker
    }
"""

from __future__ import annotations

import re
from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, flag, user, whole_seconds
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import CommonSettings, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model import Protocol, Script, VirtualServer
from relevo.model.checks import CheckTiming, MiscCheck
from relevo.model.discovery import ANY

_USER_NAME: Final = r"[^\W\d][\w.@-]*\$?"


def _command(cursor: Cursor) -> Script:
    """Read ``COMMAND [USER [GROUP]]``. keepalived ignores the words after the command, so they may be unquoted arguments."""
    command = cursor.script()
    if not command.user:
        return command
    if re.fullmatch(_USER_NAME, command.user):
        message = f"the command runs as '{command.user}' if that user exists; keepalived ignores the word"
        cursor.report(Severity.NOTE, message, "write a separate 'user' line, or quote the command with its arguments", word=2)
        return command  # the daemon looks up the user
    message = f"the words after the command, from '{command.user}' on, are ignored, as in keepalived"
    cursor.warn(message, "write the command with its arguments in quotes", word=2)
    return Script(command.argv)


PATH: Final = Keyword(
    "misc_path",
    Argument(_command, "COMMAND [USER [GROUP]]"),
    "command that the check runs, quoted if it has arguments; USER and GROUP are ignored if either does not exist",
    default_text="none (required)",
)
TIMEOUT: Final = Keyword(
    "misc_timeout",
    whole_seconds(0, 4294, "a timeout"),
    "timeout of the check's command; 0 selects the default",
    default_text="the `delay_loop` of the virtual server",
)
USER: Final = Keyword(
    "user", user(), "user and group that the check's command runs as", default_text="the value of `script_user`"
)
MISC_CHECK: Final = Block(
    "MISC_CHECK",
    (
        *timing(retry=0),  # keepalived leaves retries to the command
        PATH,
        TIMEOUT,
        Keyword(
            "misc_dynamic",
            flag(),
            "treat exit status 2 to 255 as success, and set the server's weight to the status minus 2",
            target="dynamic",
        ),
        USER,
    ),
    (MiscCheck, CheckTiming),
)
_DEFAULT_TIMEOUT_S: Final = VirtualServer(endpoint=ANY, protocol=Protocol.TCP).delay_loop_s


def _build(fields: Fields, common: CommonSettings) -> MiscCheck | None:
    command = fields.given(PATH)
    if command is None:
        fields.report(Severity.ERROR, "", "MISC_CHECK has no misc_path: the check is ignored", "write misc_path COMMAND")
        return None
    optional = bool(command.user) and USER.key not in fields
    if USER.key in fields:
        command = Script(command.argv, *fields[USER.key])
    # As in keepalived, a shorter delay_loop of the server or the check does not shorten the timeout.
    timeout_s = fields.given(TIMEOUT) or fields.enclosing.value((("virtual_server", "delay_loop"),), _DEFAULT_TIMEOUT_S)
    return fields.into(MiscCheck, timing=common.timing, script=command, timeout_s=timeout_s, user_optional=optional)


register(MISC_CHECK, "health check that passes if a command exits with status 0", _build)
