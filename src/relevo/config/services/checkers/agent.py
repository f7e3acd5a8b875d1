"""``AGENT_CHECK``: a program on the server says how much the server takes, in the words of HAProxy's agent-check.

keepalived has nothing of it. An agent that does not answer changes nothing: the other checks of the server say whether it lives.

::

    AGENT_CHECK {
        connect_port 9999
        send "web"
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.arguments import text
from relevo.config.language.fields import Fields
from relevo.config.language.registry import OURS, Block, Keyword
from relevo.config.services.checks import CONNECT_PORT, CONNECTION, Common, Kind, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import AgentCheck, CheckTiming

AGENT_CHECK: Final = Block(
    "AGENT_CHECK",
    (
        *CONNECTION,
        *timing(retry=0),
        Keyword("send", text("a line"), "line that the agent is sent", default_text="none", since=OURS),
    ),
    (AgentCheck, CheckTiming),
)


def _build(fields: Fields, common: Common) -> AgentCheck | None:
    if CONNECT_PORT.key not in fields:
        fields.report(Severity.ERROR, "", "'AGENT_CHECK' without the port of the agent: left out", "write connect_port N")
        return None
    return fields.into(AgentCheck, timing=common.timing, connect=common.connect, bind=common.bind)


register(Kind("AGENT_CHECK", "weight and state that an agent on the server says", AGENT_CHECK, _build, since=OURS))
