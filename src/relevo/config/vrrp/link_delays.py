"""``interface_up_down_delays``: how long an interface must be down, or up, before the change takes effect.

::

    interface_up_down_delays {
        eth0 0.5 2
    }

A flapping link then causes no transition. The down delay is capped so that the master enters FAULT before a backup takes over;
otherwise both nodes would hold the VIPs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, Located, interface, valid_entries
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword, Repeat
from relevo.config.text.diagnostics import Severity
from relevo.model import LinkDelay, VrrpInstance

MAX_LINK_DELAY_S: Final = 255.0


def _delay(line: Cursor) -> LinkDelay:
    name = interface().read(line)
    down_s = line.seconds(0, MAX_LINK_DELAY_S, "a delay")
    # The default up delay is the down delay in keepalived's manual, but 0 in its code. Relevo follows the manual.
    up_s = line.seconds(0, MAX_LINK_DELAY_S, "a delay") if line.has_more() else down_s
    return LinkDelay(name, down_s, up_s)


def _delays(cursor: Cursor) -> tuple[Located[LinkDelay], ...]:
    return valid_entries(cursor, _delay)


LINK_DELAYS: Final = Keyword(
    "interface_up_down_delays",
    Argument(_delays, "{ INTERFACE DOWN [UP] … }", "s", f"0..{MAX_LINK_DELAY_S:g}", takes_block=True),
    "time for which an interface must stay down (DOWN) or up (UP) before VRRP reacts, so that a flapping link causes "
    "no transition",
    repeat=Repeat.JOIN,
)


def link_delays(root: Fields, instances: Sequence[VrrpInstance]) -> tuple[LinkDelay, ...]:
    """Return the delays of each interface. The last line for an interface wins."""
    delays: dict[str, LinkDelay] = {}
    waits: dict[str, float] = {}  # the shortest time before a backup takes over, by interface
    for instance in instances:
        wait_s = (instance.down_timer_adverts - 1) * instance.advert_interval_s
        waits[instance.interface] = min(wait_s, waits.get(instance.interface, wait_s))
    for line in root.given(LINK_DELAYS, ()):
        delay = line.value
        maximum = waits.get(delay.interface, delay.down_s)
        if delay.down_s > maximum:
            message = f"the down delay of {delay.interface} is so long that a backup would take over first: {maximum:g} s is used"
            hint = "use at most (down_timer_adverts - 1) * advert_int"
            root.diagnostics.add(Severity.WARNING, line.at.position(1), message, hint, LINK_DELAYS.key)
            delay = msgspec.structs.replace(delay, down_s=maximum)
        delays[delay.interface] = delay
    return tuple(delays.values())
