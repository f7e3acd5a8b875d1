"""Who is let in and who is not: addresses and prefixes that an administrator denies, or always allows."""

from __future__ import annotations

import enum

import msgspec


class Access(enum.StrEnum):
    """What is listed for a prefix; the longest one counts."""

    DENY = "deny"
    """Its packets are dropped."""
    ALLOW = "allow"
    """The shield lets its clients in."""


class Listing(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A prefix, and what is listed for it."""

    prefix: str
    """The address or network."""
    access: Access
    """What is listed for it."""
    packets: int = 0
    """Packets without connection that this has decided on."""
    from_file: bool = False
    """Whether it is in a file; a reload restores what files say."""


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """What a denial has ended."""

    clients: int = 0
    """Clients that had open connections."""
    connections: int = 0
    """Their connections."""


class Listings(msgspec.Struct, frozen=True, kw_only=True):
    """What is listed."""

    denied: int = 0
    """How many prefixes are denied."""
    allowed: int = 0
    """How many are always allowed."""
    first: tuple[Listing, ...] = ()
    """Those with the most packets, up to the limit."""
    everybody_denied: tuple[str, ...] = ()
    """``IPv4``, ``IPv6``: the versions of which no client is let in."""
    widened: dict[str, str] = {}
    """Prefixes of this request that have bits behind their length, and the network that each means."""
    ended: Ended | None = None
    """What this request has ended, if it denies something."""


class AccessChange(msgspec.Struct, frozen=True, kw_only=True):
    """Prefixes to deny, to allow, and to list no longer."""

    deny: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    forget: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.deny or self.allow or self.forget)


class AccessPart(msgspec.Struct, frozen=True, kw_only=True):
    """Some lines of a file of prefixes, with one each. After the ``last`` ones, what only a former reading had is forgotten."""

    access: Access
    file: str
    lines: bytes = b""
    first: bool = True
    last: bool = True


class ListRead(msgspec.Struct, frozen=True):
    """What a file had, as a line for the log, and what is wrong with its lines; both are empty before its last part."""

    summary: str = ""
    mistakes: str = ""
