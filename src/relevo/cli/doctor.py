"""``relevo doctor``: what works on this machine, tried rather than looked up, and why the rest does not.

It needs neither a daemon nor a configuration, and tries with the rights of whoever runs it. Each function below makes the lines
of one subject; what does not work is a line like any other, and never ends the report.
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

WITHOUT_FORWARDING = "ipvs needs it for NAT, not for DR and TUN; ebpf does without"


class Finding(msgspec.Struct, frozen=True):
    """One line of the report: what was examined, whether it works, and what was found."""

    name: str
    ok: bool
    found: str


@click.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="JSON on one line.")
@click.option("--load", is_flag=True, help="Also load the eBPF programs, to try the verifier; takes a second.")
def doctor(as_json: bool, load: bool) -> None:
    """Show what works on this machine: data planes, hooks of each interface, isolation, forwarding, namespaces. Exit 1 when
    neither the ipvs nor the ebpf plane works.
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
    sys.exit(0 if ipvs_plane.ok or ebpf_plane.ok else 1)  # the proxy plane works everywhere, and so tells nothing


def _ipvs() -> Finding:
    obstacle = ipvs.unavailable_reason()
    return Finding("plane ipvs", not obstacle, obstacle or "the kernel answers")


def _ebpf(load: bool) -> Finding:
    obstacle = ebpf.unavailable_reason()
    if obstacle:
        return Finding("plane ebpf", ok=False, found=obstacle)
    if not load:
        present = "BPF is allowed, library and programs are present (--load tries the verifier)"
        return Finding("plane ebpf", ok=True, found=present)
    try:
        seconds = try_load()
    except PlaneError as error:
        return Finding("plane ebpf", ok=False, found=str(error))
    return Finding("plane ebpf", ok=True, found=f"programs accepted by the verifier in {seconds:.1f} s")


def _proxy() -> Finding:
    # "From here": the limit of open files is that of this shell, and the unit of systemd has another one.
    text = f"needs nothing; started from here, it holds {room()} connections"
    try:
        native_relay.load()
    except OSError as error:
        text += f"; it relays in Python, at a lower rate, without its compiled relay: {error}"
    return Finding("plane proxy", ok=True, found=text)


def _lacking() -> list[Finding]:
    """Return what a plane does not do on this host."""
    names = ("ebpf", "proxy") if ipvs.unavailable_reason() else ("ipvs", "ebpf", "proxy")
    return [Finding(f"{name} here", ok=False, found=text) for name in names for text in lacking_here(name)]


def _namespaces() -> Finding:
    obstacle = namespaces_unavailable()
    return Finding("network namespaces", not obstacle, obstacle or "relevo lab can use them")


def _isolation() -> Finding:
    lacking = sandbox.shortcomings(ROLES)
    return Finding("isolation", not lacking, "; ".join(lacking) or "each process has its own user, files and system calls")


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
