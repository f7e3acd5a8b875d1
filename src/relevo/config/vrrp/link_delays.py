"""``interface_up_down_delays``: how long an interface must be down, or up, before it counts.

::

    interface_up_down_delays {
        eth0 0.5 2
    }

A link that flaps causes no transition then. No delay is so long that a backup takes over before the master knows that it is in
FAULT: two nodes would have the addresses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from relevo.config.language.arguments import Argument, Located, interface, usable_entries
from relevo.config.language.cursor import Cursor
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Again, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import LinkDelay, VrrpInstance

MAX_LINK_DELAY_S: Final = 255.0


def _delay(line: Cursor) -> LinkDelay:
    name = interface().read(line)
    down_s = line.seconds(0, MAX_LINK_DELAY_S, "a delay")
    # Without a second number keepalived's manual takes the first again, and its program 0. The manual counts here.
    up_s = line.seconds(0, MAX_LINK_DELAY_S, "a delay") if line.more() else down_s
    return LinkDelay(name, down_s, up_s)


def _delays(cursor: Cursor) -> tuple[Located[LinkDelay], ...]:
    return usable_entries(cursor, _delay)


LINK_DELAYS: Final = Keyword(
    "interface_up_down_delays",
    Argument(_delays, "{ INTERFACE DOWN [UP] … }", "s", f"0..{MAX_LINK_DELAY_S:g}", takes_block=True),
    "how long interfaces must be down, or up, before it counts: one that flaps causes no transition",
    again=Again.JOIN,
)


def link_delays(root: Fields, instances: Sequence[VrrpInstance]) -> tuple[LinkDelay, ...]:
    """Return the delays of each interface; the last line about one counts."""
    delays: dict[str, LinkDelay] = {}
    waits: dict[str, float] = {}  # how long the most impatient backup waits at least, by interface
    for instance in instances:
        wait_s = (instance.down_timer_adverts - 1) * instance.advert_interval_s
        waits[instance.interface] = min(wait_s, waits.get(instance.interface, wait_s))
    for line in root.given(LINK_DELAYS, ()):
        delay = line.value
        most = waits.get(delay.interface, delay.down_s)
        if delay.down_s > most:
            message = f"a backup would take over before {delay.interface} counts as down: a down delay of {most:g} s is used"
            hint = "the delay is shorter than the adverts that may be missed"
            root.findings.add(Severity.WARNING, line.at.place(1), message, hint, LINK_DELAYS.key)
            delay = msgspec.structs.replace(delay, down_s=most)
        delays[delay.interface] = delay
    return tuple(delays.values())
