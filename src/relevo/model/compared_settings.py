"""Extracts the settings that affect clients or a failover, and that are not specific to a node.

Running nodes exchange digests of them (``node.cluster.section_digests``), and ``relevo pair`` compares them directly. Priorities,
preemption, interfaces, local addresses, paths, notifications and the data plane are specific to a node.

Different releases compare these values. A field with its default value is therefore omitted, so that a new keyword changes
nothing until it is used.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec

from relevo.model import peer_compatibility
from relevo.model.checks import AgentCheck, BfdCheck, CheckTiming, NetworkCheck, SmtpCheck, SqlCheck, UdpCheck, Url
from relevo.model.configuration import Configuration
from relevo.model.discovery import Source
from relevo.model.endpoint import Endpoint
from relevo.model.readiness import Section
from relevo.model.script import Script, script_fields
from relevo.model.secret import Secret
from relevo.model.services import PersistenceGroup, QuorumBlock, RealServer, VirtualServer
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.vrrp import VrrpInstance


class ComparedBlock(NamedTuple):
    """The ``settings`` of a block in one section. ``identity`` is equal on all nodes; ``path`` locates the block in its file."""

    section: Section
    identity: str
    path: tuple[str, ...]
    settings: dict[str, Any]

    def differences(self, other: ComparedBlock) -> list[str]:
        """Return the names of the settings that differ. The checks of a server that only one block has do not count."""
        ours, theirs = self.settings, other.settings
        names = ours.keys() & theirs.keys() if self.section is Section.CHECKS else ours.keys() | theirs.keys()
        return sorted(name for name in names if ours.get(name) != theirs.get(name))


_OMITTED: Final[dict[type, str]] = {
    VirtualServer: "endpoint display_name namesakes port_ranges local_addresses delay_loop_s forwarding tunnel omega smtp_alert "
    "real_servers discovered",
    QuorumBlock: "servers",
    PersistenceGroup: "number mark chain",
    RealServer: "endpoint display_name written_port smtp_alert checks",
    Source: "token_file authority",
    NetworkCheck: "bind device fwmark",
    SmtpCheck: "helo_name",
    BfdCheck: "session",
    CheckTiming: "log_all_failures needs_result",
    Secret: "file",
}
"""The fields that are specific to a node, or that are compared as part of another value. All other fields are compared."""
_WITH_NOTIFY_SCRIPTS: Final = (VirtualServer, QuorumBlock, RealServer)
"""The blocks whose scripts are notifications, and are therefore omitted too."""
_CONFIDENTIAL: Final[dict[type, str]] = {
    Secret: "secret",
    Source: "at",
    AgentCheck: "send",
    SqlCheck: "query",
    UdpCheck: "payload",
}
"""The fields that may contain credentials. So may ``auth_pass``, the arguments of a script and the query string of a URL."""


def compared_blocks(configuration: Configuration, *, with_secrets: bool) -> Iterator[ComparedBlock]:
    extractor = _Extractor(configuration, with_secrets=with_secrets)
    yield from extractor.global_blocks()
    for instance in configuration.vrrp_instances:
        yield from extractor.instance_blocks(instance)
    for service in configuration.virtual_servers:
        yield from extractor.service_blocks(service)


class _Extractor:
    def __init__(self, configuration: Configuration, *, with_secrets: bool) -> None:
        self._configuration = configuration
        self._with_secrets = with_secrets
        router_ids = {instance.name: instance.virtual_router_id for instance in configuration.vrrp_instances}
        self._group_router_ids = {name: [router_id] for name, router_id in router_ids.items()}  # by instance
        for group in configuration.sync_groups:
            self._group_router_ids |= dict.fromkeys(group.members, sorted({router_ids.get(name, 0) for name in group.members}))
        self._node_addresses = set(configuration.directors.addresses)
        for instance in configuration.vrrp_instances:
            self._node_addresses.update((instance.source_address, *instance.unicast_peers))

    def global_blocks(self) -> Iterator[ComparedBlock]:
        configuration, path = self._configuration, ("global_defs",)
        settings, directors = configuration.global_defs, configuration.directors
        cluster = _shared_values(peer_compatibility.DIRECTORS_SETTINGS, directors)
        cluster["fence_script"] = directors.fence is not None
        cluster["fence_timeout"] = settings.fence_timeout_s
        yield ComparedBlock(Section.DIRECTORS, "", path, cluster)
        balancing = {
            "lvs_timeouts": self._plain(settings.lvs_timeouts),
            "lvs_sysctl": {sysctl.name: sysctl.values for sysctl in settings.lvs_sysctls},
            "mh_table_size": settings.mh_table_size,
            "deny_file": bool(settings.deny_file),
            "allow_file": bool(settings.allow_file),
        }
        if not settings.extensions:
            balancing["extensions"] = False
        yield ComparedBlock(Section.GLOBAL_DEFS, "", path, balancing)
        if daemon := peer_compatibility.resolved_sync_daemon(configuration):
            yield ComparedBlock(Section.LVS_SYNC_DAEMON, "", path, _shared_values(peer_compatibility.SYNC_SETTINGS, daemon))
        if configuration.bgp is not None:
            routes = {each.route.prefix: (sorted(each.services), each.any_service) for each in configuration.bgp.announcements}
            yield ComparedBlock(Section.BGP, "", ("bgp",), routes)

    def instance_blocks(self, instance: VrrpInstance) -> Iterator[ComparedBlock]:
        identity, path = str(instance.virtual_router_id), ("vrrp_instance", instance.name)
        settings = _shared_values(peer_compatibility.INSTANCE_SETTINGS, instance)
        del settings["virtual_ipaddress"]
        if not self._with_secrets:
            del settings["auth_pass"]
        settings |= {
            "auth_hmac": instance.auth_hmac is not None,
            "use_vmac": bool(instance.main_link),
            "virtual_routes": sorted(route.destination for route in instance.routes),
            "virtual_rules": len(instance.rules),
            "track_script": sorted(each.name for each in instance.tracked if each.kind is TrackerKind.SCRIPT),
            "track_process": sorted(each.name for each in instance.tracked if each.kind is TrackerKind.PROCESS),
            "vrrp_sync_group": self._group_router_ids[instance.name],
        }
        yield ComparedBlock(Section.VRRP_INSTANCE, identity, path, settings)
        addresses = {str(vip): "advertised" for vip in instance.addresses}
        addresses |= {str(vip): "excluded" for vip in instance.excluded_addresses}
        yield ComparedBlock(Section.VIRTUAL_IPADDRESS, identity, path, addresses)

    def service_blocks(self, service: VirtualServer) -> Iterator[ComparedBlock]:
        identity, path = service.identity, ("virtual_server", service.name)
        settings = self._fields(service) | {"members": sorted(map(str, service.members))}
        settings["scheduler_flags"] = sorted(service.scheduler_flags)
        if service.sorry_server is not None and service.sorry_server.address in self._node_addresses:
            settings["sorry_server"] = service.sorry_server.port  # each node may be its own sorry server
        yield ComparedBlock(Section.VIRTUAL_SERVER, identity, path, settings)
        servers, checks = {}, {}
        for server in service.possible_servers:
            if server.source:  # each node discovers a server at a different time
                continue
            name = str(server.endpoint)
            servers[name] = self._fields(server)
            checks[name] = sorted(((check.__struct_config__.tag, self._fields(check)) for check in server.checks), key=encoded)
        yield ComparedBlock(Section.REAL_SERVER, identity, path, servers)
        yield ComparedBlock(Section.CHECKS, identity, path, checks)

    def _fields(self, value: msgspec.Struct) -> dict[str, Any]:
        fields = {}
        for field in _compared_fields(type(value), self._with_secrets):
            if (item := getattr(value, field.name)) != field.default:
                fields[field.encode_name] = self._plain(item)
        return fields

    def _plain(self, value: object) -> object:
        match value:
            case int() | float():  # a default may be 3 where the same written value is 3.0
                return float(value)
            case Endpoint():
                return str(value)
            case tuple():
                return [self._plain(item) for item in value]
            case Script(argv=(program, *arguments)):
                return [program.rpartition("/")[2], *(arguments if self._with_secrets else ())]
            case Url() if not self._with_secrets:
                return self._fields(value) | {"path": value.path.partition("?")[0]}
        return self._fields(value) if isinstance(value, msgspec.Struct) else value


def encoded(value: object) -> bytes:
    """Return a canonical encoding of compared values."""
    return msgspec.msgpack.encode(value, order="sorted")


def _shared_values(settings: Iterable[peer_compatibility.SharedSetting[Any]], block: object) -> dict[str, Any]:
    relevant = (setting for setting in settings if setting.severity != "note" and setting.applies(block, block))
    return {setting.keywords: setting.value(block) for setting in relevant if setting.value is not None}


@cache
def _compared_fields(kind: type[msgspec.Struct], with_secrets: bool) -> list[msgspec.structs.FieldInfo]:
    tables = (_OMITTED,) if with_secrets else (_OMITTED, _CONFIDENTIAL)
    omitted = {name for table in tables for base in kind.__mro__ for name in table.get(base, "").split()}
    if kind in _WITH_NOTIFY_SCRIPTS:
        omitted.update(script_fields(kind))
    return [field for field in msgspec.structs.fields(kind) if field.name not in omitted]
