"""``TCP_CHECK``: a server is up when a TCP connection opens.

::

    TCP_CHECK {
        connect_timeout 3
    }
"""

from __future__ import annotations

from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block
from relevo.config.services.checks import CONNECTION, CheckType, CommonSettings, register, timing
from relevo.model import TcpCheck
from relevo.model.checks import CheckTiming

TCP_CHECK = Block("TCP_CHECK", (*CONNECTION, *timing()), (TcpCheck, CheckTiming))


def _build(fields: Fields, common: CommonSettings) -> TcpCheck:
    return fields.into(TcpCheck, timing=common.timing, connect=common.connect, bind=common.bind)


register(
    CheckType(
        "TCP_CHECK", "health check that passes if a TCP connection to the server succeeds", TCP_CHECK, _build, copyable=True
    )
)
