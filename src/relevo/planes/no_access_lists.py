"""The part of the port about clients that are denied or always let in, for planes that have no such lists."""

from __future__ import annotations

from relevo.errors import PlaneError
from relevo.model.access_lists import AccessChange, AccessPart, Listings, ListRead


class NoLists:
    """``relevo check`` reports keywords that have no effect."""

    async def change_access(self, change: AccessChange, limit: int) -> Listings:
        """Refuse it."""
        raise PlaneError("only the ebpf plane denies or allows prefixes", hint="deny them by the firewall of this machine")

    async def read_access(self, part: AccessPart) -> ListRead:
        """Do nothing."""
        return ListRead()

    def access_counts(self) -> tuple[int, int]:
        """Return zeros."""
        return 0, 0

    def everybody_denied(self) -> tuple[str, ...]:
        """Return no IP version."""
        return ()
