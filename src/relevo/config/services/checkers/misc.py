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

from relevo.config.language.arguments import flag, script, user, whole_seconds
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import Common, Kind, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model import Protocol, VirtualServer
from relevo.model.checks import CheckTiming, MiscCheck
from relevo.model.discovery import ANY

PATH: Final = Keyword("misc_path", script(identity=False), "the command", default_text="none: it is required")
TIMEOUT: Final = Keyword(
    "misc_timeout",
    whole_seconds(0, 4294, "a time limit"),
    "time limit of the command; 0 is the default",
    default_text="the `delay_loop` of the virtual server",
)
USER: Final = Keyword("user", user(), "user of the command", default_text="that of `script_user`")
MISC_CHECK: Final = Block(
    "MISC_CHECK",
    (
        *timing(retry=0),  # keepalived leaves it to the command to try again
        PATH,
        TIMEOUT,
        Keyword("misc_dynamic", flag(), "from exit status 2 on, the weight becomes the status less two", target="dynamic"),
        USER,
    ),
    (MiscCheck, CheckTiming),
)
_USUAL_LIMIT_S: Final = VirtualServer(endpoint=ANY, protocol=Protocol.TCP).delay_loop_s


def _build(fields: Fields, common: Common) -> MiscCheck | None:
    command = fields.given(PATH)
    if command is None:
        fields.report(Severity.ERROR, "", "'MISC_CHECK' without misc_path: left out", "write misc_path COMMAND")
        return None
    if USER.key in fields:
        name, group = fields[USER.key]
        command = msgspec.structs.replace(command, user=name, group=group)
    # As in keepalived, a shorter delay_loop of the server or the check does not shorten the limit.
    limit_s = fields.given(TIMEOUT) or fields.above.value((("virtual_server", "delay_loop"),), _USUAL_LIMIT_S)
    return fields.into(MiscCheck, timing=common.timing, script=command, timeout_s=limit_s)


register(Kind("MISC_CHECK", "up when a command succeeds", MISC_CHECK, _build, over_network=False))
