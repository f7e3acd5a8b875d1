"""Lets the host's firewall (nftables, iptables) decide on new connections to virtual servers, as it does with IPVS.

The TC program sees a packet before netfilter does, and would serve clients that the firewall bans. So while the host has a
firewall, the flag ``FILTERS`` makes it send the first packet of a connection up the kernel's stack. A second program waits at
netfilter's hooks, behind every rule, and admits the packets that reach it. ``bpf/netfilter_admit.h`` describes how the two work
together.

This module attaches that second program, and keeps the flag in step with the firewall.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import select
import threading
from pathlib import Path
from struct import Struct
from typing import Final

from relevo.host.network.inbound_filters import Filters as HostFilters
from relevo.host.network.netlink import NETFILTER, ROUTE
from relevo.host.network.netlink_monitor import Changes
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.instance import LINKS, Instance
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.requirements import why_unfiltered
from relevo.planes.ebpf.ring_buffer import Ring
from relevo.planes.interface import PlaneEvent
from relevo.planes.threads import in_thread
from relevo.wire import fragments, nftables, routes

PROGRAM: Final = "relevo_filters"
NFPROTO_IPV4: Final = 2
NFPROTO_IPV6: Final = 10
HOOKS: Final = {"filters": nftables.INPUT, "forward": nftables.FORWARD}
"""The hooks of netfilter, by the name of their pinned links. The file's name ends with the family: ``filters2``."""
PRIORITIES: Final = range(98, 80, -1)
"""Behind every filter (0) and before source NAT (100), as IPVS (98 and 99). A program must be alone at its priority."""
DEFRAGMENT: Final = 1
"""BPF_F_NETFILTER_IP_DEFRAG (Linux 6.6). Without it the kernel puts IPv6 fragments together only after its hooks."""


class Filters:
    """The program of one instance behind the host's firewall."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._links = instance.path / LINKS
        self._attached = False  # by this process
        self._defragments = False
        self._firewall = HostFilters()
        self._changes = (
            Changes(NETFILTER, nftables.CHANGES, self._on_ruleset_change),
            Changes(ROUTE, routes.IPV4_CHANGES, self._firewall.forget_routes),
        )
        self._late: LatePackets | None = None
        self.missing = ""
        """Why the program is not attached; empty if it is."""

    async def follow(self, *, marks: bool, ipv6: bool) -> list[PlaneEvent]:
        """Attach the program, and have the firewall consulted if there is one; return the problems.

        ``marks`` says whether a service has a firewall mark, ``ipv6`` whether the table has IPv6 clients or servers.
        """
        self._attach()
        if self.missing:
            self._set_flags(consult=False, marks=False)
            return []
        self._late = self._late or LatePackets(self._instance)
        for changes in self._changes:
            changes.follow()
        consult = marks or await self._has_firewall()
        self._set_flags(consult=consult, marks=marks)
        return self._defragment() if consult and ipv6 else []

    async def _has_firewall(self) -> bool:
        """Look at the rules anew, as iptables announces no changes. The six thousand chains of Kubernetes take 0.2 s."""
        # ``chains_changed`` is read last: ``_on_ruleset_change`` may set the flag while the thread runs, and that must hold.
        return await in_thread(self._firewall.present) or self._firewall.chains_changed

    def _set_flags(self, *, consult: bool, marks: bool) -> None:
        self._instance.set_flag(SettingFlag.FILTERS, on=consult)
        self._instance.set_flag(SettingFlag.LATE_MARKS, on=marks)

    def _on_ruleset_change(self) -> None:
        """Consult the firewall at once: the change may be a ban. If not, new connections are a tenth slower until ``follow``."""
        self._firewall.chains_changed = True
        self._instance.set_flag(SettingFlag.FILTERS, on=True)

    def _attach(self) -> None:
        program = self._instance.programs.get(PROGRAM)
        if program is None:
            self.missing = why_unfiltered() or "the kernel did not take the program (CONFIG_NETFILTER_BPF_LINK)"
        elif not self._attached:  # the link of a former daemon is not trusted: it may belong to another network namespace
            self.missing = attach(self._links, program)
            self._attached = not self.missing

    def _defragment(self) -> list[PlaneEvent]:
        """Have the kernel reassemble IPv6 fragments before the firewall, as IPVS does with its first IPv6 service."""
        if self._defragments:
            return []
        program = self._instance.programs[PROGRAM]
        try:
            _link(self._links / f"filters{NFPROTO_IPV6}", program, NFPROTO_IPV6, nftables.INPUT, DEFRAGMENT)
        except OSError as error:
            text = "behind this host's firewall, a fragmented IPv6 datagram opens no connection: it needs Linux 6.6"
            return [PlaneEvent(f"{text} and nf_defrag_ipv6 ({error.strerror})", about="IPv6 fragments")]
        self._defragments = True
        return []

    def close(self) -> None:
        """Stop following the firewall. The program stays attached."""
        for changes in self._changes:
            changes.close()
        self._firewall.close()
        if self._late is not None:
            self._late.close()
            self._late = None

    def detach(self) -> None:
        """Let new connections pass without the firewall, then detach the program.

        In this order: while the flag is set, a connection opens only if the program has seen its first packet.
        """
        self._set_flags(consult=False, marks=False)
        self.close()
        for name in HOOKS:
            for family in (NFPROTO_IPV4, NFPROTO_IPV6):
                (self._links / f"{name}{family}").unlink(missing_ok=True)


def renew(links: Path, program: int | None) -> None:
    """Replace an attached program by a newly loaded one: the former program does not know the new maps."""
    if program is not None and (links / f"filters{NFPROTO_IPV4}").exists():
        attach(links, program)


def attach(links: Path, program: int) -> str:
    """Attach the program in place of any former one; return why it is at no hook, or an empty string."""
    links.mkdir(exist_ok=True)
    problems = []
    for version, family in (("IPv4", NFPROTO_IPV4), ("IPv6", NFPROTO_IPV6)):
        try:
            for name, hook in HOOKS.items():
                _link(links / f"{name}{family}", program, family, hook)
        except OSError as error:
            problems.append(f"{version}: {error.strerror}")
    return "; ".join(problems) if len(problems) > 1 else ""  # one failure is normal: the kernel may be without IPv6


def _link(file: Path, program: int, family: int, hook: int, flags: int = 0) -> None:
    """Attach the program at the first free priority of a hook, and pin the link as ``file``."""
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


# Sends on what the host's filters have admitted too late for a copy (``bpf/netfilter_admit.h``).
#
# These are the only packets that pass through this process: those that a filter has held back, that the kernel has put together
# from fragments, or that TC has not seen. A thread of its own reads them, so that no client waits for the event loop.


HEADER: Final = Struct("<10xH2x")
"""``struct late_packet``, of which only ``largest`` is read here."""
LONGEST: Final = HEADER.size + 0xFFFF
ETHERNET_MTU: Final = 1500
"""Larger packets are cut: the kernel may have merged them from segments, and runs a program on less than a page."""
SMALLEST_FRAGMENT: Final = 256
"""Bytes: room for the longest headers of IP and TCP, which a first fragment must have."""
BATCH: Final = 64
"""Records between two looks at whether the thread shall end."""


class LatePackets:
    """Empties the ring of an instance, from now until ``close``, into the network namespace of the thread that makes this."""

    def __init__(self, instance: Instance) -> None:
        self._program = instance.programs["relevo_resume"]
        self._ring = Ring(instance.maps["late"], LONGEST)
        self._ending = os.eventfd(0)
        self._thread = threading.Thread(target=self._run, name="late packets", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        poll = select.poll()
        for descriptor in (self._ring.descriptor, self._ending):
            poll.register(descriptor, select.POLLIN)
        while self._ending not in dict(poll.poll()):
            for record in self._ring.read(BATCH):
                with contextlib.suppress(OSError):  # no memory, or shorter than its headers: lost as on a wire
                    self._send(record)

    def _send(self, record: bytes) -> None:
        header, packet = record[: HEADER.size], fragments.with_whole_checksum(record[HEADER.size :])
        (largest,) = HEADER.unpack(header)
        size = max(SMALLEST_FRAGMENT, min(largest or ETHERNET_MTU, ETHERNET_MTU))
        for fragment in fragments.cut(packet, size, secrets.randbits(32)):
            syscall.test_run(self._program, header + fragment)

    def close(self) -> None:
        """End the thread. What is in the ring stays there for the next daemon."""
        os.eventfd_write(self._ending, 1)
        self._thread.join()
        os.close(self._ending)
        self._ring.close()
