"""Macvlans and ipvlans: make, set up and down, remove; and the ARP settings of the interfaces that they are on."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from typing import Final

from relevo.errors import HostError
from relevo.host.network.netlink import NetlinkError, route_socket
from relevo.model import LinkKind, VirtualLink
from relevo.node.director.effects import AddLink, LowerLink, RaiseLink, RemoveLink
from relevo.wire import rtnetlink
from relevo.wire.netlink import Malformed, Message
from relevo.wire.rtnetlink import Ipv4Setting

OF_BASE: Final = {Ipv4Setting.ARP_IGNORE: 1, Ipv4Setting.ARP_FILTER: 1, Ipv4Setting.ARP_ANNOUNCE: 2}
"""An interface neither answers nor asks by ARP in the name of addresses that are on its macvlans: neighbours would learn its
hardware address for them (RFC 9568 §8.1.2)."""
OF_MACVLAN: Final = {
    Ipv4Setting.ARP_IGNORE: 1,
    Ipv4Setting.ACCEPT_LOCAL: 1,
    Ipv4Setting.RP_FILTER: 0,
    Ipv4Setting.PROMOTE_SECONDARIES: 1,
}
"""As keepalived's: packets come in by the macvlan, and the route back may be by the interface itself."""
STRICT, LOOSE = 1, 2
"""Of net.ipv4.conf.*.rp_filter; the larger one of ``all`` and of the interface counts."""
_GONE: Final = (errno.ENODEV, errno.ENOENT)


class VirtualLinks:
    """Carries out the operations on links, and puts the settings of their interfaces back with the last link.

    The settings of an interface on which a predecessor that was killed has made links stay as they are.
    """

    def __init__(self) -> None:
        self._socket = route_socket()
        self._former: dict[int, dict[Ipv4Setting, int]] = {}  # by interface: what its settings were
        self._on: dict[str, int] = {}  # the interface of each link

    def execute(self, operation: AddLink | RaiseLink | LowerLink | RemoveLink) -> None:
        """Carry an operation out; ``HostError`` if the kernel refuses."""
        match operation:
            case AddLink(link=link, base=base):
                self._add(link, base)
            case RaiseLink(name=name, index=index):
                self._ask(f"set {name} up", lambda number: rtnetlink.raise_link(number, index, up=True))
            case LowerLink(name=name, index=index):
                self._ask(f"set {name} down", lambda number: rtnetlink.raise_link(number, index, up=False))
            case RemoveLink(name=name, index=index):
                self._remove(name, index)

    def _add(self, link: VirtualLink, base: int) -> None:
        """Make a link. One that cannot be set up as it must be is removed again."""
        base_link = self._look(link.base, base)
        group = next(rtnetlink.decode_links([base_link])).group if link.group is None else link.group

        def encode(number: int) -> bytes:
            if link.kind is LinkKind.IPVLAN:
                return rtnetlink.add_ipvlan(number, link.name, base, link.mode, group)
            address = bytes.fromhex(link.hardware_address.replace(":", ""))
            return rtnetlink.add_macvlan(number, link.name, base, address, group)

        self._ask(f"make the {link.kind} {link.name} on {link.base}", encode)
        try:
            index = socket.if_nametoindex(link.name)
        except OSError as error:
            raise HostError(f"{link.name} was removed as soon as it was made") from error
        try:
            # While it is still down: as soon as it is up, the kernel would make a link-local address from the virtual hardware
            # address, the same one on every node.
            without_ipv6 = (errno.EAFNOSUPPORT,)  # a kernel that has none makes no addresses by itself
            self._ask(f"set {link.name} up", lambda number: rtnetlink.make_no_addresses(number, index), harmless=without_ipv6)
            if link.kind is LinkKind.IPVLAN:
                return
            settings = OF_MACVLAN | ({Ipv4Setting.RP_FILTER: LOOSE} if self._filters_strictly() else {})
            self._ask(f"set {link.name} up", lambda number: rtnetlink.set_ipv4(number, index, settings))
            self._on[link.name] = base
            self._change_base(link.base, base, base_link)
        except HostError:
            self._remove(link.name, index)
            raise

    def _change_base(self, name: str, base: int, base_link: Message) -> None:
        if base in self._former:  # an earlier link has changed them: what is there now is not what to put back
            return
        former = {setting: rtnetlink.ipv4_setting(base_link, setting) for setting in OF_BASE}
        if former != OF_BASE:
            self._ask(f"change ARP on {name}", lambda number: rtnetlink.set_ipv4(number, base, OF_BASE))
            self._former[base] = former

    def _filters_strictly(self) -> bool:
        """Whether packets must come in by the interface that leads back, which is not the macvlan."""
        (*_, answer) = self._ask("read the general settings", rtnetlink.get_general_ipv4)
        return rtnetlink.general_rp_filter(answer) == STRICT

    def _remove(self, name: str, index: int) -> None:
        self._ask(f"remove {name}", lambda number: rtnetlink.delete_link(number, index), harmless=_GONE)
        base = self._on.pop(name, 0)  # no interface has the index 0
        if base in self._former and base not in self._on.values():
            former = self._former.pop(base)
            self._ask("put ARP back as it was", lambda number: rtnetlink.set_ipv4(number, base, former), harmless=_GONE)

    def _look(self, name: str, index: int) -> Message:
        (*_, answer) = self._ask(f"look at {name}", lambda number: rtnetlink.get_link(number, index))
        return answer

    def _ask(self, action: str, encode: Callable[[int], bytes], harmless: tuple[int, ...] = ()) -> list[Message]:
        try:
            return self._socket.ask(encode)
        except NetlinkError as error:
            if error.errno in harmless:
                return []
            raise HostError(f"cannot {action}: {os.strerror(error.errno or 0)}{_hint(error.errno)}") from error
        except (OSError, Malformed) as error:
            raise HostError(f"cannot {action}: {error}") from error

    def close(self) -> None:
        """Close the netlink socket."""
        self._socket.close()


def _hint(number: int | None) -> str:
    if number == errno.EPERM:
        return " (this needs CAP_NET_ADMIN)"
    if number == errno.EOPNOTSUPP:
        return " (the kernel has no such links: is its module there?)"
    return ""
