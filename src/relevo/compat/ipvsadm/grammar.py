"""Parses a command line of ipvsadm 1.31 into a ``Request``, or raises ``Usage`` with the original's message and exit status.

    -a -t 192.0.2.10:80 -r 10.0.0.1 -m -w 3

becomes the command ``add-server``, with the service's ``identity`` and the ``destination`` in the form that the kernel takes.

Scripts depend on the messages, and only the first error is reported. So the checks must stay in the original's order: each option
by itself, then the combination of options (``check``), then the combination of their values.

The caller supplies the look-ups of host and port names, so parsing does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from ipaddress import AddressValueError, IPv4Address, IPv6Address, ip_address
from typing import Final

import msgspec

from relevo.compat.ipvsadm.options import (
    CHECKSUMS,
    DAEMON_COMMANDS,
    FORMATS,
    METHODS,
    OPTIONS,
    PROTOCOLS,
    SCHEDULER_FLAGS,
    TUNNEL,
    TUNNEL_TYPES,
    Number,
    Usage,
    check,
)
from relevo.compat.ipvsadm.words import Words
from relevo.wire import ipvs_netlink as wire
from relevo.wire.ipvs_netlink import Daemon, DaemonState, Destination, Identity, Method, Service, Timeouts, TunnelType

DEFAULT_SCHEDULER: Final = "wlc"
DEFAULT_PERSISTENCE_S: Final = 360
"""ipvsadm's manual page says 300, but the program uses 360."""
MAX_TIMEOUT_S: Final = 31 * 24 * 3600


class Names(msgspec.Struct, frozen=True):
    """Functions that look up a host's IPv4 address and a service's port; they return ``None`` when there is none."""

    host: Callable[[str], str | None] = lambda name: None
    port: Callable[[str, str], int | None] = lambda name, protocol: None


class Request(msgspec.Struct):
    """A parsed command line: the command, the options given, and the records made of them."""

    command: str
    given: set[str] = set()
    identity: Identity | None = None
    service: Service | None = None
    destination: Destination | None = None
    daemon: Daemon | None = None
    timeouts: Timeouts | None = None

    def has(self, name: str) -> bool:
        """Whether an option was given."""
        return name in self.given

    @property
    def format(self) -> str:
        """The layout of a listing, empty for the plain one; of several options the first counts."""
        return next((name for name in FORMATS if name in self.given), "")


def parse(words: Sequence[str], names: Names) -> Request:
    """Parse a command line without the program's name; ``Usage`` when it is wrong."""
    if not words:
        return Request("list")
    return _Parser(words, names).parse()


class _Parser:
    """The state of parsing one command line."""

    def __init__(self, words: Sequence[str], names: Names) -> None:
        self._names = names
        self._words = Words(words)
        self._given: dict[str, str] = {}  # the options so far, with their arguments
        self._family = wire.AF_INET
        self._identity: Identity | None = None
        self._mask: int | None = None
        self._method = Method.ROUTE
        self._real_server: tuple[str, int | None] = ("", None)

    def parse(self) -> Request:
        command = self._words.command()
        if command in ("help", "version"):
            return Request(command)
        daemon_state = self._daemon_role(command) if command in DAEMON_COMMANDS else 0
        while (option := self._words.option()) is not None:
            self._add_option(*option)
        timeouts = self._timeouts() if command == "set" else None
        if self._words.others:
            raise Usage(f"unexpected argument {self._words.others[0]}")
        check(command, self._given)
        request = Request(command, set(self._given), self._identity, timeouts=timeouts)
        if command in ("add-service", "edit-service"):
            request.service = self._service()
        elif command in ("add-server", "edit-server", "delete-server"):
            request.destination = self._destination(command)
        elif command in DAEMON_COMMANDS:
            request.daemon = self._daemon(command, daemon_state)
        return request

    def _daemon_role(self, command: str) -> int:
        role = self._words.next_word()
        states = {"master": DaemonState.MASTER, "backup": DaemonState.BACKUP}
        if role not in states:
            raise Usage(f"illegal {command} parameter specified")
        return states[role]

    # -- options -----------------------------------------------------------------------------------------------

    def _add_option(self, option: str, value: str) -> None:
        """Record an option; ``Usage`` for an error in this option alone."""
        if option == "sort":  # it is the default
            return
        if option == "ipv6":
            self._set_ipv6()
            return
        name = OPTIONS[option].group or option
        if name in self._given:
            raise Usage(f"multiple '{name}' options specified")
        self._given[name] = value
        match name:
            case "service-address":
                self._set_service(option, value)
            case "forwarding-method":
                self._method = METHODS[option]
            case "netmask":
                self._mask = self._netmask(value)
            case "real-server":
                endpoint = self._parse_endpoint(value, self._identity.protocol if self._identity else wire.TCP)
                if endpoint is None:
                    raise Usage("illegal real server address[:port] specified")
                self._real_server = endpoint
            case _:
                _check_value(option, value)

    def _set_service(self, option: str, value: str) -> None:
        if option == "fwmark-service":
            mark = _number(value, 1, 2**32 - 1)
            if mark is None:
                raise Usage(f"invalid fwmark value `{value}' specified")
            self._identity = Identity(mark)
            return
        endpoint = self._parse_endpoint(value, PROTOCOLS[option])
        if endpoint is None:
            raise Usage("illegal virtual server address[:port] specified")
        address, port = endpoint
        self._family = wire.AF_INET6 if ":" in address else wire.AF_INET
        self._identity = Identity(0, self._family, PROTOCOLS[option], address, port or 0)

    def _set_ipv6(self) -> None:
        if self._identity is None or not self._identity.mark:
            raise Usage("-6 used before -f\n")  # the original prints two line feeds
        self._family = wire.AF_INET6
        self._identity = Identity(self._identity.mark, wire.AF_INET6)

    def _netmask(self, value: str) -> int:
        """Parse a netmask: for IPv4 an address or a host's name, for IPv6 a prefix length."""
        if self._family == wire.AF_INET6:
            length = _number(value, 1, 128)
            if length is None:
                raise Usage("illegal ipv6 netmask specified")
            return length
        mask = self._names.host(value)
        if mask is None:
            raise Usage("illegal virtual server persistent mask specified")
        return int(IPv4Address(mask))

    # -- addresses ---------------------------------------------------------------------------------------------

    def _parse_endpoint(self, value: str, protocol: int) -> tuple[str, int | None] | None:
        """Parse ``ADDRESS[:PORT]``; the port is ``None`` if there is none. Return ``None`` if the text is invalid."""
        if value.isdigit():
            return None  # a port without an address: inet_aton(3) would read 80 as 0.0.0.80
        ipv6 = _ipv6(value)
        if ipv6 is not None:
            return ipv6, None
        if value.startswith("["):
            inside, bracket, port = value[1:].partition("]:")
            ipv6 = _ipv6(inside)
            number = self._port(port, protocol)
            return (ipv6, number) if bracket and ipv6 is not None and number is not None else None
        host, colon, port = value.partition(":")
        address = self._names.host(host)
        if address is None:
            return None
        if not colon:
            return address, None
        number = self._port(port, protocol)
        return None if number is None else (address, number)

    def _port(self, text: str, protocol: int) -> int | None:
        number = _number(text, 0, 65_535)
        if number is not None or text.isdigit():
            return number  # a number out of range is not looked up as a name
        return self._names.port(text, "udp" if protocol == wire.UDP else "tcp")

    # -- the kernel's records, from all options together -------------------------------------------------------

    def _timeouts(self) -> Timeouts:
        """Return the three values of ``--set``."""
        words = self._words.others
        values = [_seconds(word, 0) for word in words[:3]]
        if len(values) < 3:
            raise Usage("--set option requires 3 timeout values")
        del words[:3]
        return Timeouts(*values)

    def _service(self) -> Service:
        assert self._identity is not None
        identity = self._identity
        scheduler = self._given.get("scheduler") or DEFAULT_SCHEDULER
        flags = self._scheduler_flags(scheduler)
        timeout_s = 0
        if "persistent" in self._given:
            flags |= wire.PERSISTENT
            timeout_s = int(self._given["persistent"] or DEFAULT_PERSISTENCE_S)
        elif not (identity.mark or identity.port):
            raise Usage("Zero port specified for non-persistent service")
        if "ops" in self._given:
            if not identity.mark and identity.protocol != wire.UDP:
                raise Usage("One-Packet Scheduling is only for UDP virtual services")
            flags |= wire.ONE_PACKET
        full_mask = 128 if identity.family == wire.AF_INET6 else 0xFFFFFFFF
        return Service(
            identity=identity,
            scheduler=scheduler[:15],  # IP_VS_SCHEDNAME_MAXLEN, with the zero byte at its end
            flags=flags,
            timeout_s=timeout_s,
            netmask=full_mask if self._mask is None else self._mask,
            engine=self._given.get("pe", "")[:16],
        )

    def _scheduler_flags(self, scheduler: str) -> int:
        flags = 0
        for name in filter(None, self._given.get("sched-flags", "").split(",")):
            if name not in SCHEDULER_FLAGS:
                raise Usage(f"invalid scheduler flag `{name}'")
            only_for, position = SCHEDULER_FLAGS[name]
            if only_for and only_for != scheduler:
                raise Usage(f"incompatible scheduler flag `{name}'")
            flags |= wire.SCHEDULER_FLAGS[position]
        return flags

    def _destination(self, command: str) -> Destination:
        assert self._identity is not None
        identity, method = self._identity, self._method
        address, port = self._real_server
        adds_or_edits = command != "delete-server"
        tunnel_type, tunnel_port, tunnel_flags = self._tunnel() if adds_or_edits else (TunnelType.IPIP, 0, 0)
        mixes_families = (":" in address) != (identity.family == wire.AF_INET6)
        if mixes_families and adds_or_edits and method != Method.TUNNEL:
            raise Usage("Different address family is allowed only for tunneling servers")
        if port is None or (adds_or_edits and not identity.mark and method in (Method.ROUTE, Method.TUNNEL)):
            port = identity.port  # DR and TUN cannot change the port, so a given one is ignored
        return Destination(
            address=address,
            port=port,
            method=method,
            weight=self._value("weight", 1),
            upper_threshold=self._value("u-threshold", 0),
            lower_threshold=self._value("l-threshold", 0),
            tunnel_type=tunnel_type,
            tunnel_port=tunnel_port,
            tunnel_flags=tunnel_flags,
        )

    def _tunnel(self) -> tuple[int, int, int]:
        """Return type, port and flags of the tunnel."""
        options = [name for name in TUNNEL if name in self._given]
        if self._method != Method.TUNNEL:
            if options:
                raise Usage("Tunnel options conflict with forward method")
            return TunnelType.IPIP, 0, 0
        kind = self._given.get("tun-type", "ipip")
        needs_port = "tun-port" in TUNNEL_TYPES[kind]
        if needs_port and "tun-port" not in options:
            raise Usage(f"You need to supply the 'tun-port' option for the '{kind}' tunnel type")
        if not needs_port and "tun-port" in options:
            raise Usage(f"Illegal 'tun-port' option with the '{kind}' tunnel type")
        checksum = ""
        for name in CHECKSUMS:
            if name not in options:
                continue
            if name not in TUNNEL_TYPES[kind]:
                raise Usage(f"Illegal '{name}' option with the '{kind}' tunnel type")
            if checksum:
                raise Usage(f"The option '{name}' conflicts with the '{checksum}' option in the '{kind}' tunnel type")
            checksum = name
        flags = {"tun-csum": wire.TUNNEL_CHECKSUM, "tun-remcsum": wire.TUNNEL_REMOTE_CHECKSUM}.get(checksum, 0)
        return TunnelType[kind.upper()], self._value("tun-port", 0), flags

    def _daemon(self, command: str, state: int) -> Daemon:
        interface = "eth0" if command == "start-daemon" else ""
        return Daemon(
            state=state,
            interface=self._given.get("mcast-interface", interface)[:15],
            sync_id=self._value("syncid", 0),
            max_length=self._value("sync-maxlen", 0),
            group=self._given.get("mcast-group", ""),
            port=self._value("mcast-port", 0),
            ttl=self._value("mcast-ttl", 0),
        )

    def _value(self, name: str, default: int) -> int:
        return int(self._given.get(name, default))


def _check_value(option: str, value: str) -> None:
    """Validate an argument that is a number, a time, a tunnel type or a multicast group."""
    argument = OPTIONS[option].argument
    if isinstance(argument, Number):
        if _number(value, argument.least, argument.most) is None:
            raise Usage(f"illegal {argument.noun} specified")
    elif option == "persistent" and value:
        _seconds(value, 1)
    elif option == "tun-type" and value not in TUNNEL_TYPES:
        raise Usage("illegal tunnel type specified")
    elif option == "mcast-group" and not _is_multicast(value):
        raise Usage(f"invalid IPv{6 if ':' in value else 4} mcast-group `{value}'")


def _is_multicast(text: str) -> bool:
    try:
        return ip_address(text).is_multicast
    except ValueError:
        return False


def _seconds(value: str, least: int) -> int:
    seconds = _number(value, least, MAX_TIMEOUT_S)
    if seconds is None:
        raise Usage(f"invalid timeout value `{value}' specified")
    return seconds


def _number(text: str, least: int, most: int) -> int | None:
    """Parse a decimal number from ``least`` to ``most``; ``None`` for anything else."""
    if not text.isascii() or not text.isdigit() or len(text) > 20:  # int() accepts other scripts, and raises on 4300 digits
        return None
    return int(text) if least <= int(text) <= most else None


def _ipv6(text: str) -> str | None:
    try:
        return str(IPv6Address(text)) if ":" in text and "%" not in text else None
    except AddressValueError:
        return None
