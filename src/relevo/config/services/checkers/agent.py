"""``AGENT_CHECK``: an agent on the real server reports its weight and state, in HAProxy's agent-check protocol.

keepalived has no equivalent. An unresponsive agent changes nothing: the server's other checks determine whether it is up.

::

    AGENT_CHECK {
        connect_port 9999
        send "web"
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_types import text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import CONNECT_PORT, CONNECTION, CommonSettings, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import AgentCheck, CheckTiming

AGENT_CHECK: Final = Block(
    "AGENT_CHECK",
    (
        *CONNECTION,
        *timing(retry=0),
        Keyword("send", text("a line"), "line to send to the agent after connecting", default_text="none"),
    ),
    (AgentCheck, CheckTiming),
)


def _build(fields: Fields, common: CommonSettings) -> AgentCheck | None:
    if CONNECT_PORT.key not in fields:
        message = "AGENT_CHECK has no connect_port: the check is ignored"
        fields.report(Severity.ERROR, "", message, "add connect_port with the agent's port")
        return None
    return fields.into(AgentCheck, timing=common.timing, connect=common.connect, bind=common.bind)


register(
    AGENT_CHECK, "health check that reads the server's weight and state from an agent (HAProxy's agent-check protocol)", _build
)
