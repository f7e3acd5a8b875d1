"""Delays before a change of a link counts (keepalived.conf(5), "interface_up_down_delays").

::

    eth0 2         the cable        in   out  in   out ·············
                   seconds          0    10   11   20   22
                   seen as          up   up   up   up   down

A link that bounces back within its delay was never away: no instance has entered FAULT by it. That holds for a lost carrier; an
interface that is set down also loses its IPv6 addresses, which counts at once.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from relevo.model import LinkDelay
from relevo.model.link import Link
from relevo.node.director.observation import World


class LinkDelays:
    """The links whose last change does not count yet: ``deadline`` is when the next one does."""

    def __init__(self) -> None:
        self._delays: dict[str, LinkDelay] = {}
        self._pending: dict[str, tuple[float, Link]] = {}  # when the change counts, and what the link is then

    def configure(self, delays: Iterable[LinkDelay]) -> None:
        """Use these delays for the changes that come."""
        self._delays = {delay.interface: delay for delay in delays}

    @property
    def deadline(self) -> float | None:
        """Return when the next change counts."""
        return min((at for at, _ in self._pending.values()), default=None)

    def seen(self, former: World, world: World, now: float) -> World:
        """Return an observation with links as they were in ``former`` as long as their change does not count."""
        if not self._delays:
            self._pending.clear()
            return world
        names = {link.index: name for name, link in world.links.items()}
        pending, self._pending = self._pending, {}
        links = dict(world.links)
        for name, link in world.links.items():
            # A macvlan or ipvlan has the delays of the interface that it is on.
            delay = self._delays.get(name) or self._delays.get(names.get(link.base, ""))
            before = former.links.get(name)
            if delay is None or before is None or before.up is link.up:
                continue
            if before.index != link.index:
                continue  # it was made anew: whatever was on the former one is gone
            if link.kind and before.raised is not link.raised:
                continue  # this node has set it up or down
            delay_s = delay.up_s if link.up else delay.down_s
            at = pending[name][0] if name in pending else now + delay_s  # a second look does not begin the delay anew
            if at > now:
                self._pending[name] = (at, link)
                links[name] = before
        return replace(world, links=links)

    def expire(self, world: World, now: float) -> World:
        """Return the world with the changes that count since now."""
        due = {name: link for name, (at, link) in self._pending.items() if at <= now}
        for name in due:
            del self._pending[name]
        return replace(world, links={name: due.get(name, link) for name, link in world.links.items()}) if due else world
