"""The container image under Podman, started with the commands of its guide."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path

import pytest

from tests.conftest import program
from tests.platforms.packages.commands import ROOT, only, run
from tests.system.nat import SYNCED_EBPF, assert_failover, configuration
from tests.system.network import VIP, GuideNetwork

pytestmark = [pytest.mark.slow, pytest.mark.full]

GUIDE = (ROOT / "docs/guides/containers.md").read_text().replace("\\\n", "")
(OPTIONS,) = re.findall(r"^docker run (.*) relevo$", GUIDE, re.M)
(ALLOW_BPF,) = re.findall(r"^(sed .*seccomp.json) +>", GUIDE, re.M)
CAPABILITIES = set(re.findall(r"`([A-Z_]+)`", GUIDE.partition("## Capabilities")[2].partition("##")[0]))
LIMITS = ("--ulimit=nofile=4096", "--ulimit=nproc=4096")
"""Podman's default limits are above the hard limits of some test hosts."""

Podman = tuple[str, ...]


@pytest.fixture(scope="module")
def podman(release: Path, tmpfs: Path) -> Podman:
    """The command line of a Podman with private storage, which contains the image."""
    command = (program("podman"), f"--root={tmpfs}/root", f"--runroot={tmpfs}/run", f"--tmpdir={tmpfs}/tmp")
    command += (f"--runtime={program('runc')}", "--cgroup-manager=cgroupfs", "--events-backend=none")
    run(*command, "load", "--input", only(release, "*.oci.tar"))
    version = only(release, "*.whl").name.split("-")[1].replace("+", "-")
    run(*command, "tag", f"localhost/relevo:{version}", "relevo")
    return command


def start(podman: Podman, network: GuideNetwork, node: int, plane: str, host: Path) -> tuple[str, ...]:
    """Start the container of a node, with its volumes below ``host``. Return the command that enters its network."""
    namespace = network.add_host(f"lb{node}").path
    network.attach(node, namespace)
    enter = ("nsenter", f"--net={namespace}")
    run(*enter, "sysctl", "net.ipv4.ip_forward=1", "net.ipv4.tcp_tw_reuse=1")
    (bpffs := host / "sys/fs/bpf").mkdir(parents=True)
    run("mount", "-t", "bpf", "bpf", bpffs)
    network.callback(run, "umount", bpffs)
    for volume in re.findall(r"--volume /([^:]+)", OPTIONS):
        (host / volume).mkdir(parents=True)
    global_defs = SYNCED_EBPF if plane == "ebpf" else "data_plane proxy"
    (host / "etc/keepalived/keepalived.conf").write_text(configuration(node, global_defs))
    options = OPTIONS.replace("--volume ", f"--volume {host}").replace("--name relevo", f"--name node{node}").split()
    if plane == "ebpf":
        (host / "seccomp.json").write_text(run("sh", "-c", ALLOW_BPF))
        options.append(f"--security-opt=seccomp={host}/seccomp.json")
    network.callback(run, *podman, "rm", "--force", "--ignore", f"node{node}")
    run(*enter, *podman, "run", "--pull=never", *LIMITS, *options, "relevo")
    network.callback(lambda: print(run(*podman, "logs", f"node{node}")))  # noqa: T201 - pytest shows it after a failure
    return enter


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_two_containers_fail_over_and_stop_cleanly(plane: str, podman: Podman, network: GuideNetwork, tmp_path: Path) -> None:
    first_host, _ = (start(podman, network, node, plane, tmp_path / str(node)) for node in (1, 2))

    def relevo(name: str, arguments: str) -> str:
        return run(*podman, "exec", name, "relevo", *arguments.split(), check=False)

    stop = partial(run, *podman, "stop", "node1")
    assert_failover(network, partial(relevo, "node1"), partial(relevo, "node2"), stop, synced=plane == "ebpf")
    stopped, running = json.loads(run(*podman, "inspect", "node1", "node2"))
    assert stopped["State"]["ExitCode"] == 0
    assert VIP not in run(*first_host, "ip", "address")
    assert {name.removeprefix("CAP_") for name in running["BoundingCaps"]} == CAPABILITIES
    assert {"relevo-vrrp", "relevo-check"} <= set(run(*podman, "top", "node2", "user").split())
    run(*podman, "exec", "node2", "relevo", "status")  # any problem gives another exit status than 0

    run(*podman, "healthcheck", "run", "node2")
    run(*podman, "exec", "node2", "rm", "/run/relevo/control.sock")
    assert "unhealthy" in run(*podman, "healthcheck", "run", "node2", check=False)
