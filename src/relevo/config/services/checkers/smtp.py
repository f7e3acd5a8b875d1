"""``SMTP_CHECK``: a server is up when it sends an SMTP greeting and accepts HELO.

::

    SMTP_CHECK {
        helo_name monitor.example.org
    }

Old files have a ``host`` block for each address. As in keepalived, each block becomes a separate check::

    SMTP_CHECK {
        host {
            connect_ip 10.0.0.1
        }
        host {
            connect_ip 10.0.1.1
        }
    }
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.config.language.argument_types import text
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import repeated_block
from relevo.config.language.inheritance import NO_BLOCKS, plan_of
from relevo.config.language.registry import Block, Keyword, Role
from relevo.config.services.checks import CONNECTION, CommonSettings, bind_to, connect_to, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model import Check
from relevo.model.checks import CheckTiming, SmtpCheck

_INHERITED_TIMING: Final = tuple(
    msgspec.structs.replace(keyword_def, inherits=(f"SMTP_CHECK.{keyword_def.name}", *keyword_def.inherits), default=None)
    for keyword_def in timing()
)
_HOST: Final = Block("host", (*CONNECTION, *_INHERITED_TIMING), (SmtpCheck, CheckTiming))
HOSTS: Final = repeated_block(_HOST, "deprecated: an address and port to check; use one SMTP_CHECK per address instead")
SMTP_CHECK: Final = Block(
    "SMTP_CHECK",
    (
        *CONNECTION,
        *timing(),
        Keyword("helo_name", text("a name"), "name that the check sends in HELO", role=Role.MAY_NAME_NODE),
        HOSTS,
    ),
    (SmtpCheck, CheckTiming),
)


def _build(fields: Fields, common: CommonSettings) -> list[Check]:
    """Return one check per ``host``, and one for the block itself if it has no ``host`` or has its own connection settings."""
    hosts = fields.given(HOSTS, ())
    if hosts:
        message = (
            "'host' is deprecated: each becomes a separate check, which in keepalived fails unless it has its own connect_timeout"
        )
        fields.report(Severity.NOTE, HOSTS.key, message, "use a separate SMTP_CHECK for each host")
    own = not hosts or any(keyword_def.key in fields for keyword_def in CONNECTION)
    checks: list[Check] = [_check(fields, common, fields)] if own else []
    for host in hosts:
        host.enclosing = fields.enclosing
        connect = connect_to(host, "SMTP_CHECK", common.declared, common.fallback_port)
        times = {field: host[key] for key, field in plan_of(host.block, CheckTiming).targets.items() if key in host}
        timing = msgspec.structs.replace(common.timing, **times)
        settings = CommonSettings(timing, connect, bind_to(host, connect), common.declared, common.fallback_port)
        checks.append(_check(host, settings, fields))
        host.enclosing = NO_BLOCKS  # a cycle would keep the whole tree in memory
    return checks


def _check(connection: Fields, common: CommonSettings, named: Fields) -> SmtpCheck:
    values = {"helo_name": named["helo_name"]} if "helo_name" in named else {}
    return connection.into(SmtpCheck, timing=common.timing, connect=common.connect, bind=common.bind, **values)


register(SMTP_CHECK, "health check that passes if the server sends an SMTP greeting and accepts HELO", _build)
