"""The data planes by name: which exist, which one a configuration gets and why, and how each is made.

No other module depends on a plane's name. A plane is imported when it is wanted: a daemon has only its own in memory.

``data_plane auto`` takes the first that applies:

    proxy   the file asks for what only a proxy does, such as the PROXY protocol
    ipvs    the kernel has it, and the file has no FULLNAT
    ebpf    the kernel takes its programs
    proxy   it needs nothing that a system may refuse
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType

import msgspec

from relevo.errors import PlaneError
from relevo.host.network.host_network_survey import packet_rules
from relevo.model import Configuration, Forwarding
from relevo.planes import host_compatibility
from relevo.planes.interface import Capabilities, Plane
from relevo.planes.unsupported_features import shortcomings


class Choice(msgspec.Struct, frozen=True):
    """A plane's name, and why it was chosen."""

    name: str
    reason: str


def choose(configuration: Configuration, refused: Mapping[str, str] = MappingProxyType({})) -> Choice:
    """Return the plane for a configuration; ``PlaneError`` when the one it names is unavailable.

    ``refused`` has the planes that the system did not accept when they were loaded, and why.
    """
    named = configuration.global_defs.plane
    if named != "auto":
        if reason := refused.get(named) or _unavailable_reason(named):
            raise PlaneError(f"data_plane {named}: {reason}", hint="write data_plane auto")
        return Choice(named, "as configured")
    # What the file asks comes first: it costs nothing, and asking for a plane may load a module.
    if no_packets := _unfit_for_packets(configuration):
        return Choice("proxy", f"auto: {no_packets}")
    no_ipvs = _unfit_for_ipvs(configuration) or _unavailable_reason("ipvs")
    if not no_ipvs:
        return Choice("ipvs", "auto: the kernel has it")
    no_ebpf = refused.get("ebpf") or _unavailable_reason("ebpf")
    if not no_ebpf:
        return Choice("ebpf", f"auto: {no_ipvs}")
    return Choice("proxy", f"auto: {no_ipvs}; no ebpf: {no_ebpf}")


def _unfit_for_packets(configuration: Configuration) -> str:
    """Return why no packet plane can serve these services; empty when one can."""
    services = configuration.virtual_servers
    if services and all(ip_address(service.endpoint.address).is_loopback for service in services):
        return "every virtual server has a loopback address"
    if any(server.proxy_protocol for server in configuration.possible_servers()):
        return "the PROXY protocol needs a proxy"
    crossing = (server.endpoint for service in services if service.translates_versions for server in service.real_servers)
    if any(ip_address(server.address).is_loopback for server in crossing):
        # Unless other services would lose DR, SCTP or firewall marks by it. The plane then refuses this server, and says so.
        lost = {lacking.keyword for lacking in shortcomings(configuration, capabilities("proxy"))}
        if not lost & {"lb_kind", "protocol", "virtual_server"}:
            return "a server at a loopback address of another IP version than its clients needs a proxy"
    return ""


def _unfit_for_ipvs(configuration: Configuration) -> str:
    """Return why the kernel's IPVS cannot serve these services; empty when it can."""
    if any(server.forwarding is Forwarding.FULLNAT for server in configuration.possible_servers()):
        return "lb_kind FULLNAT is not in ipvs"
    return ""


def _unavailable_reason(name: str) -> str:
    """Return why this system cannot have a plane; empty if it can."""
    match name:
        case "ipvs":
            from relevo.planes import ipvs

            return ipvs.unavailable_reason()
        case "ebpf":
            from relevo.planes import ebpf

            return ebpf.unavailable_reason()
        case _:
            return ""  # user space needs nothing that a system may refuse


def make(name: str, runtime: Path, configuration: Configuration) -> Plane:
    """Return the port to plane ``name`` of the daemon whose run folder is ``runtime``."""
    settings = configuration.global_defs
    match name:
        case "memory":
            from relevo.planes.memory import MemoryPlane

            return MemoryPlane()
        case "ipvs":
            from relevo.planes.ipvs.plane import IpvsPlane

            return IpvsPlane(settings.lvs_timeouts)
        case "ebpf":
            from relevo.planes.ebpf.map_sizes import sizes_for
            from relevo.planes.ebpf.plane import EbpfPlane

            return EbpfPlane(
                pin_folder(runtime),
                sizes_for(configuration),
                hooks=settings.ebpf_hooks,
                maglev_size=settings.mh_table_size,
                timeouts=settings.lvs_timeouts,
            )
        case _:
            from relevo.planes.proxy.client import ProxyPlane

            return ProxyPlane(str(proxy_socket(runtime)), settings.lvs_timeouts)


def capabilities(name: str) -> Capabilities:
    match name:
        case "ipvs":
            from relevo.planes.ipvs.plane import capabilities_of_ipvs

            return capabilities_of_ipvs()
        case "ebpf":
            from relevo.planes.ebpf.requirements import capabilities_of_ebpf

            return capabilities_of_ebpf()
        case _:
            from relevo.planes.user_space import capabilities_of_user_space

            return capabilities_of_user_space(name)


def needs_process(name: str) -> bool:
    """Whether the plane moves connections in a process of its own."""
    return name == "proxy"


def is_kernel_table(name: str) -> bool:
    """Whether the plane's table is the kernel's IPVS, which other tools can read."""
    return name == "ipvs"


def is_loaded(name: str) -> bool:
    """Whether the plane is programs that the kernel has to accept first."""
    return name == "ebpf"


def lacking_here(name: str, configuration: Configuration | None = None) -> list[str]:
    """Return what the plane does not do on this host, for ``configuration`` or, without one, for any."""
    problem = ""
    if name == "ebpf":
        from relevo.planes.ebpf.requirements import why_unfiltered

        problem = why_unfiltered()
    return list(host_compatibility.lacking(name, packet_rules(), configuration, problem))


def lacking_anywhere(name: str, configuration: Configuration) -> list[str]:
    """Return what the plane does not do for a configuration on any host."""
    return [shortcoming.message for shortcoming in shortcomings(configuration, capabilities(name))]


def lacking(name: str, configuration: Configuration, anywhere: Sequence[str] | None = None) -> list[str]:
    """Return what the plane does not do for a configuration, on any host and on this one.

    ``anywhere`` is what ``lacking_anywhere`` has returned, if it was asked before: with ten thousand services that takes a while.
    """
    if anywhere is None:
        anywhere = lacking_anywhere(name, configuration)
    return [*anywhere, *(f"data plane {name} on this host: {text}" for text in lacking_here(name, configuration))]


def pin_folder(runtime: Path) -> Path:
    """Return the folder in which the eBPF plane of this daemon is pinned. The BPF file system takes no dots in names."""
    from relevo.planes.ebpf.pins import ROOT

    return ROOT / "relevo" / re.sub(r"[^A-Za-z0-9_-]+", "-", str(runtime.resolve())).strip("-")


def proxy_socket(runtime: Path) -> Path:
    """Return where the proxy listens for the balancer: in a folder of its own, which only the balancer's user can enter."""
    return runtime / "proxy" / "control.sock"
