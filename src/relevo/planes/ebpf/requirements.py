"""What the plane can do, and what it needs of this system.

Every ``relevo check`` asks for both, and would take half as long again if it loaded the whole plane for that. So this file
imports what it tries, and no more.
"""

from __future__ import annotations

import errno
from functools import cache
from pathlib import Path
from typing import Final

from relevo.errors import PlaneError
from relevo.host.network.host_network_survey import kernel_version
from relevo.host.processes import privileges
from relevo.model import Forwarding, Protocol, TunnelKind
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.libbpf import library, require_programs
from relevo.planes.ebpf.pins import ensure_bpf_fs
from relevo.planes.interface import Capabilities

SCHEDULERS: Final = ("none", "rr", "wrr", "lc", "wlc", "sed", "nq", "fo", "ovf", "sh", "dh", "mh")
TUNNEL_KINDS: Final = (TunnelKind.IPIP, TunnelKind.GUE)
SYSCTL_FLAGS: Final = {
    "sloppy_tcp": "SLOPPY_TCP",
    "secure_tcp": "SECURE_TCP",
    "expire_nodest_conn": "KEEP_ORPHANS",
    "expire_quiescent_template": "EXPIRE_QUIESCENT",
    "sync_persist_mode": "SYNC_TEMPLATES_ONLY",
}
"""Sysctls that are flags of the programs, by the names of ``SettingFlag``. They are off unless configured, whatever IPVS's
default is (without ``expire_nodest_conn``, orphans are reset).
"""
SYNC_SYSCTLS: Final = ("sync_ports", "sync_refresh_period", "sync_retries", "sync_threshold")
"""Sysctls with numbers, all of synchronisation."""
NEEDS: Final = "it needs CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN"
OLDEST_FILTERS: Final = (6, 4)
"""The first Linux that runs programs at netfilter's hooks."""


def capabilities_of_ebpf() -> Capabilities:
    return Capabilities(
        name="ebpf",
        transports=frozenset((Protocol.TCP, Protocol.UDP)),
        schedulers=frozenset(SCHEDULERS),
        forwarding=frozenset(Forwarding),
        any_port=True,
        any_address=True,
        translates_versions=True,
        marks=True,
        one_packet=True,
        tunnels=frozenset(TUNNEL_KINDS),
        keeps_connections=True,
        shield=True,
        sync_keys=True,
        sysctls=frozenset((*SYSCTL_FLAGS, *SYNC_SYSCTLS)),
    )


@cache
def unavailable_reason() -> str:
    """Return why this system cannot run the plane, or an empty string.

    It tries what fails in practice: permission, the ring buffer (Linux 5.8), libbpf, the BPF file system, the objects. Loading
    the programs would be certain, but takes a second.
    """
    try:
        if not privileges.may_load_programs():  # asked first: some kernels allow anybody a ring buffer, and no program
            return NEEDS
        library()
        require_programs()
        syscall.try_ring_buffer()
        ensure_bpf_fs()
    except PlaneError as error:
        return str(error)
    except OSError as error:
        return f"{error.strerror}: {NEEDS}" if error.errno == errno.EPERM else str(error)
    return ""


def why_unfiltered() -> str:
    """Return why no program can be behind the host's filters on this kernel, or an empty string. Only loading it is certain."""
    if kernel_version() < OLDEST_FILTERS:
        return f"the kernel's netfilter takes no eBPF programs before Linux {'.'.join(map(str, OLDEST_FILTERS))}"
    return "" if Path("/sys/kernel/btf/vmlinux").exists() else "this kernel has no type information (CONFIG_DEBUG_INFO_BTF)"
