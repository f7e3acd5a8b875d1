"""``MISC_CHECK``: a server is up when a command succeeds.

::

    MISC_CHECK {
        misc_path "/usr/local/bin/check-db 10.0.0.1"
        misc_timeout 5
        user checker
    }
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.config.language.argument_types import flag, script, user, whole_seconds
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import CheckType, CommonSettings, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model import Protocol, VirtualServer
from relevo.model.checks import CheckTiming, MiscCheck
from relevo.model.discovery import ANY

PATH: Final = Keyword(
    "misc_path",
    script(identity=False),
    "command that the check runs; quote it if it has arguments",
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
    if USER.key in fields:
        name, group = fields[USER.key]
        command = msgspec.structs.replace(command, user=name, group=group)
    # As in keepalived, a shorter delay_loop of the server or the check does not shorten the timeout.
    timeout_s = fields.given(TIMEOUT) or fields.enclosing.value((("virtual_server", "delay_loop"),), _DEFAULT_TIMEOUT_S)
    return fields.into(MiscCheck, timing=common.timing, script=command, timeout_s=timeout_s)


register(
    CheckType("MISC_CHECK", "health check that passes if a command exits with status 0", MISC_CHECK, _build, over_network=False)
)
