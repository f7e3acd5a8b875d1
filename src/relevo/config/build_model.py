"""Builds the model from the evaluated blocks: applies defaults across blocks and runs the checks that span several blocks.

Blocks may appear in any order in a file; here they are processed in dependency order. Each feature has its own package.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.config.bgp.keywords import BGP
from relevo.config.global_defs.build_model import check_script_security, global_defs
from relevo.config.global_defs.keywords import DEFAULT_INTERFACE, GLOBAL_DEFS, GLOBALS
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import name_of
from relevo.config.routes.build_model import RouteBuilder, static_network
from relevo.config.routes.table_names import table_names
from relevo.config.services.build_model import is_empty, services
from relevo.config.services.checkers.bfd import SESSIONS
from relevo.config.services.checkers.file import FILE_WEIGHTS
from relevo.config.services.checks import CHECKS, HAS_CA
from relevo.config.services.group_persistence import with_group_persistence
from relevo.config.services.groups import LOCAL_GROUPS, SERVICE_GROUPS, named_groups
from relevo.config.services.keywords import SERVICES
from relevo.config.services.single_writer import report_independent_writers, with_single_writers
from relevo.config.services.tls import SSL, tls_client
from relevo.config.services.unique_names import with_unique_names
from relevo.config.snmp.keywords import ENABLE_SNMP
from relevo.config.text.diagnostics import Severity
from relevo.config.text.includes import Reader
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.config.text.parse_tree import Statement
from relevo.config.text.position import DeclarationSite, PositionIndex
from relevo.config.trackers.build_model import declared, used
from relevo.config.trackers.instance_trackers import with_trackers
from relevo.config.trackers.scripts import SCRIPTS
from relevo.config.trackers.track_groups import static_interfaces
from relevo.config.vrrp.accept_mode import check_iptables_chains
from relevo.config.vrrp.build_instances import InstanceBuilder
from relevo.config.vrrp.failover_cost import with_tolerances
from relevo.config.vrrp.garp import GARP_GROUPS
from relevo.config.vrrp.implied_preemption import with_implied_preemption
from relevo.config.vrrp.keywords import INSTANCES
from relevo.config.vrrp.link_delays import link_delays
from relevo.config.vrrp.sync_groups import SYNC_GROUPS, sync_groups, with_group_settings
from relevo.config.web.keywords import WEB
from relevo.model import Configuration, TrackerKind
from relevo.model.web import Web


def configuration(root: Fields, positions: PositionIndex, environment: HostEnvironment, reader: Reader) -> Configuration:
    defaults: Fields = root.given(GLOBALS, Fields(root.cursor, GLOBAL_DEFS))
    positions.record(_positions(root))
    tables = {**table_names(defaults, environment.tables, reader), **environment.vrf_tables}
    route_builder = RouteBuilder(tables, root, root.given(INSTANCES, []))
    list_addresses = None if "net_namespace" in root else environment.addresses
    instances = InstanceBuilder(defaults, root.given(GARP_GROUPS, []), positions, route_builder, list_addresses)
    built = instances.build(root.given(INSTANCES, []))

    # Health checks need data from other blocks. It is stored in global_defs, from which every block inherits.
    tls = tls_client(root)
    defaults[HAS_CA] = bool(tls.authorities)
    trackers = declared(root, defaults)
    defaults[FILE_WEIGHTS] = trackers.weights[TrackerKind.FILE]
    defaults[SESSIONS] = trackers.blocks[TrackerKind.BFD]
    pools = named_groups(root, LOCAL_GROUPS)
    service_groups = named_groups(root, SERVICE_GROUPS)
    virtual_servers, service_blocks = services(root.given(SERVICES, []), defaults, service_groups, pools, positions)
    virtual_servers = with_single_writers(virtual_servers, service_blocks)
    virtual_servers = with_group_persistence(virtual_servers, service_blocks, defaults)

    sync_daemon = instances.sync_daemon
    routes = None
    if BGP.key in root:  # imported late, like the dashboard, so that files without the block load faster
        from relevo.config.bgp.build_model import bgp, sysctls, with_bgp_settings

        plane = defaults.get("data_plane", "")
        routes = bgp(root, virtual_servers, plane, synced=sync_daemon is not None)
        virtual_servers = with_bgp_settings(routes, virtual_servers)
        defaults["lvs_sysctls"] = sysctls(routes, plane, defaults.get("lvs_sysctls", ()))

    # Tracking comes last: an instance may track a virtual server, and its sync group determines which weights apply.
    groups = sync_groups(root, defaults, {instance.name for instance in built})
    built = with_group_settings(built, instances.blocks, groups)
    static = static_interfaces(root, defaults.effective(DEFAULT_INTERFACE), instances.blocks)
    built = with_trackers(built, instances.blocks, groups, trackers, virtual_servers, positions, static)
    virtual_servers = with_unique_names(virtual_servers, root.given(SERVICES, []), built, [group for group, _ in groups])
    check_iptables_chains(defaults, built)
    check_script_security(root, defaults)
    if not built and not virtual_servers and not root.diagnostics.too_large:
        _report_nothing_to_run(root)
    subagent = None
    if environment.snmp or any(map(defaults.effective, ENABLE_SNMP)):
        from relevo.config.snmp.build_model import snmp

        vrrp_blocks = [(instance, instances.blocks[instance.name]) for instance in built]
        with_blocks = ((service, service_blocks[service.name]) for service in virtual_servers)
        subagent = snmp(defaults, trackers, vrrp_blocks, groups, service_groups, with_blocks, all_mibs=environment.snmp)
    model = Configuration(
        global_defs=global_defs(root, defaults, sync_daemon, root.given(INSTANCES, [])),
        vrrp_instances=built,
        sync_groups=tuple(group for group, _ in groups),
        trackers=used(trackers, built),
        bfd_sessions=trackers.sessions,
        static=static_network(root, defaults, route_builder),
        link_delays=link_delays(root, built),
        garp_paces=instances.garp_paces,
        virtual_servers=virtual_servers,
        tls=tls,
        web=_web(root),
        bgp=routes,
        snmp=subagent,
    )
    report_independent_writers(model, service_blocks)
    return with_implied_preemption(with_tolerances(model))


def _web(root: Fields) -> Web | None:
    if WEB.key not in root:
        return None
    from relevo.config.web.build_model import web

    return web(root)


def _report_nothing_to_run(root: Fields) -> None:
    """Report a file with nothing to run. This is fatal, unless the file may be intentionally empty for now."""
    pools = [block for block in root.given(SERVICES, []) if not is_empty(block)]  # the last server of a pool may be deleted
    ignored: list[Fields] = [*root.given(INSTANCES, []), *pools]
    if ignored:
        message = "nothing to run: every vrrp_instance and virtual_server is ignored"
        ignored[0].report(Severity.FATAL, "", message, "fix the errors and warnings reported for these blocks")
        return
    has_content = root.cursor.statement.block or any(diagnostic.severity is Severity.ERROR for diagnostic in root.diagnostics)
    top = root.cursor.statement.source.position()
    if has_content and not root.origin:  # no line was valid
        message = "nothing to run: no vrrp_instance and no virtual_server"
        root.diagnostics.add(Severity.FATAL, top, message, "check that this is the right file")
    else:
        message = "nothing to run yet: no vrrp_instance and no virtual_server"
        root.diagnostics.add(Severity.NOTE, top, message, "the daemon will start and wait for a reload")


def _positions(root: Fields) -> Iterator[DeclarationSite]:
    """Yield the source positions for the blocks that do not record their own."""
    if SSL.key in root.origin:
        yield (SSL.key,), root.origin[SSL.key], 0
    for keyword_def in (GLOBALS, BGP):
        for keyword, statement in root.given(keyword_def, root).origin.items():
            yield _at_argument((keyword_def.key, keyword), statement)
    for block in root.cursor.statement.block or ():
        if block.keyword in ("net_namespace", "static_ipaddress", "static_routes"):
            yield (block.keyword,), block, 0
        elif block.keyword in (WEB.key, "bfd_instance", "track_file"):
            for line in block.block or ():
                path = (block.keyword, *block.args[:1], line.keyword)
                yield _at_argument((*path, *line.args[:1]), line)  # the argument distinguishes repeated keywords
                yield _at_argument(path, line)
    blocks: list[Fields] = [fields for keyword_def in (SCRIPTS, SYNC_GROUPS) for fields in root.given(keyword_def, [])]
    for fields in blocks:
        for keyword in fields.origin:
            yield (fields.block.name, name_of(fields), keyword), *fields.located(keyword)
        for check in fields.get(CHECKS, ()):
            yield (fields.block.name, name_of(fields), check.block.name), check.cursor.statement, 0


def _at_argument(path: tuple[str, ...], line: Statement) -> DeclarationSite:
    """Point at the first argument of a line; at its keyword if it has none."""
    return path, line, 1 if line.args else 0
