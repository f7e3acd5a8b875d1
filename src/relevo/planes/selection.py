"""Selects the data plane for a configuration. ``data_plane auto`` decides in three steps.

1. The default is the first of these that applies. This order never changes, so that an upgrade moves no file that works:

       proxy   the configuration needs a proxy, as for the PROXY protocol
       ipvs    the kernel supports it, and the configuration uses neither FULLNAT nor a very large port range
       ebpf    the kernel accepts its programs
       proxy   always available, because it needs no privileges

2. If the capabilities of the default lack a configured feature, a kernel data plane that supports all features replaces it,
   unless it would lose something on this host, such as the firewall. The proxy replaces none: it hides the client's address.

3. If the result has a side effect (``planes.side_effects``), the first of ``ipvs``, ``ebpf`` and ``proxy`` that has none,
   supports all features and loses nothing on this host replaces it. Without one, the configuration is refused.

Invariant: for ``auto`` with virtual servers, ``choose`` never returns a data plane that has a side effect at that moment.

With ``extensions off``, only a keyword of Relevo selects another data plane than ``ipvs``.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from relevo.errors import HostError, PlaneError
from relevo.firewall.conflicts import Effect, find_conflicts
from relevo.firewall.inspect_firewall_and_routing import survey_host_network
from relevo.model import Configuration, Forwarding, Sysctl
from relevo.model.extensions import Extension
from relevo.model.plane_name import PlaneName
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.planes import registry
from relevo.planes.host_compatibility import host_limitations
from relevo.planes.registry import Choice
from relevo.planes.side_effects import side_effect_of
from relevo.planes.unenforced_protection import firewall_bypass_reason
from relevo.planes.unsupported_features import unsupported_features

FTP_PORT: Final = 21
SECURE_TCP_UNDER_PRESSURE: Final = frozenset(Sysctl("secure_tcp", (mode,)) for mode in (1, 2))

LoadErrors = Mapping[str, str]
"""The data planes that have failed to load, with their errors."""


def choose(configuration: Configuration, load_errors: LoadErrors = MappingProxyType({})) -> Choice:
    """Select the data plane for a configuration. Raises ``PlaneError`` if the configured one is unavailable, or none fits."""
    preferred = _preferred(configuration, load_errors)
    if configuration.global_defs.plane != "auto" or not configuration.virtual_servers:
        return preferred
    side_effect = side_effect_of(preferred.name, configuration)
    if side_effect is None:
        return preferred
    reasons = [f"not {preferred.name}, because {side_effect.text}"]
    for name in (*registry.KERNEL_PLANES, PlaneName.PROXY):
        if name == preferred.name:
            continue
        obstacle = _missing_feature(name, configuration) or _obstacle(preferred.name, name, configuration, load_errors)
        if not obstacle:
            return Choice(name, f"auto: {'; '.join(reasons)}", instead_of=preferred.name)
        reasons.append(f"not {name}, because {obstacle}")
    remedy = f"to accept {preferred.name} with that difference, set {side_effect.accepted_by}"
    raise PlaneError(f"data_plane auto: no data plane fits: {'; '.join(reasons)}; {remedy}")


def depends_on_host(configuration: Configuration) -> bool:
    """Whether the selection can differ with the kernel, the firewall and the privileges."""
    return configuration.global_defs.plane == "auto" and not _proxy_required_reason(configuration)


def _preferred(configuration: Configuration, load_errors: LoadErrors) -> Choice:
    """Return the result of the first two steps."""
    default = _default(configuration, load_errors)
    if not depends_on_host(configuration):
        return default
    missing = unsupported_features(configuration, registry.capabilities(default.name))
    needed = next((feature for feature in missing if not feature.as_in_keepalived), None)
    if needed is None:
        return default
    reasons = [default.reason]
    for name in registry.KERNEL_PLANES:
        if name == default.name:
            continue
        if not set(missing).issuperset(unsupported_features(configuration, registry.capabilities(name))):
            continue  # a limitation of all data planes has the same message for each
        loss = _obstacle(default.name, name, configuration, load_errors)
        if not loss:
            return Choice(name, f"auto: {default.name} does not support the configured {needed.keyword}", instead_of=default.name)
        if loss not in default.reason:
            reasons.append(f"{name} supports the configured {needed.keyword}, but {loss}")
    return Choice(default.name, "; ".join(reasons))


def can_reload(running: str, current: Configuration, new: Configuration, load_errors: LoadErrors) -> bool:
    """Whether a daemon can stay on its data plane although a start with ``new`` would select another.

    That is so if the default is the same, as when ``deny_file`` is added or the firewall has changed, and ``new`` has no side
    effect. A firewall that is already bypassed is the exception: it stays a problem in the status until the restart.
    """
    if new.global_defs.plane != "auto":
        return False
    if side_effect_of(running, new) and not firewall_bypass_reason(running, current):
        return False
    return _default(new, load_errors).name in (running, _default(current, load_errors).name)


def _default(configuration: Configuration, load_errors: LoadErrors) -> Choice:
    named = configuration.global_defs.plane
    if named != "auto":
        if reason := load_errors.get(named) or registry.unavailable_reason(named):
            raise PlaneError(f"data_plane {named}: {reason}", hint="use data_plane auto")
        return Choice(named, "as configured")
    # Check the configuration first: that is cheap, whereas probing a data plane may load a kernel module.
    if needs_proxy := _proxy_required_reason(configuration):
        return Choice(PlaneName.PROXY, f"auto: {needs_proxy}")
    no_ipvs = _ipvs_unsuitable_reason(configuration) or registry.unavailable_reason(PlaneName.IPVS)
    if not no_ipvs:
        return Choice(PlaneName.IPVS, "auto: the kernel supports IPVS")
    if not _may_replace_ipvs(configuration):
        hint = "load the module ip_vs, or set data_plane ebpf or proxy"
        raise PlaneError(f"data_plane auto: {no_ipvs}, and extensions off prevents the use of another data plane", hint=hint)
    no_ebpf = load_errors.get(PlaneName.EBPF) or registry.unavailable_reason(PlaneName.EBPF)
    if not no_ebpf:
        return Choice(PlaneName.EBPF, f"auto: {no_ipvs}")
    return Choice(PlaneName.PROXY, f"auto: {no_ipvs}; ebpf is unavailable: {no_ebpf}")


def _may_replace_ipvs(configuration: Configuration) -> bool:
    if not configuration.virtual_servers:  # no data plane is loaded
        return True
    if Extension.OTHER_PLANE.is_allowed(configuration) or _ipvs_unsuitable_reason(configuration):
        return True
    missing = unsupported_features(configuration, registry.capabilities(PlaneName.IPVS))
    return any(not feature.as_in_keepalived for feature in missing)


def _proxy_required_reason(configuration: Configuration) -> str:
    """Return why these services require the proxy; empty if a packet-forwarding data plane can serve them."""
    services = configuration.virtual_servers
    is_local = bool(services) and all(ip_address(service.endpoint.address).is_loopback for service in services)
    if is_local and Extension.OTHER_PLANE.is_allowed(configuration):
        return "every virtual server has a loopback address"
    if any(server.proxy_protocol for server in configuration.possible_servers()):
        return "the PROXY protocol requires a proxy"
    crossing = (server.endpoint for service in services if service.translates_versions for server in service.real_servers)
    if any(ip_address(server.address).is_loopback for server in crossing):
        # Unless other services would then lose DR, SCTP or firewall marks. In that case this server is rejected and logged.
        lost = {feature.keyword for feature in unsupported_features(configuration, registry.capabilities(PlaneName.PROXY))}
        if not lost & {"lb_kind", "protocol", "virtual_server"}:
            return "a server on a loopback address with a different IP version from its clients requires a proxy"
    return ""


def _ipvs_unsuitable_reason(configuration: Configuration) -> str:
    """Return why the kernel's IPVS is not the default for these services; empty if it is."""
    if any(server.forwarding is Forwarding.FULLNAT for server in configuration.possible_servers()):
        return "ipvs is not the default for lb_kind FULLNAT"
    if any(service.port_count > MAX_EXPANDED_PORTS for service in configuration.virtual_servers if service.has_ranges):
        return f"ipvs does not support more than {MAX_EXPANDED_PORTS} ports per virtual server"
    return ""


def _missing_feature(name: str, configuration: Configuration) -> str:
    missing = unsupported_features(configuration, registry.capabilities(name))
    return next((f"it does not support the configured {each.keyword}" for each in missing if not each.as_in_keepalived), "")


def _obstacle(default: str, other: str, configuration: Configuration, load_errors: LoadErrors) -> str:
    """Return why the data plane ``other`` cannot replace ``default`` on this host; empty if it can."""
    if reason := load_errors.get(other) or registry.unavailable_reason(other):
        return reason
    if side_effect := side_effect_of(other, configuration):
        return side_effect.text
    return _loss_on_this_host(default, other, configuration)


def _loss_on_this_host(default: str, other: str, configuration: Configuration) -> str:
    """Return something that works with the data plane ``default`` but not with ``other``; empty if there is nothing."""
    if registry.is_kernel_table(other) and (conflict := _conflict_with_ipvs(configuration)):
        return conflict
    if other == PlaneName.EBPF and (rule := _ignored_dnat(configuration)):
        return rule
    nat_services = [
        service
        for service in configuration.virtual_servers
        if any(server.forwarding is Forwarding.NAT for server in service.possible_servers)
    ]
    has_ftp = any(key.endpoint.port == FTP_PORT for service in nat_services for key in service.keys)
    if has_ftp and registry.capabilities(default).ftp_helper:
        return "it has no FTP helper for lb_kind NAT"
    if other == PlaneName.EBPF and not SECURE_TCP_UNDER_PRESSURE.isdisjoint(configuration.global_defs.lvs_sysctls):
        return "it does not support secure_tcp 1 and 2"
    survey = survey_host_network()
    if not nat_services:  # these rules matter only if the kernel forwards the replies of the servers
        survey = replace(survey, filters_forwarded=False, routes_by_mark=False)
    known = set(host_limitations(default, survey, configuration))
    return next((text for text in host_limitations(other, survey, configuration) if text not in known), "")


def _ignored_dnat(configuration: Configuration) -> str:
    """Return a DNAT rule of the host that the eBPF data plane would not follow."""
    try:
        search = find_conflicts(configuration, PlaneName.EBPF)
    except (HostError, OSError):  # ``check`` may run without privileges; the daemon reports a firewall that it cannot read
        return ""
    return next((each.message for each in search.conflicts if each.effect is Effect.IGNORED), "")


def _conflict_with_ipvs(configuration: Configuration) -> str:
    """Return a rule of the host's firewall that breaks a service only on IPVS, such as Docker's FORWARD policy."""
    try:
        search = find_conflicts(configuration, PlaneName.IPVS)
    except (HostError, OSError) as error:
        return f"the host's firewall cannot be read: {error}"
    return next((each.message for each in search.conflicts if each.effect is not Effect.REDIRECTED), search.unchecked)
