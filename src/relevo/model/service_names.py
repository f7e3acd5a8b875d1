"""Names of virtual and real servers. Logs and emails use keepalived's format; other output uses a shorter one.

    in logs and emails      elsewhere                          also accepted
    [192.0.2.1]:tcp:80      TCP 192.0.2.1:80                   192.0.2.1:80, which also matches UDP
    [2001:db8::1]:tcp:80    TCP [2001:db8::1]:80               [2001:DB8:0::1]:80
    FWM 5                   mark 5                             fwmark 5, FWM 5 IPv6
    [shop]:0                shop                               [shop]; [shop]:1 is the second service of the group
    [rtp]:udp:5000-5999     UDP 192.0.2.1:5000-5999            rtp; 192.0.2.1:5004, or any other of its ports (``NamedPort``)
    (VI_1), VRRP_Group(G)   VI_1, group G
    S of VS V               10.0.0.1:80 of TCP 192.0.2.1:80    S · V, as on the dashboard
    -                       web1 (10.0.0.1:80)                 web1, if the server has that ``name``; a service likewise

This module defines the spellings, so that a name copied from any output is accepted. ``resolve_names`` looks them up.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import IPv6Address
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from relevo.model.endpoint import Endpoint
from relevo.model.subject import Subject, SubjectKind

if TYPE_CHECKING:
    from relevo.model.snapshot import BgpRouteSnapshot, InstanceSnapshot, ServerSnapshot, ServiceSnapshot, Snapshot

Matcher = Callable[..., bool]
"""Takes all names of an object, and returns whether the subject matches one of them."""

# These are compiled at their first use, because most commands need none.
_LOG_FORMAT: Final = r"\[(?P<address>[^]]+)\]:(?P<protocol>tcp|udp|sctp):(?P<port>\d+)"
_RANGE_LABEL: Final = r"\[(?P<group>[^]]+)\]:(?:tcp|udp|sctp):\d+-[-\d,.]+"
_SHORT: Final = r"(?P<protocol>tcp|udp|sctp) +(?P<rest>.+)"
_MARK: Final = r"(?:fwm|fwmark|mark) +(?P<number>\d+)(?: ipv(?P<version>[46]))?"
_IN_BRACKETS: Final = r"\[(?P<inside>[^]]+)\](?P<port>:\d+(?:-\d+)?)?"
_WITH_KIND: Final = r"(?:vrrp_group)?\((?P<name>.+)\)|(?:vs|rs|group|bfd) +(?P<rest>.+)"
_SERVER_OF: Final = r"(?P<server>[\[\d]\S*[.:]\S+|[^\W\d_][\w.-]*(?: \(\S+\))?) +(?:of|·) +(?P<service>.+)"


@lru_cache(maxsize=16)  # one subject is compared with ten thousand names
def normalise(name: str) -> tuple[str, str]:
    """Return the protocol of a name (empty if none) and the rest in normalised form: ``("tcp", "192.0.2.1:80")``."""
    name = name.strip().lower()
    if kind := re.fullmatch(_WITH_KIND, name):
        name = kind["name"] or kind["rest"]
    if logged := re.fullmatch(_LOG_FORMAT, name):
        address = f"[{logged['address']}]" if ":" in logged["address"] else logged["address"]
        return logged["protocol"], _unbracketed(f"{address}:{logged['port']}")
    if label := re.fullmatch(_RANGE_LABEL, name):
        return "", label["group"]
    if short := re.fullmatch(_SHORT, name):
        return short["protocol"], _unbracketed(short["rest"])
    if mark := re.fullmatch(_MARK, name):
        return "", f"mark {mark['number']}"
    return "", _unbracketed(name)


def _unbracketed(name: str) -> str:
    """Normalise brackets: an IPv6 address is compressed and keeps them only before a port; a group name loses them."""
    bracketed = re.fullmatch(_IN_BRACKETS, name)
    inside, port = (bracketed["inside"], bracketed["port"] or "") if bracketed else (name, "")
    if inside.count(":") > 1:  # one colon separates a port; more mean an IPv6 address
        with suppress(ValueError):  # a partial address is also a valid subject
            return f"[{IPv6Address(inside)}]{port}" if port else str(IPv6Address(inside))
    is_group = bool(inside.strip("0123456789."))  # a group has an index in place of the port
    return inside if port in ("", ":0") or is_group else name


def server_and_service(subject: str) -> tuple[str, str]:
    """Split ``SERVER of SERVICE`` into its two names. Any other subject is returned with an empty second name."""
    both = re.fullmatch(_SERVER_OF, subject.strip())
    return (both["server"], both["service"]) if both else (subject, "")


def display_name(name: str, *, server: bool = False) -> str:
    """Convert a name from log format to display format: ``TCP 192.0.2.1:80``, without the protocol for a real server."""
    if re.fullmatch(_LOG_FORMAT, name):
        protocol, endpoint = normalise(name)
        return endpoint if server else f"{protocol.upper()} {endpoint}"
    if mark := re.fullmatch(_MARK, name.lower()):
        version = f" IPv{mark['version']}" if mark["version"] else ""
        return f"mark {mark['number']}{version}"
    return name


def title(virtual: ServiceSnapshot) -> str:
    """Return the name of a virtual server: its protocol and address, or its mark."""
    if not virtual.mark:
        return f"{virtual.protocol} {virtual.endpoint}"
    # The name of a mark's second service includes its IP version. A group member is named after its group.
    return display_name(virtual.name) if virtual.name.startswith("FWM ") else f"mark {virtual.mark}"


def labelled(name: str, address: str) -> str:
    """Return an address with its optional ``name``: ``web1 (10.0.0.1:80)``."""
    return f"{name} ({address})" if name else address


def service_label(virtual: ServiceSnapshot) -> str:
    return labelled(virtual.display_name, title(virtual))


def server_label(real: ServerSnapshot) -> str:
    return labelled(real.display_name, real.endpoint)


def logged_subject(service: str, server: str = "") -> Subject:
    """Return the subject for a service, or for one of its servers, whose names are in log format, as stored in events."""
    if server:
        return Subject(SubjectKind.SERVER, display_name(server, server=True), display_name(service))
    return Subject(SubjectKind.SERVICE, display_name(service))


def is_same(subject: str, name: str) -> bool:
    """Whether ``subject`` is another spelling of ``name``. A subject without a protocol matches every protocol."""
    subject_protocol, subject = normalise(subject)
    protocol, name = normalise(name)
    return subject == name and subject_protocol in ("", protocol)


def is_substring(subject: str, name: str) -> bool:
    """Whether ``subject`` is a substring of ``name``, after normalising both."""
    subject_protocol, subject = normalise(subject)
    protocol, name = normalise(name)
    return subject in name and subject_protocol in ("", protocol)


def is_named(match: Callable[[str, str], bool], subject: str, *names: str) -> bool:
    """Whether a subject matches one of an object's names. Empty names are ignored."""
    return any(match(subject, name) for name in names if name)


def matcher(subject: str, match: Callable[[str, str], bool] = is_same) -> Matcher:
    return partial(is_named, match, subject)


def similar(subject: str, names: Iterable[str]) -> list[str]:
    """Return suggestions for a mistyped name, best match first."""
    from difflib import get_close_matches  # lazy import: the daemon never needs it

    by_spelling = {normalise(name)[1]: name for name in names}
    return [by_spelling[spelling] for spelling in get_close_matches(normalise(subject)[1], by_spelling, cutoff=0.7)]


def split_port(name: str) -> tuple[str, int]:
    """Return the address and the port in a name, in any spelling. The port is 0 if the name has none."""
    address, _, port = normalise(name)[1].rpartition(":")
    has_port = re.fullmatch(r"[0-9]{1,5}", port) and (":" not in address or address.endswith("]"))
    return (address.strip("[]"), int(port)) if has_port else ("", 0)


class NamedPort:
    """The port in a subject, which selects the port range that serves it. It may follow a VIP or a real server's address."""

    def __init__(self, subject: str, services: Iterable[ServiceSnapshot]) -> None:
        _, self._port = split_port(subject)
        # A single-port service takes precedence over a range.
        self._excluded = {
            (virtual.protocol, virtual.address) for virtual in services if virtual.port == self._port and not virtual.last_port
        }

    def selects(self, virtual: ServiceSnapshot) -> bool:
        in_range = 0 < virtual.first_port <= self._port <= virtual.last_port
        return in_range and (virtual.protocol, virtual.address) not in self._excluded

    def apply(self, virtual: ServiceSnapshot) -> ServiceSnapshot:
        """Return a selected range with this port as its ``port``, so that its names include it; any other service unchanged."""
        return replace(virtual, port=self._port) if self.selects(virtual) else virtual


def at_named_port(snapshot: Snapshot, subject: str) -> Snapshot:
    """Return the snapshot in which each range that serves the subject's port, and each of its servers, has that port."""
    server, of_service = server_and_service(subject)
    if of_service:
        snapshot = at_named_port(snapshot, of_service)
    named = NamedPort(server, snapshot.balancer.services)

    def at_port(virtual: ServiceSnapshot) -> ServiceSnapshot:
        servers = tuple(replace(real, port=real.port or virtual.port) for real in virtual.servers)
        return replace(virtual, servers=servers)

    services = tuple(
        at_port(named.apply(virtual)) if named.selects(virtual) else virtual for virtual in snapshot.balancer.services
    )
    return replace(snapshot, balancer=replace(snapshot.balancer, services=services))


def titled(subject: str, services: Sequence[ServiceSnapshot]) -> list[ServiceSnapshot]:
    """Return the services whose ``title`` is the subject, and the ranges that serve the address and port in it."""
    named = NamedPort(subject, services)
    return [virtual for virtual in services if is_named(is_same, subject, title(virtual), _port_name(named.apply(virtual)))]


def _port_name(virtual: ServiceSnapshot) -> str:
    """Return the name of a range's ``port``; empty for any other service."""
    return f"{virtual.protocol} {Endpoint(virtual.address, virtual.port)}" if virtual.last_port else ""


def served_ports(virtual: ServiceSnapshot, services: Iterable[ServiceSnapshot]) -> list[tuple[int, int]]:
    """Return a service's ports as pairs of first and last port (0: a single port), without the services inside a range."""
    if not virtual.last_port:
        return [(virtual.port, 0)]
    inside = sorted(
        other.port
        for other in services
        if (other.protocol, other.address) == (virtual.protocol, virtual.address)
        and virtual.first_port < other.port <= virtual.last_port
    )
    bounds = pairwise([virtual.first_port - 1, *inside, virtual.last_port + 1])
    return [(before + 1, after - 1) for before, after in bounds if after - before > 1]


# -- names of the objects in a snapshot --------------------------------------------------------------------------------


def names_of_service(virtual: ServiceSnapshot) -> tuple[str, ...]:
    """Return the names of a virtual server. The address of a firewall mark service (0.0.0.0 or ::) is not a name."""
    optional = (virtual.display_name, service_label(virtual)) if virtual.display_name else ()
    return (title(virtual), virtual.group, "" if virtual.mark else virtual.address, _port_name(virtual), *optional)


def names_of_unmanaged(name: str) -> tuple[str, ...]:
    """Return the names of a service that is not in the configuration: its name, and its address if it has one."""
    _protocol, _, endpoint = name.partition(" ")
    return name, endpoint.rpartition(":")[0].strip("[]")


def names_of_server(real: ServerSnapshot, virtual: ServiceSnapshot) -> tuple[str, ...]:
    """Return the names of a real server. Logs add its service's protocol, and port 0 if no port is configured."""
    endpoint = Endpoint(real.address, real.port or virtual.port)  # in a range, a server may have no port
    optional = (real.display_name, server_label(real)) if real.display_name else ()
    return (real.address, f"{virtual.protocol} {endpoint}", f"{virtual.protocol} {Endpoint(real.address)}", *optional)


def names_of_sorry_server(virtual: ServiceSnapshot) -> tuple[str, ...]:
    """Return the names of the sorry server, which is not in ``servers`` unless it is in the data plane."""
    address = virtual.sorry_server.rpartition(":")[0]
    return (address, f"{virtual.protocol} {virtual.sorry_server}", f"{virtual.protocol} {address}:0") if address else ()


def secondary_names_of_instance(router: InstanceSnapshot) -> tuple[str, ...]:
    """Return the secondary names of a VRRP instance: its addresses, masters, interface and trackers."""
    previous = router.took_over.values[:1] if router.took_over else ()  # the master from which it took over
    addresses = (*router.addresses, *(address.partition("/")[0] for address in router.addresses))
    trackers = (tracker.name for tracker in router.trackers)
    return (*addresses, router.own_address, router.master_address, *map(str, previous), router.interface, *trackers)


def names_of_route(announced: BgpRouteSnapshot) -> tuple[str, ...]:
    return announced.prefix, announced.prefix.partition("/")[0]


def names_of_director(name: str, address: str) -> tuple[str, ...]:
    """Return the names of a node, as used in logs, events and problems."""
    names = [name, address, f"{name} ({address})"] if name and address else [name or address]
    return (*names, *(f"peer {spelling}" for spelling in names if spelling))


def all_names(snapshot: Snapshot) -> Iterator[str]:
    """Yield the names of everything that can be explained."""
    yield from (router.name for router in snapshot.vrrp.instances)
    yield from (group.name for group in snapshot.vrrp.groups)
    yield from (announced.prefix for announced in snapshot.bgp.routes)
    for virtual in snapshot.balancer.services:
        yield from filter(None, names_of_service(virtual))
        yield from (real.endpoint for real in virtual.servers)
        yield from (real.display_name for real in virtual.servers if real.display_name)
    yield from snapshot.balancer.other_services
