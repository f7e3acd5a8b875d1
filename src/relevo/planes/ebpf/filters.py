"""Keeps the program behind the host's filters attached: nftables and iptables have their say about every new connection.

It is at netfilter's hooks after every filter, where IPVS has its own. Without it the TC program serves whom the host's firewall
bans. ``bpf/admit.h`` says how the two work together.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from relevo.host.network.changes import Changes
from relevo.host.network.inbound_filters import Filters as HostFilters
from relevo.host.network.netlink import NETFILTER, ROUTE
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.instance import LINKS, Instance
from relevo.planes.ebpf.late import LatePackets
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.system import why_unfiltered
from relevo.planes.port import PlaneEvent
from relevo.planes.threads import in_thread
from relevo.wire import nftables, routes

PROGRAM: Final = "relevo_filters"
IPV4, IPV6 = 2, 10
"""Families of netfilter (``NFPROTO_…``)."""
HOOKS: Final = {"filters": nftables.INPUT, "forward": nftables.FORWARD}
"""By the name of their pinned links, which ends with the family."""
PRIORITIES: Final = range(98, 80, -1)
"""Behind every filter (0) and before source NAT (100), as IPVS (98 and 99). A program must be alone at its priority."""
DEFRAGMENT: Final = 1
"""BPF_F_NETFILTER_IP_DEFRAG (Linux 6.6). Without it the kernel puts IPv6 fragments together only after its hooks."""


class Filters:
    """The attachment for one instance."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._links = instance.path / LINKS
        self._attached = False  # by this process
        self._defragments = False
        self._host = HostFilters()
        self._changes = (
            Changes(NETFILTER, nftables.CHANGES, self._ask_at_once),
            Changes(ROUTE, routes.IPV4_CHANGES, self._host.forget_routes),
        )
        self._late: LatePackets | None = None
        self.missing = ""
        """Why the host's filters have no say; empty if they have it."""

    async def follow(self, *, marks: bool, ipv6: bool) -> list[PlaneEvent]:
        """Ask the host's filters while it has some, and follow that while the running loop runs; return what is wrong.

        ``marks`` says whether services have firewall marks, ``ipv6`` whether they have such servers.
        """
        self._attach()
        if self.missing:
            self._ask(asks=False, marks=False)
            return []
        self._late = self._late or LatePackets(self._instance)
        for changes in self._changes:
            changes.follow()
        # Nothing tells of changes of iptables. In a thread: six thousand chains, as Kubernetes has them, take 0.2 s.
        # ``chains_changed`` last: a change while that thread ran has had the filters asked, and this must not undo it.
        asks = marks or await in_thread(self._host.present) or self._host.chains_changed
        self._ask(asks=asks, marks=marks)
        return self._defragment() if asks and ipv6 else []

    def _ask(self, *, asks: bool, marks: bool) -> None:
        self._instance.set_flag(SettingFlag.FILTERS, on=asks)
        self._instance.set_flag(SettingFlag.LATE_MARKS, on=marks)

    def _ask_at_once(self) -> None:
        """Whatever has changed may be a ban. To ask for nothing until the next look costs new connections a tenth more time."""
        self._host.chains_changed = True
        self._instance.set_flag(SettingFlag.FILTERS, on=True)

    def _attach(self) -> None:
        program = self._instance.programs.get(PROGRAM)
        if program is None:
            self.missing = why_unfiltered() or "the kernel did not take the program (CONFIG_NETFILTER_BPF_LINK)"
        elif not self._attached:  # a link that a former daemon has left may be of another network namespace, and nothing tells
            self.missing = attach(self._links, program)
            self._attached = not self.missing

    def _defragment(self) -> list[PlaneEvent]:
        """Have the kernel put IPv6 fragments together before the filters, as IPVS does with its first such service."""
        try:
            if not self._defragments:
                _link(self._links / f"filters{IPV6}", self._instance.programs[PROGRAM], IPV6, nftables.INPUT, DEFRAGMENT)
        except OSError as error:
            text = "behind this host's firewall, a fragmented IPv6 datagram opens no connection: it needs Linux 6.6"
            return [PlaneEvent(f"{text} and nf_defrag_ipv6 ({error.strerror})", about="IPv6 fragments")]
        self._defragments = True
        return []

    def close(self) -> None:
        """Follow no changes any more."""
        for changes in self._changes:
            changes.close()
        self._host.close()
        if self._late is not None:
            self._late.close()
            self._late = None

    def detach(self) -> None:
        """Let new connections pass without a look at the filters, then detach the program.

        In this order: while the filters are asked, a connection opens only if that program has seen its first packet.
        """
        self._ask(asks=False, marks=False)
        self.close()
        for name in HOOKS:
            for family in (IPV4, IPV6):
                (self._links / f"{name}{family}").unlink(missing_ok=True)


def renew(links: Path, program: int | None) -> None:
    """Put a newly loaded program in place of one that is attached: the former one knows nothing of the new maps."""
    if program is not None and (links / f"filters{IPV4}").exists():
        attach(links, program)


def attach(links: Path, program: int) -> str:
    """Attach the program in place of any former one; return why it is at no hook, or an empty string."""
    links.mkdir(exist_ok=True)
    problems = []
    for version, family in (("IPv4", IPV4), ("IPv6", IPV6)):
        try:
            for name, hook in HOOKS.items():
                _link(links / f"{name}{family}", program, family, hook)
        except OSError as error:
            problems.append(f"{version}: {error.strerror}")
    return "; ".join(problems) if len(problems) > 1 else ""  # the kernel may be without IPv6


def _link(file: Path, program: int, family: int, hook: int, flags: int = 0) -> None:
    for priority in PRIORITIES:
        try:
            link = syscall.netfilter_link(program, family, hook, priority, flags)
        except OSError as error:
            if error.errno != errno.EBUSY:  # that priority is taken, perhaps by the former link: try the next
                raise
        else:
            syscall.pin_in_place(link, str(file))  # this ends the former link, if any, and not before the new one is there
            return
    raise OSError(errno.EBUSY, "other programs have every place behind the filters")
