"""The deny and allow lists of client addresses and prefixes."""

import enum

import msgspec

from relevo.model.cluster_commands import NodeResult


class Access(enum.StrEnum):
    """The action for a listed prefix. The longest matching prefix applies."""

    DENY = "deny"
    """Packets from the prefix are dropped."""
    ALLOW = "allow"
    """Clients in the prefix bypass SYN flood protection."""


class AccessEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An entry of the deny or allow list."""

    prefix: str
    """Address or network of the entry."""
    access: Access
    """Whether the prefix is denied or allowed."""
    packets: int = 0
    """Number of packets that matched the entry and did not belong to an existing connection."""
    from_file: bool = False
    """Whether the entry comes from ``deny_file`` or ``allow_file``; a reload restores such entries."""


class TerminatedConnections(msgspec.Struct, frozen=True, kw_only=True):
    """Connections that were terminated by a new deny entry."""

    clients: int = 0
    """Number of denied clients that had open connections."""
    connections: int = 0
    """Number of connections terminated."""


class AccessListSummary(msgspec.Struct, frozen=True, kw_only=True):
    """Summary of the deny and allow lists."""

    denied: int = 0
    """Number of denied prefixes."""
    allowed: int = 0
    """Number of allowed prefixes."""
    first: tuple[AccessEntry, ...] = ()
    """Entries with the highest packet counts, up to the requested limit."""
    all_clients_denied: tuple[str, ...] = ()
    """IP versions (``IPv4``, ``IPv6``) for which all clients are denied."""
    widened: dict[str, str] = {}
    """Prefixes in the request that had host bits set, each mapped to the network that was used."""
    ended: TerminatedConnections | None = None
    """Connections that the request terminated; set only if it added deny entries."""
    write_error: str = ""
    """Why the change could not be saved; empty if it was. It applies now, and is saved once the disk is writable."""
    nodes: tuple[NodeResult, ...] = ()
    """The result on each node, the local node first; empty unless the request changed all nodes."""


class AccessChange(msgspec.Struct, frozen=True, kw_only=True):
    """Prefixes to deny, to allow, and to remove from the lists."""

    deny: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    forget: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.deny or self.allow or self.forget)


class AccessPart(msgspec.Struct, frozen=True, kw_only=True):
    """A chunk of a prefix file, one prefix per line. After the ``last`` chunk, entries no longer in the file are removed."""

    access: Access
    file: str
    lines: bytes = b""
    first: bool = True
    last: bool = True


class ListRead(msgspec.Struct, frozen=True):
    """Result of loading a prefix file: a summary for the log, and any invalid lines. Both are empty before the last chunk."""

    summary: str = ""
    mistakes: str = ""
