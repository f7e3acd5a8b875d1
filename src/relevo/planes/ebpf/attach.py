"""Attaches the eBPF programs to the network interfaces, keeps them attached, and reports each interface's hooks.

    tcx   The TC program handles all cases and is attached to every interface, as a TCX link on Linux 6.6 and later.
    tc    The same program as a filter of a ``clsact`` qdisc. Other tools can delete a filter, so ``audit`` reattaches it.
    xdp   Attached in addition if the driver supports native XDP. Not on veth, which drops redirected frames unless its peer
          has an XDP program, and always drops frames with partial checksums.

A TCX link runs before every ``tc`` filter, but such a filter may be needed to set firewall marks (``action skbedit mark``). With
``after_tc_filters``, the program is therefore attached as a filter on every kernel, after the filters with a lower ``pref``.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.firewall.inspect_firewall_and_routing import DOCKER_BRIDGE
from relevo.host.network.netlink import ROUTE, NetlinkError, request_once
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.loader.loaded_instance import LINKS, Instance
from relevo.planes.ebpf.select_interfaces import Device, addressed_first, devices, is_nic, no_xdp_reason, supports_xdp_redirect
from relevo.planes.ebpf.syscall import BPF_F_BEFORE, TCX_EGRESS, TCX_INGRESS
from relevo.planes.interface import PlaneEvent
from relevo.wire.netlink import traffic_control
from relevo.wire.netlink.traffic_control import EGRESS, INGRESS, PRIORITY

# From linux/bpf.h and linux/if_link.h.
XDP: Final = 37
XDP_FLAGS_DRV_MODE: Final = 4  # native only: generic XDP runs after the kernel has allocated the packet, no faster than TC

# A value of the map ``devices`` (``enum device_flag``).
DEVICE_PEER: Final = 1
PARTIAL_CHECKSUMS: Final = 4  # set by the TC program: XDP must pass this interface's frames to TC (``bpf/route.h``)
DEVICE_CONTAINERS: Final = 8
DEVICE_ADDRESS: Final = 8  # bit offset of the last three bytes of the MAC address

RESTART_S: Final = 20.0
"""After a stop that may be a restart, the segments of open connections are dropped for this long (``bpf/restart.h``)."""
STOPPED: Final = "_stopped"
"""The suffix of the programs that do so, and of their links."""


class Hook(enum.StrEnum):
    TCX = "tcx"
    TC = "tc"
    XDP = "xdp"


class Attachment(msgspec.Struct, frozen=True):
    """The hooks of one interface. ``reason`` explains why it has no XDP, or no hook at all."""

    interface: str
    index: int
    program: str
    hooks: tuple[Hook, ...]
    reason: str = ""
    warning: str = ""
    """Names third-party programs that run before Relevo's and may intercept its packets."""

    def __str__(self) -> str:
        hooks = " and ".join(self.hooks) or "nothing attached"
        notes = "; ".join(filter(None, (self.reason, self.warning)))
        return f"{self.interface}: {hooks}" + (f" ({notes})" if notes else "")


class Attacher:
    """Keeps the programs of one instance attached to the interfaces.

    A link is pinned as ``links/tc-7`` or ``links/xdp-7``, by its program and the index of the interface.
    """

    def __init__(self, instance: Instance, hooks: str = "auto") -> None:
        self._instance = instance
        self._links = instance.path / LINKS
        self._programs = instance.programs
        self._program_ids = {name: syscall.program_id(program) for name, program in instance.programs.items()}
        self._redirect_targets = instance.maps["exits"]
        self._devices = instance.maps["devices"]
        self._device_flags: dict[int, int] = {}  # the values in the map ``devices``, by interface index
        self._ebpf_hooks = hooks
        self._attachments: dict[int, Attachment] = {}  # by interface index
        self._egress = EgressPrograms(instance)
        self.needs_egress = False
        """Whether ``audit`` also attaches the egress programs."""

    def audit(self, *, after_tc_filters: bool = False) -> list[PlaneEvent]:
        """Attach to new interfaces, restore lost attachments, and clean up after removed interfaces; return the changes."""
        with contextlib.suppress(OSError):  # an interface that needs a new link reports the error
            self._links.mkdir(exist_ok=True)
        try:
            present = devices()
            if any(device.index not in self._attachments for device in present):
                present = addressed_first(present)
        except NetlinkError as error:
            if error.errno == errno.EAGAIN and self._attachments:
                return []  # interfaces changed during the dump; the next audit retries
            raise
        events, is_first = [], not self._attachments
        for device in present:
            previous = self._attachments.get(device.index)
            was_lost = previous is not None and previous.interface == device.name and not self._is_intact(previous, device)
            attachment = self._ensure_attached(None if was_lost else previous, device, after_tc_filters)
            self._attachments[device.index] = attachment
            self._write_device(device, attachment)
            if was_lost and attachment.hooks:
                events.append(PlaneEvent(f"ebpf: a program was missing on {device.name}; attached it again", restored=True))
            if not attachment.hooks and _exists(device):
                events.append(PlaneEvent(str(attachment), subject=attachment.interface, detached=True))
            elif attachment.warning:
                events.append(PlaneEvent(str(attachment), subject=attachment.interface))
            elif previous is None or str(previous) != str(attachment):
                events.append(PlaneEvent(f"ebpf: {attachment}"))
        for index in self._attachments.keys() - {device.index for device in present}:
            events.append(PlaneEvent(f"ebpf: interface {self._attachments[index].interface} was removed"))
            self._remove_interface(index)
        events += self._egress.audit(present if self.needs_egress else ())
        if is_first:  # the programs that a previous daemon has left are no longer needed
            self._set_restart_deadline(0)
            for file in self._links.glob(f"*{STOPPED}-*"):
                file.unlink(missing_ok=True)
        return events

    def is_attached(self) -> bool:
        """Whether there are attachments, and none of them has been lost."""
        known = [device for device in devices() if device.index in self._attachments]
        attached = [device for device in known if self._attachments[device.index].hooks]
        return bool(attached) and all(self._is_intact(self._attachments[device.index], device) for device in attached)

    def follow_programs(self) -> None:
        """Expect the instance's new programs, which its links already run. The next ``audit`` replaces the tc filters."""
        self._program_ids = {name: syscall.program_id(program) for name, program in self._programs.items()}
        self._attachments = {index: each for index, each in self._attachments.items() if Hook.TC not in each.hooks}

    def summary(self) -> tuple[str, ...]:
        """Return one line per interface, with its hooks and the reason for any missing hook."""
        return tuple(str(attachment) for _, attachment in sorted(self._attachments.items()))

    def _ensure_attached(self, attachment: Attachment | None, device: Device, after_tc_filters: bool) -> Attachment:
        """Attach to an interface unless ``attachment`` is still suitable; return the attachment with its current notes."""
        if (
            attachment is None
            or not attachment.hooks
            or attachment.interface != device.name
            or (after_tc_filters and Hook.TCX in attachment.hooks)
        ):
            attachment = self._attach(device, after_tc_filters)
        if not after_tc_filters:  # otherwise other filters are meant to run first
            attachment = replace(attachment, warning=self._foreign_programs(device, attachment))
        if Hook.XDP in attachment.hooks and self._has_partial_checksums(device):
            attachment = replace(attachment, reason="XDP passes frames to TC because they have partial checksums")
        return attachment

    def _is_intact(self, attachment: Attachment, device: Device) -> bool:
        """Whether the kernel runs this instance's programs at all hooks of an attachment."""
        is_attached = {Hook.TCX: self._has_tcx, Hook.XDP: self._has_xdp, Hook.TC: self._has_filter}
        return all(is_attached[hook](device) for hook in attachment.hooks)

    def _remove_interface(self, index: int) -> None:
        """Clean up after a removed interface, whose index may be reused."""
        if Hook.TC in self._attachments.pop(index).hooks:  # the interface may still exist, as a bridge or bond port
            remove_filter(index)
        with contextlib.suppress(PermissionError):  # the link of a removed interface has no effect
            for file in self._links.glob(f"*-{index}"):
                file.unlink(missing_ok=True)
        self._redirect_targets.delete(_u32(index))
        self._devices.delete(_u32(index))
        self._device_flags.pop(index, None)

    def _has_tcx(self, device: Device) -> bool:
        """Query the kernel for the attached programs, because a pinned link may belong to another network namespace."""
        try:
            return self._id_of(device.program) in syscall.attached_programs(device.index, TCX_INGRESS)
        except OSError:  # before Linux 6.6
            return False

    def _has_filter(self, device: Device) -> bool:
        return self._id_of(device.program) in filter_program_ids(device.index)

    def _has_xdp(self, device: Device) -> bool:
        return device.xdp_program == self._id_of("xdp")

    def _has_partial_checksums(self, device: Device) -> bool:
        flags = self._devices.lookup(_u32(device.index)) or b""
        return bool(int.from_bytes(flags, "little") & PARTIAL_CHECKSUMS)

    def _id_of(self, program: str) -> int:
        return self._program_ids[f"relevo_{program}"]

    def _foreign_programs(self, device: Device, attachment: Attachment) -> str:
        """Return a warning if a third-party program runs first: it can end the chain, so that packets bypass load balancing."""
        try:
            if Hook.TCX in attachment.hooks:
                first, *_ = syscall.attached_programs(device.index, TCX_INGRESS)
                if first == self._id_of(device.program):
                    return ""
                return f"another eBPF program (id {first} in 'bpftool prog') runs before Relevo's and may intercept packets"
            if Hook.TC in attachment.hooks and any(priority < PRIORITY for priority in filter_priorities(device.index)):
                return "other tc filters run before Relevo's and may intercept packets; list them with 'tc filter show'"
        except (OSError, ValueError):  # the interface has just been removed
            pass
        return ""

    def _attach(self, device: Device, after_tc_filters: bool) -> Attachment:
        try:
            hook = self._attach_tc(device, after_tc_filters)
        except OSError as error:
            return Attachment(device.name, device.index, device.program, (), f"cannot attach to TC: {error.strerror or error}")
        xdp_error = self._attach_xdp(device)
        return Attachment(device.name, device.index, device.program, (hook,) if xdp_error else (hook, Hook.XDP), xdp_error)

    def _write_device(self, device: Device, attachment: Attachment) -> None:
        """Write an interface's flags to the map ``devices``; with XDP also its MAC address, which may change at any time."""
        value = DEVICE_PEER if device.peer else 0
        if DOCKER_BRIDGE.fullmatch(device.name):
            value |= DEVICE_CONTAINERS
        if Hook.XDP in attachment.hooks:  # XDP also sees frames for other hosts, before the kernel has marked them as such
            value |= int.from_bytes(device.hardware_address[3:6], "little") << DEVICE_ADDRESS
        if self._device_flags.get(device.index) == value:
            return
        self._device_flags[device.index] = value
        if not value:
            self._devices.delete(_u32(device.index))
            return
        with contextlib.suppress(OSError):  # the map is full: this interface's frames take the slower path
            self._devices.update(_u32(device.index), _u32(value))

    def _attach_tc(self, device: Device, after_tc_filters: bool) -> Hook:
        file = self._links / f"{device.program}-{device.index}"
        program = self._programs[f"relevo_{device.program}"]
        if after_tc_filters:
            add_filter(device.index, program)
            file.unlink(missing_ok=True)  # after adding the filter, so that no packet bypasses the program
            return Hook.TC
        if self._has_tcx(device):
            return Hook.TCX
        try:
            link = syscall.link_create(program, device.index, TCX_INGRESS, BPF_F_BEFORE)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                raise
            add_filter(device.index, program)  # the kernel has no TCX
            return Hook.TC
        syscall.replace_pin(link, str(file))
        return Hook.TCX

    def _attach_xdp(self, device: Device) -> str:
        """Attach XDP; return an empty string, or why it is not attached."""
        file = self._links / f"xdp-{device.index}"
        if self._ebpf_hooks == "tc":
            file.unlink(missing_ok=True)  # a previous daemon leaves its link on a NIC: see ``_detach_xdp``
            return "XDP is disabled by ebpf_hooks"
        if self._has_xdp(device):
            self._allow_redirects(device)
            return ""
        reason = no_xdp_reason(device)
        is_forced = self._ebpf_hooks == "xdp" and not device.xdp_program  # never replace a third-party program
        if reason and not is_forced:
            return reason
        try:
            link = syscall.link_create(self._programs["relevo_xdp"], device.index, XDP, XDP_FLAGS_DRV_MODE)
        except OSError as error:
            return f"cannot attach native XDP: {error.strerror or error}"
        syscall.replace_pin(link, str(file))
        self._allow_redirects(device)
        return ""

    def _allow_redirects(self, device: Device) -> None:
        """Let XDP redirect frames to this interface if its driver can send them; otherwise they go through TC."""
        if supports_xdp_redirect(device):
            with contextlib.suppress(OSError):  # the map is full
                self._redirect_targets.update(_u32(device.index), _u32(device.index))

    def detach(self, *, may_restart: bool) -> None:
        """Detach the programs.

        During ``systemctl restart``, the clients keep sending. Without any program, their segments would reach the host's stack,
        which has no socket for them and replies with a reset, although the next daemon could continue the connections. With
        ``may_restart``, other programs therefore drop those segments. They stop after ``RESTART_S``, in case no daemon follows.
        """
        if may_restart:
            self._set_restart_deadline((self._instance.jiffies() + round(RESTART_S * self._instance.settings.hz)) % 2**32)
            self._egress.replace(STOPPED)
        for attachment in self._attachments.values():
            if not (may_restart and self._attach_stopped(attachment)) and Hook.TC in attachment.hooks:
                remove_filter(attachment.index)
            self._detach_xdp(attachment)
        for file in self._links.glob("*"):
            if not file.name.startswith("xdp-") and not (may_restart and STOPPED in file.name):
                file.unlink(missing_ok=True)
        self._attachments.clear()

    def _set_restart_deadline(self, jiffies: int) -> None:
        self._instance.maps["restart_deadline"].update(_u32(0), _u32(jiffies))

    def _attach_stopped(self, attachment: Attachment) -> bool:
        """Replace the TC program of an interface atomically; return whether that has succeeded."""
        name = attachment.program + STOPPED
        program = self._programs[f"relevo_{name}"]
        try:
            if Hook.TC in attachment.hooks:
                add_filter(attachment.index, program)
                return True
            file = self._links / f"{attachment.program}-{attachment.index}"
            with syscall.opened(file) as link:
                syscall.link_update(link, program)
            file.rename(self._links / f"{name}-{attachment.index}")  # the next daemon must not adopt it as an active link
        except OSError:  # the interface has been removed, or has no program
            return False
        return True

    def _detach_xdp(self, attachment: Attachment) -> None:
        """Detach XDP. A NIC gets a pass-through program instead, because some NICs reset their link when XDP is removed."""
        file = self._links / f"xdp-{attachment.index}"
        if not is_nic(attachment.interface):
            file.unlink(missing_ok=True)
            return
        with contextlib.suppress(OSError), syscall.opened(file) as link:
            syscall.link_update(link, self._programs["relevo_pass"])


def remove_filters(pins: Path) -> None:
    """Delete the filters that run programs of the instance at ``pins``. Unlike links, filters survive unpinning."""
    program_ids = set()
    for file in pins.glob("programs-*/*"):
        with contextlib.suppress(OSError), syscall.opened(file) as program:
            program_ids.add(syscall.program_id(program))
    if not program_ids:
        return
    for device in devices():
        with contextlib.suppress(OSError):  # the interface has just been removed
            if program_ids & filter_program_ids(device.index):
                remove_filter(device.index)


def _exists(device: Device) -> bool:
    """Whether an interface has not been removed since it was listed."""
    try:
        return socket.if_indextoname(device.index) == device.name
    except OSError:
        return False


def _u32(value: int) -> bytes:
    return value.to_bytes(4, "little")


# tc filters, used if the kernel has no TCX links (before 6.6) or if other filters must run first. A filter has no owner: it
# persists after the daemon exits without being pinned, and any tool can delete it.


def _filters(index: int, hook: int) -> list[traffic_control.Filter]:
    return list(map(traffic_control.read_filter, request_once(ROUTE, traffic_control.list_filters, index, hook)))


def filter_priorities(index: int) -> set[int]:
    return {each.priority for each in _filters(index, INGRESS)}


def filter_program_ids(index: int, hook: int = INGRESS) -> set[int]:
    return {each.program_id for each in _filters(index, hook)} - {0}


def remove_filter(index: int) -> None:
    """Delete Relevo's filters from ``clsact``; the qdisc stays, because other tools may use it."""
    _remove_egress_filter(index)
    with contextlib.suppress(OSError):
        request_once(ROUTE, traffic_control.delete_filter, index, INGRESS, PRIORITY)


def add_filter(index: int, program: int) -> None:
    """Attach ``program`` as a ``clsact`` filter; the qdisc is added if it is missing. ``OSError`` with the kernel's reason."""
    try:
        request_once(ROUTE, traffic_control.add_clsact, index)
    except NetlinkError as error:
        if error.errno != errno.EEXIST:
            raise OSError(error.errno, f"cannot add the clsact qdisc: {error.strerror}") from error
    try:
        request_once(ROUTE, traffic_control.replace_filter, index, PRIORITY, program, "relevo")
    except NetlinkError as error:
        raise OSError(error.errno, f"cannot add the tc filter: {error.strerror}") from error


# -- egress ------------------------------------------------------------------------------------------------------------

EGRESS_PRIORITY: Final = PRIORITY + 1
"""The filter's priority. It differs from that at the ingress, because the qdisc ``ingress`` has one list for both."""


class EgressPrograms:
    """Attaches the TC egress programs, which find the replies of NAT and FULLNAT servers on this node (``bpf/local_reply.h``).

    They run for every outgoing packet, so only a node with such a server has them. Links are named and pinned like those at the
    ingress, so ``Attacher`` also updates and removes them.
    """

    def __init__(self, instance: Instance) -> None:
        self._links = instance.path / LINKS
        self._programs = instance.programs
        self._devices: list[Device] = []  # the interfaces that have a program

    def audit(self, present: Iterable[Device]) -> list[PlaneEvent]:
        """Attach to each of these interfaces that lacks the program; return the problems."""
        self._devices = []
        events = []
        for device in present:
            if device.kind == "lo":  # its ingress program receives the same packets
                continue
            try:
                self._attach(device)
            except OSError as error:
                if error.errno != errno.ENODEV:
                    text = f"{device.name}: cannot attach to TC egress, so servers on this node cannot reply: {error.strerror}"
                    events.append(PlaneEvent(text, subject=f"{device.name} egress"))
            else:
                self._devices.append(device)
        return events

    def _attach(self, device: Device, suffix: str = "") -> None:
        name = f"{device.program}_egress{suffix}"
        program = self._programs[f"relevo_{name}"]
        try:
            attached = syscall.attached_programs(device.index, TCX_EGRESS)
        except OSError:  # before Linux 6.6
            _ensure_egress_filter(device.index, program)
            return
        if syscall.program_id(program) not in attached:
            link = syscall.link_create(program, device.index, TCX_EGRESS, BPF_F_BEFORE)
            syscall.replace_pin(link, str(self._links / f"{name}-{device.index}"))

    def replace(self, suffix: str) -> None:
        """Attach the programs whose names have this suffix. They replace the filters, and run before the links."""
        for device in self._devices:
            try:
                self._attach(device, suffix)
            except OSError:
                _remove_egress_filter(device.index)


def _ensure_egress_filter(index: int, program: int) -> None:
    """The ingress filter has already added the qdisc."""
    program_id = syscall.program_id(program)
    if program_id in filter_program_ids(index, EGRESS):
        return
    request_once(ROUTE, traffic_control.replace_filter, index, EGRESS_PRIORITY, program, "relevo", EGRESS)
    if program_id in filter_program_ids(index, INGRESS):
        _remove_egress_filter(index)
        raise OSError(errno.EEXIST, "replace the interface's ingress qdisc with clsact")


def _remove_egress_filter(index: int) -> None:
    with contextlib.suppress(OSError):  # it has none
        request_once(ROUTE, traffic_control.delete_filter, index, EGRESS, EGRESS_PRIORITY)
