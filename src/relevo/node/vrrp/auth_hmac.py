"""The signatures of one virtual router's adverts: ``auth_hmac``.

Each advert has a sequence number that is greater than the sender's last one. The number is the time, so a node that restarts
continues above its former numbers without storing them. A replayed advert is refused: it is outside the time window, or its
number is not above the sender's last one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from relevo.model import AuthHmac
from relevo.wire import auth_hmac as wire
from relevo.wire.vrrp import AdvertRefusal

UNITS_PER_S: Final = 2**32
"""A number is a time in these parts of a second."""
MAX_SENDERS: Final = 64
"""Senders whose last number is kept, which takes a valid signature. For one more, the one that was heard first is forgotten."""


class Signatures:
    """Signs and verifies. ``utc`` returns the seconds since 1970."""

    def __init__(self, utc: Callable[[], float]) -> None:
        self._utc = utc
        self._sent = 0
        self._last: dict[str, int] = {}  # the last number of each sender
        self.skew_s = 0.0
        """How far the clock of the last sender is behind ours."""

    def sign(self, advert: bytes, source: str, settings: AuthHmac) -> bytes:
        """Return the trailer of the next advert."""
        self._sent = self._next(settings.time_window_s)
        key = settings.active_key
        return wire.sign(advert, source, key, settings.secret(key), self._sent)

    def _next(self, window_s: int) -> int:
        """Return the time as a number, or the last number plus one if the clock has not advanced.

        A clock that was set back by more than the time window begins anew: receivers would refuse any other number.
        """
        clock = (int(self._utc() * 2**16) << 16) & wire.MAX_SEQUENCE  # the lowest 16 bits are left for counting
        is_stranded = window_s and self._sent - clock > window_s * UNITS_PER_S
        return clock if clock > self._sent or is_stranded else (self._sent + 1) & wire.MAX_SEQUENCE

    def refusal(self, trailer: bytes, advert: bytes, source: str, settings: AuthHmac) -> AdvertRefusal | None:
        """Return why an advert is refused; ``trailer`` is empty if it has none."""
        if not trailer:
            return AdvertRefusal.NOT_SIGNED if settings.mode is settings.mode.ENFORCE else None
        signature = wire.decode(trailer)
        if signature is None:
            return AdvertRefusal.AUTHENTICATION_TYPE
        now, window = self._utc(), settings.time_window_s
        if window and abs(now - signature.utc) > window:  # first, because it costs less than the digest
            return AdvertRefusal.TIME_WINDOW
        key = settings.secret(signature.key)
        if not key:
            return AdvertRefusal.UNKNOWN_KEY
        if not wire.is_genuine(signature, advert, source, key):
            return AdvertRefusal.AUTHENTICATION
        last = self._last.get(source, -1)
        # A last number beyond the window cannot be replayed any more: its sender's clock was ahead, and has been put right.
        if signature.sequence <= last and not (window and last / UNITS_PER_S - now > window):
            return AdvertRefusal.SEQUENCE
        if source not in self._last and len(self._last) >= MAX_SENDERS:
            del self._last[next(iter(self._last))]
        self._last[source] = signature.sequence
        self.skew_s = now - signature.utc if window else 0.0
        return None
