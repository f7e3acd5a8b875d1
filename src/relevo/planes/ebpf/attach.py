"""Attaches the eBPF programs to the network interfaces, keeps them attached, and reports each interface's hooks.

The TC program handles everything and is attached to every Ethernet interface: as a TCX link where the kernel has it (6.6),
else as a filter of a ``clsact`` qdisc. Other tools can delete such a filter, so an audit attaches it again. The XDP program is
attached as well where the driver runs XDP natively and can send redirected frames. It is not attached to veth, which drops
redirected frames unless its peer has an XDP program, and drops partial checksums always.

A TCX link runs before every ``tc`` filter. Where a service has a firewall mark, and no program is behind the host's own filters
(``filters.py``), a filter is used even if the kernel has TCX: what sets the mark (``tc … action skbedit mark``, at a lower
``pref``) must run first.
"""

from __future__ import annotations

import contextlib
import errno
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.host.network.netlink import NetlinkError
from relevo.planes.ebpf import clsact, syscall
from relevo.planes.ebpf.devices import Device, devices, is_card, no_xdp, sends_redirected
from relevo.planes.ebpf.instance import LINKS, Instance
from relevo.planes.port import PlaneEvent

TCX_INGRESS: Final = 46
FIRST: Final = 1 << 3
"""BPF_F_BEFORE: ahead of all present programs, any of which could end the chain."""
XDP: Final = 37
XDP_FLAGS_DRV_MODE: Final = 4
"""Native XDP only. Generic XDP runs after the kernel has allocated the packet, and so is no faster than TC."""
DEVICE_PEER: Final = 1
PARTIAL_CHECKSUMS: Final = 4
"""The flag that the TC program sets for an interface whose frames XDP must leave alone (``bpf/route.h``)."""
DEVICE_ADDRESS: Final = 8
"""The bit position of the MAC address's last three bytes in a value of ``devices`` (``enum device_flag``)."""


class Attachment(msgspec.Struct, frozen=True):
    """The hooks of one interface. ``reason`` says why it has no XDP, or no hook at all."""

    interface: str
    index: int
    hooks: tuple[str, ...]
    reason: str = ""
    ahead: str = ""
    """A warning about foreign programs that run before ours and may keep packets from it; usually empty."""

    def __str__(self) -> str:
        hooks = " and ".join(self.hooks) or "nothing attached"
        notes = "; ".join(filter(None, (self.reason, self.ahead)))
        return f"{self.interface}: {hooks}" + (f" ({notes})" if notes else "")


def _u32(value: int) -> bytes:
    return value.to_bytes(4, "little")


class Attacher:
    """Keeps the programs of one instance attached to the interfaces.

    A link is pinned as ``links/tc-7`` or ``links/xdp-7``, by its program and the index of the interface.
    """

    def __init__(self, instance: Instance, hooks: str = "auto") -> None:
        self._links = instance.path / LINKS
        self._programs = instance.programs
        self._program_ids = {name: syscall.program_number(program) for name, program in instance.programs.items()}
        self._exits = instance.maps["exits"]
        self._devices = instance.maps["devices"]
        self._device_flags: dict[int, int] = {}  # the values in the map ``devices``, by interface index
        self._hooks = hooks
        self.attachments: dict[int, Attachment] = {}

    def audit(self, *, behind_filters: bool = False) -> list[PlaneEvent]:
        """Attach to new interfaces, repair lost attachments, and forget removed interfaces; return the changes."""
        self._links.mkdir(exist_ok=True)
        try:
            present = devices()
        except NetlinkError as error:
            if error.errno == errno.EAGAIN and self.attachments:
                return []  # interfaces come and go too fast to be listed: the next audit sees them
            raise
        events = []
        for device in present:
            previous = self.attachments.get(device.index)
            if previous is not None and self._is_intact(previous, device, behind_filters):
                attachment = previous
            else:
                attachment = self._attach(device, behind_filters)
            if not behind_filters:  # with ``behind_filters``, other tools' filters must run first, to set firewall marks
                attachment = replace(attachment, ahead=self._ahead(device, attachment))
            if "xdp" in attachment.hooks and self._has_partial_checksums(device):
                attachment = replace(attachment, reason="XDP leaves its frames to TC: their checksums are partial")
            self.attachments[device.index] = attachment
            self._update_device(device, "xdp" in attachment.hooks)
            if attachment.ahead:
                events.append(PlaneEvent(str(attachment), about=attachment.interface))
            elif previous is None or str(previous) != str(attachment):
                events.append(PlaneEvent(f"ebpf: {attachment}"))
        for index in self.attachments.keys() - {device.index for device in present}:
            events.append(PlaneEvent(f"ebpf: {self.attachments[index].interface} was removed"))
            self._forget(index)
        return events

    def _is_intact(self, attachment: Attachment, device: Device, behind_filters: bool) -> bool:
        """Whether an attachment still stands: its filter may have been deleted, or its index reused by another interface."""
        if attachment.interface != device.name or (behind_filters and "tcx" in attachment.hooks):
            return False
        has = {"tcx": self._has_tcx, "xdp": self._has_xdp, "tc": _has_filter}
        return bool(attachment.hooks) and all(has[hook](device) for hook in attachment.hooks)

    def _forget(self, index: int) -> None:
        """Clean up after a removed interface, whose index may be reused."""
        if "tc" in self.attachments.pop(index).hooks:  # it may still be there, as a port of a bridge or bond
            clsact.remove_filter(index)
        for file in self._links.glob(f"*-{index}"):
            file.unlink(missing_ok=True)
        self._exits.delete(_u32(index))
        self._devices.delete(_u32(index))
        self._device_flags.pop(index, None)

    def _has_tcx(self, device: Device) -> bool:
        """Ask the kernel whether our program is attached: a pinned link may belong to another network namespace."""
        try:
            return self._id_of(device.program) in syscall.attached_programs(device.index, TCX_INGRESS)
        except OSError:  # before Linux 6.6
            return False

    def _has_xdp(self, device: Device) -> bool:
        return device.xdp_program == self._id_of("xdp")

    def _has_partial_checksums(self, device: Device) -> bool:
        return bool(int.from_bytes(self._devices.lookup(_u32(device.index)) or b"", "little") & PARTIAL_CHECKSUMS)

    def _id_of(self, program: str) -> int:
        return self._program_ids[f"relevo_{program}"]

    def _ahead(self, device: Device, attachment: Attachment) -> str:
        """Return a warning if a foreign program runs before ours: it can end the chain, and packets then bypass the balancer."""
        try:
            if "tcx" in attachment.hooks:
                first, *_ = syscall.attached_programs(device.index, TCX_INGRESS)
                if first == self._id_of(device.program):
                    return ""
                return f"another program, number {first} in 'bpftool prog', is before it and may keep packets from it"
            if "tc" in attachment.hooks and any(priority < clsact.PRIORITY for priority in clsact.filters(device.index)):
                return "other filters are before it and may keep packets from it: tc filter show"
        except (OSError, ValueError):  # the interface has just gone
            pass
        return ""

    def _attach(self, device: Device, behind_filters: bool) -> Attachment:
        try:
            hook = self._attach_tc(device, behind_filters)
        except OSError as error:
            return Attachment(device.name, device.index, (), f"TC: {error.strerror or error}")
        why_no_xdp = self._attach_xdp(device)
        return Attachment(device.name, device.index, (hook,) if why_no_xdp else (hook, "xdp"), why_no_xdp)

    def _update_device(self, device: Device, has_xdp: bool) -> None:
        """Write an interface's flags to the map ``devices``; with XDP also its MAC address, which may change at any time."""
        value = DEVICE_PEER if device.peer else 0
        if has_xdp:  # XDP also sees frames for other hosts, before the kernel has marked them as such
            value |= int.from_bytes(device.hardware_address[3:6], "little") << DEVICE_ADDRESS
        if self._device_flags.get(device.index) == value:
            return
        self._device_flags[device.index] = value
        if not value:
            self._devices.delete(_u32(device.index))
            return
        with contextlib.suppress(OSError):  # the map is full: this interface's frames take the slower path
            self._devices.update(_u32(device.index), _u32(value))

    def _attach_tc(self, device: Device, behind_filters: bool) -> str:
        file = self._links / f"{device.program}-{device.index}"
        program = self._programs[f"relevo_{device.program}"]
        if behind_filters:
            clsact.add_filter(device.index, program)
            file.unlink(missing_ok=True)  # only now that the filter is there, so that no packet passes without a program
            return "tc"
        if self._has_tcx(device):
            return "tcx"
        try:
            link = syscall.link_create(program, device.index, TCX_INGRESS, FIRST)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP, errno.ENOTSUP):
                raise
            clsact.add_filter(device.index, program)  # the kernel has no TCX
            return "tc"
        syscall.pin_in_place(link, str(file))
        return "tcx"

    def _attach_xdp(self, device: Device) -> str:
        """Attach XDP; return an empty string, or why it is not attached."""
        file = self._links / f"xdp-{device.index}"
        if self._hooks == "tc":
            file.unlink(missing_ok=True)  # of a former daemon: a card keeps its link over every stop
            return "XDP is disabled by ebpf_hooks"
        if self._has_xdp(device):
            self._allow_redirects(device)
            return ""
        reason = no_xdp(device)
        is_forced = self._hooks == "xdp" and not device.xdp_program  # never over a foreign program
        if reason and not is_forced:
            return reason
        try:
            link = syscall.link_create(self._programs["relevo_xdp"], device.index, XDP, XDP_FLAGS_DRV_MODE)
        except OSError as error:
            return f"no native XDP: {error.strerror or error}"
        syscall.pin_in_place(link, str(file))
        self._allow_redirects(device)
        return ""

    def _allow_redirects(self, device: Device) -> None:
        """Let XDP redirect frames to this interface if its driver can send them; otherwise they go through TC."""
        if sends_redirected(device):
            with contextlib.suppress(OSError):  # no room left
                self._exits.update(_u32(device.index), _u32(device.index))

    def detach(self) -> None:
        """Detach the programs from every interface."""
        for attachment in self.attachments.values():
            if "tc" in attachment.hooks:
                clsact.remove_filter(attachment.index)
            self._detach_xdp(attachment)
        for file in self._links.glob("*"):
            if not file.name.startswith("xdp-"):
                file.unlink(missing_ok=True)
        self.attachments.clear()

    def _detach_xdp(self, attachment: Attachment) -> None:
        """Detach XDP. A network card gets a pass-through program instead: some cards reset their link when XDP is removed."""
        file = self._links / f"xdp-{attachment.index}"
        if not is_card(attachment.interface):
            file.unlink(missing_ok=True)
            return
        with contextlib.suppress(OSError), syscall.opened(file) as link:
            syscall.link_update(link, self._programs["relevo_pass"])


def remove_filters(pins: Path) -> None:
    """Delete the filters that run programs of the instance at ``pins``: unlike links, they do not go with the pins."""
    numbers = set()
    for file in pins.glob("programs-*/*"):
        with contextlib.suppress(OSError), syscall.opened(file) as program:
            numbers.add(syscall.program_number(program))
    for device in devices() if numbers else ():
        with contextlib.suppress(OSError):  # the interface has just gone
            if numbers & clsact.programs(device.index):
                clsact.remove_filter(device.index)


def _has_filter(device: Device) -> bool:
    return clsact.PRIORITY in clsact.filters(device.index)
