"""Persistence: for how long a client keeps its server, and what one client is.

::

    persistence_timeout 600
    persistence_granularity 255.255.255.0    # clients of one /24 share a server
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from relevo.config.language.arguments import Argument
from relevo.config.language.cursor import Cursor, is_decimal
from relevo.config.language.defaults import default_of
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Keyword
from relevo.config.services.groups import Member
from relevo.config.text.diagnostics import Severity

MAX_PERSISTENCE_S: Final = 31 * 86400
"""keepalived's limit."""
USUAL_PERSISTENCE_S: Final = 360
"""Of ``persistence_timeout`` without a value, in keepalived too."""
_MASK: Final = r"[0-9]{1,10}(\.[0-9]{1,10}){0,3}"
"""What keepalived takes for a netmask, whichever bits it has: one to four numbers (inet_aton(3))."""


def _timeout(cursor: Cursor) -> int:
    if not cursor.more():
        return USUAL_PERSISTENCE_S
    value = cursor.integer(0, MAX_PERSISTENCE_S, "a persistence timeout", lenient=False)
    if value == 0:
        cursor.warn("persistence_timeout 0 means off", "remove the line")
    return value


def _length(cursor: Cursor) -> int:
    """Return the length of the prefix that is one client."""
    word = cursor.word("a netmask or prefix length")
    if is_decimal(word, 128):
        return int(word)
    from ipaddress import IPv4Network

    hint = "write 255.255.255.0 or 24"
    if not re.fullmatch(_MASK, word):
        raise cursor.reject(f"'{word}' is not a netmask", hint)
    with suppress(ValueError):
        network = IPv4Network(f"0.0.0.0/{word}")
        if str(network.netmask) == word:  # Python takes the inverse of a netmask too
            return network.prefixlen
    # No prefix has holes. A client by itself is never sent to a server that another one chose.
    cursor.report(Severity.ERROR, f"'{word}' has holes for a netmask: an address is a client, unlike in keepalived", hint)
    return 128


PERSISTENCE: Final = Keyword(
    "persistence_timeout",
    Argument(_timeout, "[N]", "s", f"1..{MAX_PERSISTENCE_S}", written=lambda seconds: str(seconds or "off")),
    "how long a client keeps its server",
    target="persistence_timeout_s",
    default_text=f"{{}}; {USUAL_PERSISTENCE_S} without a value",
)
GRANULARITY: Final = Keyword(
    "persistence_granularity",
    Argument(_length, "NETMASK | LENGTH", written=lambda length: "one address" if length in (32, 128) else str(length)),
    "what counts as one client; turns persistence on",
)


def persistence(fields: Fields, members: Sequence[Member]) -> tuple[int, int]:
    """Return for how long a client keeps its server, 0 for no persistence, and the length of the prefix that is one client."""
    ipv6 = ":" in members[0].endpoint.address
    timeout_s, length = fields.effective(PERSISTENCE), _declared_length(fields, ipv6=ipv6)
    if not timeout_s and length is not None:
        message = f"persistence_granularity turns persistence on, as in keepalived: {USUAL_PERSISTENCE_S} s is used"
        fields.report(Severity.NOTE, GRANULARITY.key, message, "write persistence_timeout too")
        timeout_s = USUAL_PERSISTENCE_S
    if not timeout_s and any(not (member.endpoint.port or member.mark) for member in members):
        # IPVS takes such a service without persistence too, and then refuses every connection.
        message = f"a service of every port must be persistent: {USUAL_PERSISTENCE_S} s is used"
        fields.report(Severity.WARNING, "", message, "write persistence_timeout too")
        timeout_s = USUAL_PERSISTENCE_S
    if length is None:
        return timeout_s, 128 if ipv6 else default_of(fields.block, GRANULARITY)
    return timeout_s, length


def _declared_length(fields: Fields, *, ipv6: bool) -> int | None:
    """Return the length that ``persistence_granularity`` gives; ``None`` without a line that fits the IP version."""
    length = fields.given(GRANULARITY)
    if length is None:
        return None
    written = fields.origin[GRANULARITY.key].args[0]
    is_length = length > 0 and is_decimal(written, 128)
    if ipv6 and not is_length:
        message = f"'{written}' is no prefix length of IPv6: ignored, as in keepalived"
        fields.report(Severity.ERROR, GRANULARITY.key, message, "write a length from 1 to 128, such as 64")
        return None
    if not ipv6 and is_length:
        message = f"{length} is taken for a prefix length; keepalived takes it for the netmask 0.0.0.{length}"
        fields.report(Severity.WARNING, GRANULARITY.key, message, "write a netmask such as 255.255.255.0")
    return length if ipv6 else min(32, length)
