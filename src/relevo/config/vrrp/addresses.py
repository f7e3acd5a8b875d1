"""Parses the lines of ``virtual_ipaddress`` and ``static_ipaddress``: an address, and options in the syntax of ip-address(8).

::

    virtual_ipaddress {
        192.0.2.80/24 dev eth1 label eth1:web
        192.0.2.81/24 brd + scope global
    }

The options come in any order. They are first collected as ``_Options``, and then checked against the address.

keepalived ignores the whole address if its label is too long or its broadcast address is invalid. Relevo ignores only the
invalid option, because a missing address does more harm.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected, is_decimal
from relevo.config.language.argument_types import MAX_INTERFACE_NAME, MAX_UINT, Located, listing, valid_entries
from relevo.config.language.registry import Keyword, Repeat, Role
from relevo.config.routes.common_options import skip_track_group
from relevo.config.text.diagnostics import Loss, Severity
from relevo.model import VirtualAddress

SCOPES: Final = {"global": 0, "site": 200, "link": 253, "host": 254, "nowhere": 255}
"""Names of address scopes (rtnetlink(7)); a number that has a name is compiled as its name."""
_SCOPE_NAMES: Final = {number: name for name, number in SCOPES.items()}

USE_VMAC_OPTION: Final = "use_vmac"
"""The option that requests a macvlan. ``with_device`` removes it once the address has an interface."""
_NO_TRACK: Final = "no_track"
_IPV6_FLAGS: Final = ("home", "mngtmpaddr")
_FLAGS: Final = (*_IPV6_FLAGS, "noprefixroute", "autojoin", USE_VMAC_OPTION, _NO_TRACK)


class _Options(msgspec.Struct):
    """The options after an address, as they are written. One that is missing or invalid is empty."""

    device: str = ""
    label: str = ""
    scope: str = ""
    broadcast: str = ""
    preferred_lifetime: str = ""
    peer: str = ""
    flags: tuple[str, ...] = ()


def address_lines(cursor: Cursor) -> tuple[Located[VirtualAddress], ...]:
    return valid_entries(cursor, _address_line)


STATIC_ADDRESSES: Final = Keyword(
    "static_ipaddress",
    listing(address_lines, "{ ADDRESS … }"),
    "addresses that are configured on this node while the daemon runs, whatever the VRRP state",
    repeat=Repeat.JOIN,
    role=Role.OWN_ADDRESSES,
)


def with_device(address: VirtualAddress, device: str) -> VirtualAddress:
    """Return the address with ``device`` as its interface, and without a request for a macvlan."""
    options = tuple(option for option in address.options if option != USE_VMAC_OPTION)
    return msgspec.structs.replace(address, device=device, options=options)


# -- the address, and the effect of its options --------------------------------------------------------------------------


def _address_line(cursor: Cursor) -> VirtualAddress:
    literal, slash, length = cursor.word("an IP address").partition("/")
    address = cursor.as_address(literal, "an IP address")
    prefix_length = _prefix_length(cursor, address, length if slash else None)
    options = _read_options(cursor)
    _drop_options_of_other_version(cursor, options, ipv6=":" in address)
    peer = ""
    if options.peer:
        peer, prefix_length = _peer(cursor, address, options.peer)
    return VirtualAddress(
        address=address,
        prefix_length=prefix_length,
        peer=peer,
        device=options.device,
        label=options.label,
        scope=options.scope,
        broadcast=_broadcast(cursor, address, prefix_length, options.broadcast),
        deprecated=_is_deprecated(cursor, address, prefix_length, options.preferred_lifetime),
        options=tuple(flag for flag in options.flags if flag != _NO_TRACK),
        tracked=_NO_TRACK not in options.flags,
    )


def _prefix_length(cursor: Cursor, address: str, text: str | None) -> int:
    """Return the prefix length in ``text``, the part after the slash. Without a slash, return that of a single address."""
    max_length = 128 if ":" in address else 32
    if text is None:
        return max_length
    if is_decimal(text, max_length):
        return int(text)
    if not text:
        cursor.warn(f"missing prefix length after '/': /{max_length} is used, whereas keepalived uses /0", f"write /{max_length}")
        return max_length
    leading_digits = text.removesuffix(text.lstrip("0123456789"))  # "24" of "24;"
    length = int(leading_digits) if is_decimal(leading_digits, max_length) else max_length
    message = f"invalid prefix length '/{text}': /{length} is used, as in keepalived"
    cursor.report(Severity.ERROR, message, f"use a length in 0..{max_length}; netmasks are not supported")
    return length


def _drop_options_of_other_version(cursor: Cursor, options: _Options, *, ipv6: bool) -> None:
    if not ipv6:
        for flag in options.flags:
            if flag in _IPV6_FLAGS:
                cursor.warn(f"'{flag}' applies only to IPv6: ignored", "remove the option", word=1)
        options.flags = tuple(flag for flag in options.flags if flag not in _IPV6_FLAGS)
    elif options.label or options.scope or options.broadcast:
        cursor.warn("label, scope and broadcast apply only to IPv4: ignored", "remove these options", word=1)
        options.label = options.scope = options.broadcast = ""


def _peer(cursor: Cursor, address: str, text: str) -> tuple[str, int]:
    """Return the other end of a point-to-point link with its prefix length, which replaces that of the address."""
    literal, slash, length = text.partition("/")
    peer = cursor.as_address(literal, "a peer's address", shown=text)
    if (":" in peer) != (":" in address):
        message = f"peer {peer} and {address} have different IP versions: the address is ignored"
        raise cursor.reject(message, "use a peer of the same IP version")
    return peer, _prefix_length(cursor, peer, length if slash else None)


def _broadcast(cursor: Cursor, address: str, prefix_length: int, written: str) -> str:
    """Return the broadcast address; ``+`` sets the bits of the host part, ``-`` clears them (ip-address(8))."""
    if not written:
        return ""
    if written not in ("+", "-"):
        expected = "a broadcast address (Relevo ignores the option, keepalived the whole address)"
        ipv4_text = "" if ":" in written else written  # IPv6 has no broadcast, so the address is rejected as invalid
        try:
            return cursor.as_address(ipv4_text, expected, shown=written)
        except Rejected:
            return ""
    if prefix_length > 30:  # a /31 has two hosts and nothing else (RFC 3021)
        message = f"a /{prefix_length} has no broadcast address: the option is ignored"
        cursor.warn(message, "write a prefix length up to 30", word=1)
        return ""
    from ipaddress import IPv4Interface  # imported late: most files leave this to the kernel

    network = IPv4Interface(f"{address}/{prefix_length}").network
    return str(network.broadcast_address if written == "+" else network.network_address)


def _is_deprecated(cursor: Cursor, address: str, prefix_length: int, lifetime: str) -> bool:
    """Whether the address is deprecated: by ``preferred_lft 0``, or by default for an IPv6 /128, as in keepalived.

    The node's outgoing connections avoid a deprecated source address (RFC 6724 §5, rule 3), so they survive when it moves.
    """
    if not lifetime:
        return ":" in address and prefix_length == 128
    if ":" not in address:
        cursor.warn("preferred_lft applies only to IPv6: ignored", "remove the option", word=1)
        return False
    if lifetime not in ("0", "forever"):
        message = f"preferred_lft {lifetime} is not supported because a VIP does not expire: 'forever' is used"
        cursor.warn(message, "write 0 or forever", word=1)
    return lifetime == "0"


# -- parsing the options -------------------------------------------------------------------------------------------------


def _read_options(cursor: Cursor) -> _Options:
    values: dict[str, str] = {}
    flags: list[str] = []
    while cursor.has_more():
        word = cursor.word()
        if word in _WITH_VALUE:
            field, expected, check = _WITH_VALUE[word]
            value = cursor.value_of(word, expected)
            if check is not None:
                value = check(cursor, value)
            if values.setdefault(field, value) != value and value:
                cursor.warn(f"duplicate option '{word}': the first value is used", "remove one of the two")
        elif word in _FLAGS:
            flags.append(word)
        elif word == "track_group":
            skip_track_group(cursor)
        elif word == "-nodad":
            message = "'-nodad' has no effect: IPv6 addresses are always added without duplicate address detection"
            cursor.report(Severity.NOTE, message)
        else:
            message = f"unknown address option '{word}': ignored"
            hint = "valid options include dev IF, label NAME, scope S and brd A"
            cursor.report(Severity.WARNING, message, hint, loss=Loss.CERTAIN)
    return _Options(**values, flags=tuple(dict.fromkeys(flags)))


def _label(cursor: Cursor, word: str) -> str:
    if len(word.encode()) <= MAX_INTERFACE_NAME:
        return word
    message = f"label '{word}' is too long: Relevo ignores the label, keepalived the whole address"
    cursor.warn(message, f"a label has at most {MAX_INTERFACE_NAME} characters")
    return ""


def _scope(cursor: Cursor, word: str) -> str:
    if word in SCOPES:
        return word
    if is_decimal(word, 255):
        return _SCOPE_NAMES.get(int(word), str(int(word)))
    cursor.report(Severity.ERROR, f"invalid scope '{word}': ignored", f"one of {' '.join(SCOPES)}, or a number up to 255")
    return ""


def _lifetime(cursor: Cursor, word: str) -> str:
    if word == "forever" or is_decimal(word, MAX_UINT):
        return word
    cursor.report(Severity.ERROR, f"invalid lifetime '{word}': ignored", "write 0 or forever")
    return ""


_WITH_VALUE: Final[dict[str, tuple[str, str, Callable[[Cursor, str], str] | None]]] = {
    # option: its field of ``_Options``, the description of its value in messages, and its validator
    "dev": ("device", "an interface", Cursor.as_interface),
    "label": ("label", "a label", _label),
    "scope": ("scope", "a scope", _scope),
    "brd": ("broadcast", "an address, + or -", None),
    "broadcast": ("broadcast", "an address, + or -", None),
    "preferred_lft": ("preferred_lifetime", "0, forever, or seconds", _lifetime),
    "peer": ("peer", "an address", None),
}
