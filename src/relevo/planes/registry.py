"""The registry of data planes: creates one by name, and describes it. ``selection`` selects one for a configuration.

Each data plane is imported on demand, so a daemon loads only its own. So is the code that inspects the host for one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from relevo.host import running_kernel
from relevo.model import Configuration
from relevo.model.extensions import Extension
from relevo.model.plane_name import PlaneName
from relevo.model.port_ranges import expand_ranges
from relevo.planes.interface import Capabilities, Plane

BPF_FILE_SYSTEM: Final = Path("/sys/fs/bpf")
KERNEL_PLANES: Final = (PlaneName.IPVS, PlaneName.EBPF)


class Choice(msgspec.Struct, frozen=True):
    """The name of the selected data plane, and the reason for selecting it."""

    name: str
    reason: str
    instead_of: str = ""
    """The data plane that ``auto`` has replaced, because it lacks a configured feature or has a side effect."""


def unavailable_reason(name: str) -> str:
    """Return why a data plane is unavailable on this host; empty if it is available."""
    match name:
        case PlaneName.IPVS:
            from relevo.planes import ipvs

            return ipvs.unavailable_reason()
        case PlaneName.EBPF:
            from relevo.planes import ebpf

            return ebpf.unavailable_reason()
        case _:
            return ""  # the user-space data planes are always available


def make(name: str, runtime: Path, configuration: Configuration) -> Plane:
    """Create the data plane ``name`` for the daemon whose run directory is ``runtime``."""
    settings = configuration.global_defs
    match name:
        case "memory":
            from relevo.planes.memory import MemoryPlane

            return MemoryPlane()
        case PlaneName.IPVS:
            from relevo.planes.ipvs.nat.nat_support import NatOwner
            from relevo.planes.ipvs.plane import IpvsPlane

            return IpvsPlane(settings.lvs_timeouts, NatOwner.of(runtime, configuration), ipvs_programs(configuration))
        case PlaneName.EBPF:
            from relevo.planes.ebpf.loader.map_sizes import sizes_for
            from relevo.planes.ebpf.plane import EbpfPlane

            return EbpfPlane(
                pin_directory(runtime),
                sizes_for(adapt(name, configuration)),
                hooks=settings.ebpf_hooks,
                maglev_size=settings.mh_table_size,
                timeouts=settings.lvs_timeouts,
                logs=settings.connection_log is not None,
            )
        case _:
            from relevo.planes.proxy.control_client import ProxyPlane

            return ProxyPlane(str(proxy_socket(runtime)), settings.lvs_timeouts)


def ipvs_programs(configuration: Configuration) -> frozenset[Extension]:
    """Return the extensions whose BPF programs a balancer loads before it drops its privileges.

    A reload that changes them replaces the process. The observer is loaded in advance, because a new TCP service is common.
    """
    programs = {each for each in (Extension.HANDSHAKE_OBSERVER, Extension.RESET_FILTER) if each.is_allowed(configuration)}
    if configuration.global_defs.extensions:
        programs.add(Extension.HANDSHAKE_OBSERVER)
    return frozenset(programs)


def capabilities(name: str) -> Capabilities:
    match name:
        case PlaneName.IPVS:
            from relevo.planes.ipvs.plane import ipvs_capabilities

            return ipvs_capabilities()
        case PlaneName.EBPF:
            from relevo.planes.ebpf.requirements import capabilities_of_ebpf

            return capabilities_of_ebpf()
        case _:
            from relevo.planes.user_space import user_space_capabilities

            return user_space_capabilities(name)


def adapt(name: str, configuration: Configuration) -> Configuration:
    """Return the configuration as the balancer applies it: with a service for each port of a range, where that is needed."""
    if is_kernel_table(name) and configuration.global_defs.mark_chain is not None:
        from relevo.planes.ipvs.groups.marked_services import with_mark_chain

        configuration = with_mark_chain(configuration)
    has_ranges = any(service.has_ranges for service in configuration.virtual_servers)
    return expand_ranges(configuration, only_separate=capabilities(name).port_ranges) if has_ranges else configuration


def needs_process(name: str) -> bool:
    """Whether the data plane forwards connections in a separate process."""
    return name == PlaneName.PROXY


def is_kernel_table(name: str) -> bool:
    """Whether the data plane's table is the kernel's IPVS, which other tools can read."""
    return name == PlaneName.IPVS


def needs_loading(name: str) -> bool:
    """Whether the data plane consists of programs that must be loaded into the kernel first."""
    return name == PlaneName.EBPF


def no_firewall_reason(name: str) -> str:
    """Return why a data plane cannot pass clients through the firewall on this kernel; empty if it can."""
    if name != PlaneName.EBPF:
        return ""
    return running_kernel.netfilter_unavailable_reason()


def host_limitations(name: str, configuration: Configuration | None = None) -> list[str]:
    """Return the limitations of a data plane on this host, for ``configuration`` or, without one, for any."""
    from relevo.firewall.inspect_firewall_and_routing import survey_host_network
    from relevo.planes import host_compatibility

    problem = no_firewall_reason(name)
    return list(host_compatibility.host_limitations(name, survey_host_network(), configuration, problem))


def general_limitations(name: str, configuration: Configuration) -> list[str]:
    """Return the configured features that a data plane does not support on any host."""
    from relevo.planes.unsupported_features import unsupported_features

    return [feature.message for feature in unsupported_features(configuration, capabilities(name))]


def limitations(name: str, configuration: Configuration, general: Sequence[str] | None = None) -> list[str]:
    """Return both the general and the host-specific limitations of a data plane for a configuration.

    ``general`` is an earlier result of ``general_limitations``, which is slow with ten thousand services.
    """
    if general is None:
        general = general_limitations(name, configuration)
    return [*general, *(f"data plane {name} on this host: {text}" for text in host_limitations(name, configuration))]


def pin_directory(runtime: Path) -> Path:
    """Return the directory in which this daemon's eBPF objects are pinned. The BPF file system allows no dots in names."""
    return BPF_FILE_SYSTEM / "relevo" / re.sub(r"[^A-Za-z0-9_-]+", "-", str(runtime.resolve())).strip("-")


def proxy_socket(runtime: Path) -> Path:
    """Return the path of the proxy's control socket, in a directory that only the balancer's user can enter."""
    return runtime / "proxy" / "control.sock"
