"""``PING_CHECK``: a server is up when it answers an ICMP echo request.

::

    PING_CHECK {
        retry 3
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block
from relevo.config.services.checks import CONNECTION, CheckType, CommonSettings, register, timing
from relevo.model.checks import CheckTiming, PingCheck

PING_CHECK: Final = Block("PING_CHECK", (*CONNECTION, *timing()), (PingCheck, CheckTiming))


def _build(fields: Fields, common: CommonSettings) -> PingCheck:
    return fields.into(PingCheck, timing=common.timing, connect=common.connect, bind=common.bind)


register(CheckType("PING_CHECK", "health check that passes if the server answers an ICMP echo request", PING_CHECK, _build))
