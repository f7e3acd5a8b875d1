"""Lets the host's firewall (nftables, iptables) filter new connections to virtual servers, as it does with IPVS.

The TC program runs before netfilter, so it would forward traffic from clients that the firewall blocks. If the host has a
firewall, the flag ``FILTERS`` therefore makes it pass the first packet of each connection to the kernel's stack. A second program
runs at the netfilter hooks, after all rules, and admits the packets that reach it. ``bpf/netfilter_admit.h`` describes how the
two programs cooperate.

This module keeps the second program attached, and updates the flag when the firewall changes.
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

from relevo.firewall.inbound_filters import InboundFilters as HostFilters
from relevo.host import libc
from relevo.host.network.netlink import NETFILTER, ROUTE
from relevo.host.network.netlink_monitor import NetlinkMonitor
from relevo.host.running_kernel import netfilter_unavailable_reason
from relevo.host.visibility import is_access_denied
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.loader.loaded_instance import LINKS, Instance
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.interface import PlaneEvent
from relevo.planes.run_in_thread import in_thread
from relevo.wire import refragment
from relevo.wire.firewall import nftables
from relevo.wire.netlink import rtnetlink_routes

PROGRAM: Final = "relevo_filters"
NFPROTO_IPV4: Final = 2
NFPROTO_IPV6: Final = 10
HOOKS: Final = {"filters": nftables.INPUT, "forward": nftables.FORWARD}
"""The netfilter hooks, by the name of their pinned links. The file name ends with the protocol family: ``filters2``."""
PRIORITIES: Final = range(98, 80, -1)
"""After all filter chains (0) and before source NAT (100), like IPVS (98 and 99). Programs cannot share a priority."""
DEFRAGMENT: Final = 1
"""BPF_F_NETFILTER_IP_DEFRAG (Linux 6.6). Without it, the kernel reassembles IPv6 fragments only after the hooks."""


class NetfilterProgram:
    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._links = instance.path / LINKS
        self._pins: list[Path] = []  # of the links that this process has attached
        self._defragments = False
        self._firewall = HostFilters()
        self._changes = (
            NetlinkMonitor(NETFILTER, nftables.CHANGES, self._on_ruleset_change),
            NetlinkMonitor(ROUTE, rtnetlink_routes.IPV4_CHANGES, self._firewall.invalidate_routes),
        )
        self._reinjector: Reinjector | None = None
        self.attach_error = ""
        """Why the program is not attached; empty if it is."""

    async def update(self, *, marks: bool, ipv6: bool) -> list[PlaneEvent]:
        """Attach the program, and enable firewall checks if the host has a firewall; return any problems.

        ``marks`` is true if a service has a firewall mark, and ``ipv6`` if the table has IPv6 clients or servers.
        """
        events = self._restore() if self._pins else []
        if not self._pins:
            self._attach()
        if self.attach_error:
            self._set_flags(check_firewall=False, marks=False)
            # The supervisor reports a kernel that is known to lack the hook.
            if not events and not netfilter_unavailable_reason() and await self._has_firewall():
                text = f"new connections bypass the firewall: {self.attach_error}; set data_plane ipvs and restart"
                events.append(PlaneEvent(text, subject="firewall"))
            return events
        self._reinjector = self._reinjector or Reinjector(self._instance)
        for changes in self._changes:
            changes.subscribe()
        check_firewall = marks or await self._has_firewall()
        self._set_flags(check_firewall=check_firewall, marks=marks)
        return events + (self._defragment() if check_firewall and ipv6 else [])

    async def _has_firewall(self) -> bool:
        """Read the rules again, because iptables announces no changes. The 6,000 chains of a Kubernetes node take 0.2 s."""
        # Read ``chains_changed`` last, because ``_on_ruleset_change`` may set it while the thread runs.
        return await in_thread(self._firewall.present) or self._firewall.chains_changed

    def _set_flags(self, *, check_firewall: bool, marks: bool) -> None:
        self._instance.set_flag(SettingFlag.FILTERS, on=check_firewall)
        self._instance.set_flag(SettingFlag.LATE_MARKS, on=marks)

    def _on_ruleset_change(self) -> None:
        """Enable firewall checks at once, in case this is a ban. If not, new connections are 10 % slower until ``update``."""
        self._firewall.chains_changed = True
        self._instance.set_flag(SettingFlag.FILTERS, on=True)

    def _attach(self) -> None:
        """Attach the program even if links are pinned: those of a previous daemon may belong to another network namespace."""
        program = self._instance.programs.get(PROGRAM)
        if program is None:
            self.attach_error = (
                netfilter_unavailable_reason()
                or "the kernel rejected the netfilter program (relevo doctor --load shows the cause)"
            )
        else:
            self.attach_error = attach(self._links, program)
            self._pins = [] if self.attach_error else [pin for pin in _pins_in(self._links) if _is_attached(pin, program)]

    def _restore(self) -> list[PlaneEvent]:
        """Attach the program again if one of its links is gone. Without them, ``FILTERS`` would block every new connection."""
        program, self.attach_error = self._instance.programs[PROGRAM], ""
        if all(_is_attached(pin, program) for pin in self._pins):
            return []
        if is_access_denied(str(self._links)):  # the links are probably intact, so the firewall must stay in effect
            return []
        self._defragments = False
        error = attach(self._links, program)
        if all(_is_attached(pin, program) for pin in self._pins):
            return [PlaneEvent("ebpf: the netfilter program was detached by another program; attached it again", restored=True)]
        self.attach_error = error or "the kernel rejected one of its links"
        text = f"cannot attach the netfilter program again, so new connections bypass the firewall: {self.attach_error}"
        return [PlaneEvent(text, subject="firewall")]

    def follow_program(self) -> None:
        """Attach the instance's new program in place of the previous one. After a failure, the next ``update`` retries."""
        defragmented, self._defragments = self._defragments, False
        self._attach()
        if defragmented:
            self._defragment()

    def _defragment(self) -> list[PlaneEvent]:
        """Make the kernel reassemble IPv6 fragments before the firewall, as IPVS does once it has an IPv6 service."""
        if self._defragments:
            return []
        program = self._instance.programs[PROGRAM]
        try:
            _link(self._links / f"filters{NFPROTO_IPV6}", program, NFPROTO_IPV6, nftables.INPUT, DEFRAGMENT)
        except OSError as error:
            text = "fragmented IPv6 datagrams cannot open connections through this host's firewall: that requires Linux 6.6"
            return [PlaneEvent(f"{text} and nf_defrag_ipv6 ({error.strerror})", subject="IPv6 fragments")]
        self._defragments = True
        return []

    def close(self) -> None:
        """Stop monitoring the firewall. The program stays attached."""
        for changes in self._changes:
            changes.close()
        self._firewall.close()
        if self._reinjector is not None:
            self._reinjector.close()
            self._reinjector = None

    def detach(self) -> None:
        """Disable the firewall checks for new connections, then detach the program.

        The order matters: while the flag is set, a connection opens only if the program has admitted its first packet.
        """
        self._set_flags(check_firewall=False, marks=False)
        self.close()
        for pin in _pins_in(self._links):
            pin.unlink(missing_ok=True)


def _pins_in(links: Path) -> list[Path]:
    return [links / f"{name}{family}" for name in HOOKS for family in (NFPROTO_IPV4, NFPROTO_IPV6)]


def _is_attached(pin: Path, program: int) -> bool:
    """Whether a link is pinned, and its program is still at the hook.

    A detached link keeps its pin and its description, and many kernels cannot list their hooks. Every kernel rejects a second
    program with the same priority, however.
    """
    try:
        with syscall.opened(pin) as link:
            position = syscall.netfilter_position(link)
        os.close(syscall.netfilter_link(program, *position))
    except OSError as error:
        return error.errno == errno.EBUSY
    return False


def replace_program(links: Path, program: int | None) -> None:
    """Replace an attached program with a newly loaded one, because the old program does not use the new maps."""
    if program is not None and (links / f"filters{NFPROTO_IPV4}").exists():
        attach(links, program)


def attach(links: Path, program: int) -> str:
    """Attach the program, replacing any previous one; return the errors if both families fail, or an empty string."""
    links.mkdir(exist_ok=True)
    problems = []
    for version, family in (("IPv4", NFPROTO_IPV4), ("IPv6", NFPROTO_IPV6)):
        try:
            for name, hook in HOOKS.items():
                _link(links / f"{name}{family}", program, family, hook)
        except OSError as error:
            problems.append(f"{version}: {error.strerror}")
    return "; ".join(problems) if len(problems) > 1 else ""  # one failure is normal: IPv6 may be disabled


def _link(file: Path, program: int, family: int, hook: int, flags: int = 0) -> None:
    """Attach the program at the first free priority of a hook, and pin the link as ``file``."""
    for priority in PRIORITIES:
        try:
            link = syscall.netfilter_link(program, family, hook, priority, flags)
        except OSError as error:
            if error.errno != errno.EBUSY:  # the priority is in use, perhaps by the previous link
                raise
        else:
            syscall.replace_pin(link, str(file))  # this releases any previous link, after the new one exists
            return
    raise OSError(errno.EBUSY, "all netfilter hook priorities after the firewall are in use by other programs")


# -- packets that the firewall accepted when no copy of them was waiting (bpf/netfilter_admit.h) -----------------------

HEADER: Final = Struct("<10xH2x")
"""``struct late_packet``, of which only ``largest`` is read here."""
MAX_RECORD: Final = HEADER.size + 0xFFFF
ETHERNET_MTU: Final = 1500
"""Larger packets are fragmented: the kernel may have merged them from segments, and a test run takes less than a page."""
SMALLEST_FRAGMENT: Final = 256
"""Bytes needed for the longest IP and TCP headers, which must fit in the first fragment."""
BATCH: Final = 64
"""Records read between two checks for a stop request."""


class Reinjector:
    """Reinjects the packets in an instance's ring buffer into the calling thread's network namespace, until ``close``.

    These are the only packets that pass through this process: packets that the firewall delayed, that the kernel reassembled from
    fragments, or that bypassed TC. A dedicated thread reads them, so that clients do not wait for the event loop.
    """

    def __init__(self, instance: Instance) -> None:
        self._program = instance.programs["relevo_resume"]
        self._ring = RingBuffer(instance.maps["late"], MAX_RECORD)
        self._stop_event = libc.eventfd()
        self._thread = threading.Thread(target=self._run, name="late packets", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        poll = select.poll()
        for descriptor in (self._ring.descriptor, self._stop_event):
            poll.register(descriptor, select.POLLIN)
        while self._stop_event not in dict(poll.poll()):
            for record in self._ring.read(BATCH):
                with contextlib.suppress(OSError):  # out of memory, or a truncated packet: drop it
                    self._send(record)

    def _send(self, record: bytes) -> None:
        header, packet = record[: HEADER.size], refragment.complete_checksum(record[HEADER.size :])
        (largest,) = HEADER.unpack(header)
        size = max(SMALLEST_FRAGMENT, min(largest or ETHERNET_MTU, ETHERNET_MTU))
        for fragment in refragment.fragment_packet(packet, size, secrets.randbits(32)):
            syscall.test_run(self._program, header + fragment)

    def close(self) -> None:
        """Stop the thread. Unread records stay in the ring for the next daemon."""
        libc.eventfd_signal(self._stop_event)
        self._thread.join()
        os.close(self._stop_event)
        self._ring.close()
