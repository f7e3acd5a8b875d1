"""Default access list methods for data planes that do not support deny and allow lists."""

from __future__ import annotations

from relevo.errors import PlaneError
from relevo.model.access_lists import AccessChange, AccessListSummary, AccessPart, ListRead


class NoAccessLists:
    """Mixin without access lists. ``relevo check`` reports the keywords that have no effect."""

    async def change_access(self, change: AccessChange, limit: int) -> AccessListSummary:
        raise PlaneError("deny and allow lists require the ebpf data plane", hint="use the host's firewall instead")

    async def read_access(self, chunk: AccessPart) -> ListRead:
        return ListRead()

    def access_counts(self) -> tuple[int, int]:
        return 0, 0

    def fully_denied_families(self) -> tuple[str, ...]:
        return ()
