"""The *members* of a virtual server: the addresses and firewall marks by which packets reach it.

    virtual_server 192.0.2.80 80 { … }     one address and port
    virtual_server fwmark 7 { … }          one firewall mark
    virtual_server group web { … }         all addresses and marks of a ``virtual_server_group``

Most of this module is about IP versions. IPVS has a separate service for each version of a mark, so a mark needs one, although a
file rarely names it. And a group may have both versions only if its servers can be reached from both.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from relevo.config.language.fields import Fields
from relevo.config.services.groups import Group, Member
from relevo.config.services.keywords import IP_FAMILY, KIND, METHOD, REAL_SERVERS, SORRY_METHOD, SORRY_SERVER, endpoint_of
from relevo.config.services.servers import MIXING, may_mix
from relevo.config.text.diagnostics import Severity
from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.discovery import ANY


def members_of(fields: Fields, groups: Mapping[str, Group]) -> tuple[Member, ...]:
    """Return the members of a ``virtual_server`` block; none, after a finding, if its group is missing or empty."""
    if "endpoint" in fields:
        return (Member(endpoint_of(fields)),)
    if "mark" in fields:
        return (_mark(int(fields["mark"]), ipv6=_marks_are_ipv6(fields)),)
    group = groups.get(fields["group"])
    if group is None or not group.members:
        message = f"virtual_server_group '{fields['group']}' does not exist or lists nothing: the virtual server is left out"
        fields.report(Severity.ERROR, "", message, "declare it in a block of its own")
        return ()
    return _group_members(fields, group)


def _group_members(fields: Fields, group: Group) -> tuple[Member, ...]:
    # The first member with an IP version decides that of the marks without one, and which members stay if they cannot mix.
    first = next((member for member in group.members if not member.any_version), None)
    ipv6 = ":" in first.endpoint.address if first else _marks_are_ipv6(fields)
    members = tuple(dict.fromkeys(_mark(member.mark, ipv6=ipv6) if member.any_version else member for member in group.members))
    fitting = tuple(member for member in members if (":" in member.endpoint.address) == ipv6)
    if len(fitting) == len(members) or _all_may_mix(fields):
        return members
    message = f"group '{group.name}' mixes IP versions: only IPv{6 if ipv6 else 4} is used, as of its first member"
    fields.report(Severity.ERROR, "", message, f"make a group for each; {MIXING}")
    return fitting


def _mark(number: int, *, ipv6: bool) -> Member:
    return Member(ServiceKey.of_mark(number, ipv6=ipv6).endpoint, number)


def _marks_are_ipv6(fields: Fields) -> bool:
    """Whether the marks of a service are IPv6: ``ip_family`` says so, or else the addresses of the servers.

    As in keepalived, the first server without a tunnel decides. If all have one, the mark is IPv6 only if all of them are.
    """
    if family := fields.given(IP_FAMILY):
        return bool(family == "inet6")
    servers = [(address, forwarding) for address, forwarding in _destinations(fields) if address != ANY.address]
    for address, forwarding in servers:
        if forwarding is not Forwarding.TUN:
            return ":" in address
    return bool(servers) and all(":" in address for address, _ in servers)


def _all_may_mix(fields: Fields) -> bool:
    """Whether every server of a service, and its sorry server, may have another IP version than its clients."""
    methods = {forwarding for _, forwarding in _destinations(fields)} or {fields.effective(KIND).forwarding}
    return all(may_mix(fields, method) for method in methods)


def _destinations(fields: Fields) -> Iterator[tuple[str, Forwarding]]:
    """Yield the address and the forwarding method of each real server, and then of the sorry server."""
    default = fields.effective(KIND)
    for server in fields.given(REAL_SERVERS, []):
        yield endpoint_of(server).address, server.given(METHOD, default).forwarding
    if sorry := fields.given(SORRY_SERVER):
        yield sorry.address, fields.given(SORRY_METHOD, default).forwarding


def keys_of(members: Sequence[Member], protocol: Protocol) -> tuple[ServiceKey, ...]:
    """Return the keys in the data plane. A mark has no protocol: its key always says TCP, so that equal marks compare equal."""
    return tuple(ServiceKey(Protocol.TCP if member.mark else protocol, member.endpoint, member.mark) for member in members)
