"""``SMTP_CHECK``: a server is up when it greets as a mail server, and accepts HELO.

::

    SMTP_CHECK {
        helo_name monitor.example.org
    }

Old files have a block for each address that is checked. keepalived makes a check of each, and so does this page::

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

from typing import Any, Final

import msgspec

from relevo.config.language.arguments import text
from relevo.config.language.evaluate import in_braces
from relevo.config.language.fields import Fields
from relevo.config.language.inheritance import NO_BLOCKS, plan_of
from relevo.config.language.registry import Again, Block, Keyword
from relevo.config.services.checks import CONNECTION, Common, Kind, bind_to, connect_to, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model import Check
from relevo.model.checks import CheckTiming, SmtpCheck

_OF_CHECK: Final = tuple(
    msgspec.structs.replace(row, inherits=(f"SMTP_CHECK.{row.name}", *row.inherits), default=None) for row in timing()
)
_HOST: Final = Block("host", (*CONNECTION, *_OF_CHECK), (SmtpCheck, CheckTiming))
HOSTS: Final[Keyword[Any]] = Keyword("host", in_braces(_HOST), "old way to name what is checked", again=Again.EACH)
SMTP_CHECK: Final = Block(
    "SMTP_CHECK",
    (*CONNECTION, *timing(), Keyword("helo_name", text("a name"), "name given to the server"), HOSTS),
    (SmtpCheck, CheckTiming),
)


def _build(fields: Fields, common: Common) -> list[Check]:
    """Return one check, and one for each ``host``; the first only if there is no host, or it has a connection of its own."""
    hosts = fields.given(HOSTS, ())
    if hosts:
        message = "'host' is deprecated: a check for each; keepalived's fails unless it has a connect_timeout of its own"
        fields.report(Severity.NOTE, HOSTS.key, message, "write an SMTP_CHECK for each host, with its settings in it")
    own = not hosts or any(row.key in fields for row in CONNECTION)
    checks: list[Check] = [_check(fields, common, fields)] if own else []
    for host in hosts:
        host.above = fields.above
        connect = connect_to(host, "SMTP_CHECK", common.declared, common.without_port)
        times = {field: host[key] for key, field in plan_of(host.block, CheckTiming).targets.items() if key in host}
        timing = msgspec.structs.replace(common.timing, **times)
        settings = Common(timing, connect, bind_to(host, connect), common.declared, common.without_port)
        checks.append(_check(host, settings, fields))
        host.above = NO_BLOCKS  # a cycle would keep the whole tree in memory
    return checks


def _check(connection: Fields, common: Common, named: Fields) -> SmtpCheck:
    values = {"helo_name": named["helo_name"]} if "helo_name" in named else {}
    return connection.into(SmtpCheck, timing=common.timing, connect=common.connect, bind=common.bind, **values)


register(Kind("SMTP_CHECK", "up when a mail server greets", SMTP_CHECK, _build))
