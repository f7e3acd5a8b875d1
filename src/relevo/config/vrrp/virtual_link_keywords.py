"""The keywords for the interfaces that an instance creates for its VIPs: ``use_vmac``, ``use_ipvlan`` and related ones.

::

    vrrp_instance VI_1 {
        interface eth0
        use_vmac vrrp.51
        vmac_xmit_base
    }

The arguments may come in any order; each is recognised by its form. ``build_virtual_links`` assigns the VIPs to the interfaces.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, is_decimal
from relevo.config.language.argument_types import MAX_INTERFACE_NAME, MAX_UINT, Argument, flag
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity

_OCTET: Final = "[0-9A-Fa-f]{1,2}"
_MAC_PATTERN: Final = rf"{_OCTET}(:{_OCTET}){{4}}(:{_OCTET})?:?"
_IP_PATTERN: Final = r"[0-9a-fA-F.:]*[.:][0-9a-fA-F.:]*(/\d+)?"
_VRRP_MAC_PREFIXES: Final = ("00:00:5e:00:01", "00:00:5e:00:02")
"""The first five octets of the VRRP virtual MAC addresses (RFC 9568 §7.3)."""
MODES: Final = ("bridge", "private", "vepa")


class Vmac(msgspec.Struct, frozen=True):
    """The arguments of ``use_vmac``. The MAC address has five or six octets."""

    name: str = ""
    hardware_address: str = ""
    group: int | None = None


class Ipvlan(msgspec.Struct, frozen=True):
    """``use_ipvlan``: name, address and mode as given."""

    name: str = ""
    address: str = ""
    mode: str = MODES[0]
    group: int | None = None


def _vmac(cursor: Cursor) -> Vmac:
    options: dict[str, Any] = {}
    while cursor.has_more():
        word = cursor.word()
        if ":" in word:
            _set_once(cursor, options, "hardware_address", _mac_address(cursor, word))
        elif word == "netlink_notify_msg":
            message = "netlink_notify_msg has no effect in Relevo, which does not wait for that message"
            cursor.report(Severity.NOTE, message, "remove the option")
        elif word == "group":
            options["group"] = _group(cursor)
        else:
            _set_once(cursor, options, "name", _name(cursor, word))
    return Vmac(**options)


def _ipvlan(cursor: Cursor) -> Ipvlan:
    options: dict[str, Any] = {}
    while cursor.has_more():
        word = cursor.word()
        if word in MODES:
            _set_once(cursor, options, "mode", word)
        elif word == "group":
            options["group"] = _group(cursor)
        elif re.fullmatch(_IP_PATTERN, word):
            _set_once(cursor, options, "address", cursor.as_address(word.partition("/")[0], "an address"))
        else:
            _set_once(cursor, options, "name", _name(cursor, word))
    return Ipvlan(**options)


def _set_once(cursor: Cursor, options: dict[str, Any], field: str, value: str) -> None:
    """Keep the first valid value of a field. An invalid one is empty, and has been reported."""
    if value and field in options:
        what = "MAC address" if field == "hardware_address" else field
        cursor.warn(f"the {what} is already set: '{value}' is ignored", "remove one of the two")
    elif value:
        options[field] = value


def _name(cursor: Cursor, word: str) -> str:
    if word == "name":
        word = cursor.word("an interface")
    if 0 < len(word) <= MAX_INTERFACE_NAME and word not in (".", "..") and not set(word) & set("/: \t\n"):
        return word
    cursor.report(Severity.ERROR, f"invalid interface name '{word}': ignored", f"names have 1 to {MAX_INTERFACE_NAME} characters")
    return ""


def _mac_address(cursor: Cursor, word: str) -> str:
    if re.fullmatch(_MAC_PATTERN, word) is None:
        hint = "write five or six octets, such as 02:00:00:00:00:01"
        cursor.report(Severity.ERROR, f"invalid MAC address '{word}': ignored", hint)
        return ""
    octets = [int(octet, 16) for octet in word.rstrip(":").split(":")]
    text = ":".join(f"{octet:02x}" for octet in octets)
    if octets[0] & 1:  # the multicast bit (IEEE 802)
        cursor.report(Severity.ERROR, f"{text} is a multicast MAC address: ignored", "make the first octet an even number")
        return ""
    if text.startswith(_VRRP_MAC_PREFIXES):
        hint = "omit it: the virtual MAC address is derived from virtual_router_id"
        cursor.report(Severity.ERROR, f"{text} is in the range reserved for VRRP virtual MAC addresses: ignored", hint)
        return ""
    return text


def _group(cursor: Cursor) -> int | None:
    word = cursor.value_of("group", "a number")
    if is_decimal(word, MAX_UINT):
        return int(word)
    if word == "default":  # the only name on every host; iproute2 defines the others in a file
        return 0
    message = f"unknown interface group '{word}': the group of the base interface is used"
    cursor.report(Severity.ERROR, message, "use the group number")
    return None


def _prefix(cursor: Cursor) -> str:
    word = cursor.word("a prefix")
    if 0 < len(word) < MAX_INTERFACE_NAME and not set(word) & set("/: \t\n"):
        return word
    raise cursor.reject(f"invalid interface name prefix '{word}'", "use a short word without '/', ':' or spaces")


PREFIX: Final = Keyword(
    "vmac_prefix", Argument(_prefix, "PREFIX"), "prefix of the generated names of VMAC (macvlan) interfaces", default="vrrp"
)
ADDRESS_PREFIX: Final = Keyword(
    "vmac_addr_prefix",
    Argument(_prefix, "PREFIX"),
    "prefix of the names of the VMAC interfaces for VIPs that are not on the instance's interface",
    default_text="`vmac_prefix`",
)
VMAC: Final = Keyword(
    "use_vmac", Argument(_vmac, "[[name] INTERFACE] [MAC-ADDRESS] [netlink_notify_msg] [group N]"),
    "put the VIPs on a macvlan interface with the VRRP virtual MAC address (VMAC), so that the MAC address survives a failover",
)  # fmt: skip
VMAC_ADDRESSES: Final = Keyword(
    "use_vmac_addr", flag(), "also create VMAC (macvlan) interfaces for the VIPs that are not on the instance's interface"
)
XMIT_BASE: Final = Keyword(
    "vmac_xmit_base",
    flag(),
    "with `use_vmac`, send adverts from the base interface, with its own MAC address",
    default_text="{}; on with unicast peers",
)
IPVLAN: Final = Keyword(
    "use_ipvlan",
    Argument(_ipvlan, "[[name] INTERFACE] [ADDRESS] [bridge|private|vepa] [group N]"),
    "put the VIPs on an ipvlan interface, which shares the MAC address of the base interface",
)

GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (PREFIX, ADDRESS_PREFIX)
INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (VMAC, VMAC_ADDRESSES, XMIT_BASE, IPVLAN)
