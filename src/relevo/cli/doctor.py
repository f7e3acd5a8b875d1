"""``relevo doctor``: tests which features work on this host, and reports why the others do not.

It needs neither a daemon nor a configuration, and runs with the caller's privileges. Each function below tests one feature. A
failure becomes a line of the report and never aborts it.
"""

from __future__ import annotations

import os
import platform
import sys
from pathlib import Path

import click
import msgspec

from relevo.cli.output import echo, json_of
from relevo.daemon import sandbox
from relevo.daemon.components import ROLES
from relevo.errors import PlaneError
from relevo.lab.namespaces import unavailable_reason as namespaces_unavailable
from relevo.planes import ebpf, ipvs
from relevo.planes.ebpf.devices import survey
from relevo.planes.ebpf.loading import try_load
from relevo.planes.proxy import native_relay
from relevo.planes.proxy.engine import room
from relevo.planes.registry import lacking_here

WITHOUT_FORWARDING = "the ipvs data plane needs it for NAT, but not for DR or TUN; ebpf does not need it"


class Finding(msgspec.Struct, frozen=True):
    """One line of the report: the feature, whether it works, and the details."""

    name: str
    ok: bool
    found: str


@click.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the report as JSON.")
@click.option(
    "--load", is_flag=True, help="Also load the eBPF programs to test them against the verifier (takes about a second)."
)
def doctor(as_json: bool, load: bool) -> None:
    """Check which data planes and features work on this host.

    The report covers the data planes, the eBPF hooks of each interface, process sandboxing, IP forwarding and network namespaces.
    Exit 1 if neither the ipvs nor the ebpf data plane is available.
    """
    ipvs_plane, ebpf_plane = _ipvs(), _ebpf(load)
    findings = [
        Finding("system", ok=True, found=f"Linux {platform.release()} on {platform.machine()}, {os.cpu_count()} CPUs"),
        ipvs_plane,
        ebpf_plane,
        _proxy(),
        *_lacking(),
        _namespaces(),
        _isolation(),
        *_forwarding(),
        *_interfaces(),
    ]
    if as_json:
        echo(json_of(findings))
    else:
        width = max(len(finding.name) for finding in findings)
        for finding in findings:
            echo(f"{'ok' if finding.ok else '--'}  {finding.name:{width}}  {finding.found}")
    sys.exit(0 if ipvs_plane.ok or ebpf_plane.ok else 1)  # the proxy data plane works everywhere, so it is ignored here


def _ipvs() -> Finding:
    obstacle = ipvs.unavailable_reason()
    return Finding("plane ipvs", not obstacle, obstacle or "IPVS is available in the kernel")


def _ebpf(load: bool) -> Finding:
    obstacle = ebpf.unavailable_reason()
    if obstacle:
        return Finding("plane ebpf", ok=False, found=obstacle)
    if not load:
        present = "BPF is permitted, and the library and programs are installed (use --load to test the verifier)"
        return Finding("plane ebpf", ok=True, found=present)
    try:
        seconds = try_load()
    except PlaneError as error:
        return Finding("plane ebpf", ok=False, found=str(error))
    return Finding("plane ebpf", ok=True, found=f"programs accepted by the verifier in {seconds:.1f} s")


def _proxy() -> Finding:
    # The figure depends on this shell's open file limit; the systemd unit has a different limit.
    text = f"always available; up to {room()} connections with this shell's open file limit"
    try:
        native_relay.load()
    except OSError as error:
        text += f"; the native relay cannot be loaded, so the slower Python relay is used: {error}"
    return Finding("plane proxy", ok=True, found=text)


def _lacking() -> list[Finding]:
    """Return the features that each data plane does not support on this host."""
    names = ("ebpf", "proxy") if ipvs.unavailable_reason() else ("ipvs", "ebpf", "proxy")
    return [Finding(f"{name} here", ok=False, found=text) for name in names for text in lacking_here(name)]


def _namespaces() -> Finding:
    obstacle = namespaces_unavailable()
    return Finding("network namespaces", not obstacle, obstacle or "available for relevo lab")


def _isolation() -> Finding:
    lacking = sandbox.shortcomings(ROLES)
    return Finding(
        "isolation",
        not lacking,
        "; ".join(lacking) or "each process runs as its own user, with restricted files and system calls",
    )


def _forwarding() -> list[Finding]:
    findings = []
    for family, file in (("IPv4", "/proc/sys/net/ipv4/ip_forward"), ("IPv6", "/proc/sys/net/ipv6/conf/all/forwarding")):
        try:
            on = Path(file).read_text(encoding="ascii").strip() == "1"
        except OSError:  # a kernel without IPv6 has no such file
            continue
        findings.append(Finding(f"{family} forwarding", on, "on" if on else f"off: {WITHOUT_FORWARDING} ({file})"))
    return findings


def _interfaces() -> list[Finding]:
    try:
        return [Finding(f"interface {name}", ok, text) for name, ok, text in survey()]
    except Exception as error:  # the netlink library raises its own types
        return [Finding("interfaces", ok=False, found=str(error))]
