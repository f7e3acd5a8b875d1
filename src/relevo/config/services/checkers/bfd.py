"""``BFD_CHECK``: a server is up while a BFD session is.

::

    BFD_CHECK {
        name server1
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_types import boolean, text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import CommonSettings, from_server, register
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.bfd import FOR_CHECKS, is_available
from relevo.model.checks import BfdCheck

SESSIONS: Final = "BFD sessions"
"""Key in ``global_defs`` for the blocks of all BFD sessions by name, which may be declared after the check."""
NAME: Final = Keyword(
    "name",
    text("a bfd_instance"),
    "name of the bfd_instance that the check follows",
    target="session",
    default_text="none (required)",
)
ALPHA: Final = Keyword(
    "alpha",
    boolean(),
    "keep the real server out of service at startup until the BFD session is up",
    inherits=from_server("alpha"),
)
BFD_CHECK: Final = Block("BFD_CHECK", (NAME, ALPHA), (BfdCheck,))


def _build(fields: Fields, _common: CommonSettings) -> BfdCheck | None:
    name = fields.given(NAME)
    if name is None:
        fields.report(Severity.ERROR, "", "BFD_CHECK has no bfd_instance name: the check is ignored", "write name SESSION")
        return None
    sessions: dict[str, Fields] = fields.enclosing.value((("global_defs", SESSIONS),), {})
    if name not in sessions:
        message = f"bfd_instance '{name}' does not exist: the check is ignored, as in keepalived"
        fields.report(Severity.ERROR, NAME.key, message, f"declare bfd_instance {name} {{ neighbor_ip ADDRESS }}")
        return None
    if not is_available(sessions[name], FOR_CHECKS):
        message = f"bfd_instance '{name}' has 'vrrp' without 'checker': the check is ignored, as in keepalived"
        fields.report(Severity.WARNING, NAME.key, message, "add 'checker' to the bfd_instance")
        return None
    return fields.into(BfdCheck, session=name)


register(BFD_CHECK, "health check that passes while a BFD session is up", _build)
