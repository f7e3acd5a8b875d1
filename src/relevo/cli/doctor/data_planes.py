"""The tests of ``relevo doctor`` for virtual servers: the data planes, forwarding, and the paths to the real servers."""

from __future__ import annotations

from pathlib import Path

from relevo.cli import path_check
from relevo.cli.doctor.result import CheckResult
from relevo.errors import PlaneError, RelevoError
from relevo.firewall.review import review_services
from relevo.host.running_kernel import netfilter_unavailable_reason
from relevo.model import Configuration, ServiceKey
from relevo.model.path_check import PathStatus
from relevo.node.balancer.table.plane_table import name_services
from relevo.planes import ebpf, ipvs
from relevo.planes.ebpf.loader.load_or_adopt import try_load, try_load_netfilter
from relevo.planes.ebpf.select_interfaces import describe_interfaces
from relevo.planes.ipvs.handshakes import observer
from relevo.planes.ipvs.kernel import COUNTERS_FROZEN, are_counters_frozen
from relevo.planes.proxy.engine import connection_limit
from relevo.planes.registry import host_limitations
from relevo.wire.firewall.evaluate import Outcome

FORWARDING_HINT = "the ipvs data plane needs it for NAT, but not for DR or TUN; ebpf does not need it"


def check_data_planes(run_dir: str | None, *, load: bool) -> tuple[list[CheckResult], bool]:
    """Return the results, and whether the kernel has no data plane. The proxy works everywhere, so it does not count."""
    ipvs_plane, ebpf_plane = _ipvs(), _ebpf(load)
    results = [*_plane_results(ipvs_plane, ebpf_plane, load=load), *_forwarding(), *_interfaces(), *_paths(run_dir)]
    return results, not (ipvs_plane.ok or ebpf_plane.ok)


def _plane_results(ipvs_plane: CheckResult, ebpf_plane: CheckResult, *, load: bool) -> list[CheckResult]:
    return [
        ipvs_plane,
        *(_ipvs_counters() if ipvs_plane.ok else ()),
        ebpf_plane,
        *(_ebpf_firewall() if load and ebpf_plane.ok else ()),
        _proxy(),
        *_unsupported_features(),
    ]


def _ipvs() -> CheckResult:
    blocker = ipvs.unavailable_reason()
    return CheckResult("plane ipvs", not blocker, blocker or "IPVS is available in the kernel")


def _ipvs_counters() -> list[CheckResult]:
    missing = "; ".join(observer.limitations())
    results = [CheckResult("ipvs handshakes", not missing, missing or "observed with eBPF, for passive health checks")]
    if are_counters_frozen():
        results.append(CheckResult("ipvs counters", ok=False, found=COUNTERS_FROZEN))
    return results


def _ebpf(load: bool) -> CheckResult:
    blocker = ebpf.unavailable_reason()
    if blocker:
        return CheckResult("plane ebpf", ok=False, found=blocker)
    if not load:
        present = "BPF is permitted, and the library and programs are installed (use --load to test the verifier)"
        return CheckResult("plane ebpf", ok=True, found=present)
    try:
        seconds = try_load()
    except PlaneError as error:
        return CheckResult("plane ebpf", ok=False, found=str(error))
    return CheckResult("plane ebpf", ok=True, found=f"programs accepted by the verifier in {seconds:.1f} s")


def _ebpf_firewall() -> list[CheckResult]:
    if netfilter_unavailable_reason():  # the limitations include this cause
        return []
    try:
        try_load_netfilter()
    except PlaneError as error:
        return [CheckResult("ebpf here", ok=False, found=f"virtual servers bypass the host's firewall: {error}")]
    return []


def _proxy() -> CheckResult:
    # The figure depends on this shell's open file limit; the systemd unit has a different limit.
    text = f"always available; up to {connection_limit()} connections with this shell's open file limit"
    return CheckResult("plane proxy", ok=True, found=text)


def _unsupported_features() -> list[CheckResult]:
    names = ("ebpf", "proxy") if ipvs.unavailable_reason() else ("ipvs", "ebpf", "proxy")
    return [CheckResult(f"{name} here", ok=False, found=text) for name in names for text in host_limitations(name)]


def _forwarding() -> list[CheckResult]:
    results = []
    for family, file in (("IPv4", "/proc/sys/net/ipv4/ip_forward"), ("IPv6", "/proc/sys/net/ipv6/conf/all/forwarding")):
        try:
            on = Path(file).read_text(encoding="ascii").strip() == "1"
        except OSError:  # a kernel without IPv6 has no such file
            continue
        results.append(CheckResult(f"{family} forwarding", on, "on" if on else f"off: {FORWARDING_HINT} ({file})"))
    return results


def _interfaces() -> list[CheckResult]:
    try:
        return [CheckResult(f"interface {name}", ok, text) for name, ok, text in describe_interfaces()]
    except Exception as error:  # the netlink library raises its own types
        return [CheckResult("interfaces", ok=False, found=str(error))]


def _paths(run_dir: str | None) -> list[CheckResult]:
    try:
        by_service = path_check.check_paths(run_dir)
    except RelevoError as error:
        return [CheckResult("path check", ok=False, found=f"{PathStatus.NOT_VERIFIED}: {error}")]
    return [
        CheckResult(f"path {key}", status is PathStatus.VERIFIED, text)
        for key, results in by_service.items()
        for status, text in path_check.describe(results)
    ] or [CheckResult("path check", ok=False, found=f"{PathStatus.NOT_VERIFIED}: no real server is in service")]


def check_firewall(configuration: Configuration, plane: str) -> list[CheckResult]:
    """Return a line for each reason why a service may not pass, and one for all other services."""
    reviews = review_services(configuration, plane)
    by_text: dict[str, list[ServiceKey]] = {}
    for review in reviews:
        if review.outcome is not Outcome.PASSES:
            prefix = "unknown: " if review.outcome is Outcome.UNKNOWN else ""
            by_text.setdefault(prefix + review.reason, []).append(review.key)
    results = [CheckResult("firewall", ok=False, found=f"{name_services(keys)}: {text}") for text, keys in by_text.items()]
    if passing := [review.key for review in reviews if review.outcome is Outcome.PASSES]:
        found = f"{name_services(passing)}: passes the connections of a remote client"
        results.append(CheckResult("firewall", ok=True, found=found))
    return results
