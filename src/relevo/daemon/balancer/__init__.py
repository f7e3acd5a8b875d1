"""The balancer process: health checks of real servers, and the service table of the data plane."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from relevo.daemon.component_spec import ComponentSpec, has_virtual_servers
from relevo.daemon.sandbox import BASE_CALLS, BPF_COMMANDS, CONNECT_CALLS, INET, IO_CALLS, MODIFY_CALLS, OPEN_CALLS, TLS, Role
from relevo.host.processes import privileges
from relevo.host.processes.landlock import OWN, READ, WRITE, Access

_ROLE: Final = Role(
    name="balancer",
    user="relevo-check",
    fallback_uid=64842,
    purpose="runs health checks, also from source ports below 1024, and programs the data plane",
    capabilities=frozenset((privileges.CAP_NET_BIND_SERVICE,)),
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | OPEN_CALLS,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    threads=True,
    modules=TLS,
)
_NETWORK: Final = ((Path("/proc/sys/net"), WRITE), (Path("/proc/self"), READ))
"""Network sysctls and tables. /proc/net is a link into /proc/self, so the tables need that directory too."""


def _extended_role(
    reason: str,
    *capabilities: int,
    calls: frozenset[str] = frozenset(),
    bpf_commands: tuple[str, ...] = (),
    families: tuple[socket.AddressFamily, ...] = (),
    files: tuple[tuple[Path, Access], ...] = (),
) -> Role:
    """Return the role with the additional privileges that a kernel data plane needs."""
    return replace(
        _ROLE,
        purpose=f"{_ROLE.purpose}: {reason}",
        capabilities=_ROLE.capabilities.union(capabilities),
        calls=_ROLE.calls | calls,
        bpf_commands=bpf_commands,
        families=_ROLE.families + families,
        files=_NETWORK + files,
    )


ROLES: Final = {
    "memory": _ROLE,
    "proxy": _ROLE,
    "ipvs": _extended_role(
        "IPVS through netlink, and tcx links and packet sockets for the eBPF programs that were loaded at startup",
        privileges.CAP_NET_ADMIN,
        privileges.CAP_NET_RAW,
        calls=frozenset({"flock"}),
        bpf_commands=tuple(BPF_COMMANDS),
        families=(socket.AF_PACKET,),
    ),
    "ebpf": _extended_role(
        "maps and hooks through bpf(2)",
        privileges.CAP_NET_ADMIN,
        privileges.CAP_PERFMON,
        privileges.CAP_BPF,
        calls=MODIFY_CALLS | {"bpf"},
        files=((Path("/sys/fs/bpf/relevo"), OWN), (Path("/sys/devices/system/cpu"), READ)),
    ),
}

ENTRY: Final = ComponentSpec(
    "balancer",
    ".balancer.component:BalancerComponent",
    needed=has_virtual_servers,
    roles=tuple(dict.fromkeys(ROLES.values())),
)


class OverridesChanged:
    """The event after a change of the server overrides, or of the entries of ``relevo access``."""
