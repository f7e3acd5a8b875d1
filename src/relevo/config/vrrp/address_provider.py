"""``address_provider``: the commands for VIPs that a cloud or hosting provider routes, instead of learning them by ARP.

::

    address_provider {
        attach_script "/usr/local/bin/floating-ip attach"
        check_script "/usr/local/bin/floating-ip check"
    }
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_types import script, seconds
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import ASSEMBLED, Block, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model.vrrp import AddressProvider

ATTACH: Final = Keyword(
    "attach_script",
    script(),
    "command that asks the provider to route the VIPs to this node; it may be repeated",
    default_text="none (required)",
)
CHECK: Final = Keyword(
    "check_script",
    script(),
    "command that exits with 0 if the provider routes the VIPs to this node, with 1 if not, and otherwise if that is unknown",
    default_text="none (required)",
)
INTERVAL: Final = Keyword(
    "interval",
    seconds(1, 86_400, "an interval"),
    "interval between two checks of the master, and longest delay of a retry",
    target="interval_s",
)
TIMEOUT: Final = Keyword(
    "timeout",
    seconds(1, 3600, "a timeout"),
    "time after which either command is terminated",
    target="timeout_s",
)
ADDRESS_PROVIDER: Final[Keyword[Any]] = Keyword(
    "address_provider",
    in_braces(Block("address_provider", (ATTACH, CHECK, INTERVAL, TIMEOUT), (AddressProvider,))),
    "commands with which the master attaches the VIPs at a cloud or hosting provider, and verifies that",
    target=ASSEMBLED,
)


def address_provider(instance: Fields) -> AddressProvider | None:
    block: Fields | None = instance.given(ADDRESS_PROVIDER)
    if block is None:
        return None
    for required in (ATTACH, CHECK):
        if required.key not in block:
            block.report(
                Severity.ERROR, "", f"address_provider has no {required.name}: ignored", f"write {required.name} COMMAND"
            )
            return None
    return block.into(AddressProvider)
