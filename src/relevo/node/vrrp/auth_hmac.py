"""Signs and verifies the adverts of one virtual router (``auth_hmac``).

Each advert has a sequence number that is greater than the sender's last one. The number is derived from the time, so a restarted
node continues above its previous numbers without storing them. A replayed advert is rejected: it is outside the time window, or
its number is not above the sender's last one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from relevo.model import AuthHmac
from relevo.wire import auth_hmac as wire
from relevo.wire.vrrp import AdvertDropReason

UNITS_PER_S: Final = 2**32
"""Sequence number increments per second."""
MAX_SENDERS: Final = 64
"""Senders whose last number is stored, which requires a valid signature. When the table is full, the oldest is evicted."""


class HmacAuthenticator:
    """Signs and verifies adverts. ``utc`` returns Unix seconds."""

    def __init__(self, utc: Callable[[], float]) -> None:
        self._utc = utc
        self._sent = 0
        self._last: dict[str, int] = {}  # the last number of each sender
        self.skew_s = 0.0
        """How far the last sender's clock is behind this node's."""

    def sign(self, advert: bytes, source: str, settings: AuthHmac) -> bytes:
        """Return the trailer of the next advert."""
        self._sent = self._next(settings.time_window_s)
        key = settings.active_key
        return wire.sign(advert, source, key, settings.secret(key), self._sent)

    def _next(self, window_s: int) -> int:
        """Return the time as a sequence number, or the last number plus one if the clock has not advanced.

        If the clock was set back by more than the time window, the sequence restarts: receivers would reject any other number.
        """
        clock = (int(self._utc() * 2**16) << 16) & wire.MAX_SEQUENCE  # the lowest 16 bits are left for counting
        was_set_back = window_s and self._sent - clock > window_s * UNITS_PER_S
        return clock if clock > self._sent or was_set_back else (self._sent + 1) & wire.MAX_SEQUENCE

    def verify(self, trailer: bytes, advert: bytes, source: str, settings: AuthHmac) -> AdvertDropReason | None:
        """Return why an advert is rejected; ``trailer`` is empty if it has none."""
        if not trailer:
            return AdvertDropReason.NOT_SIGNED if settings.mode is settings.mode.ENFORCE else None
        signature = wire.decode(trailer)
        if signature is None:
            return AdvertDropReason.AUTHENTICATION_TYPE
        now, window = self._utc(), settings.time_window_s
        if window and abs(now - signature.utc) > window:  # first, because it is cheaper than the digest
            return AdvertDropReason.TIME_WINDOW
        key = settings.secret(signature.key)
        if not key:
            return AdvertDropReason.UNKNOWN_KEY
        if not wire.is_authentic(signature, advert, source, key):
            return AdvertDropReason.AUTHENTICATION
        last = self._last.get(source, -1)
        # A last number beyond the window can no longer be replayed: the sender's clock was ahead and has been corrected.
        if signature.sequence <= last and not (window and last / UNITS_PER_S - now > window):
            return AdvertDropReason.SEQUENCE_NUMBER
        if source not in self._last and len(self._last) >= MAX_SENDERS:
            del self._last[next(iter(self._last))]
        self._last[source] = signature.sequence
        self.skew_s = now - signature.utc if window else 0.0
        return None
