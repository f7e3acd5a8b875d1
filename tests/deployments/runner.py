"""Runs a scenario in its own namespaces, and in a user-mode kernel if it needs IPVS."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import msgspec

from relevo.host import libc
from relevo.lab.namespaces import mount_private_bpffs
from tests.deployments import events, faults, outages, pools, repairs, switchovers
from tests.deployments.bystanders import BYSTANDERS
from tests.deployments.deployments import DEPLOYMENTS
from tests.deployments.keepalived import KeepalivedNode
from tests.deployments.mistakes.judge import SharingNode, Trial, try_mistakes
from tests.deployments.observer import Observer
from tests.deployments.options import OPTIONS, PORT_REUSE_S
from tests.deployments.rules import Violation
from tests.deployments.scenario import Scenario
from tests.deployments.site import DeploymentSite, MachineNode
from tests.interop.firewalls import programs
from tests.releases.builds import built_release, program_of
from tests.support.daemon import RELEVO
from tests.support.kernel import (
    CONTAINED,
    LIMIT_S,
    ROOT,
    SOURCE_NAT_MODULES,
    debian_13_kernel,
    installed_kernel,
    recent_kernel,
    run_with_ipvs,
)

SITE_DIRECTORY = Path("/run/site")
KERNELS = {"6.1": installed_kernel, "6.12": debian_13_kernel, "recent": recent_kernel}


class Report(msgspec.Struct):
    steps: list[str] = []
    violations: list[Violation] = []
    timeline: list[str] = []
    losses: list[repairs.Loss] = []
    trials: list[Trial] = []
    logs: dict[str, str] = {}
    error: str = ""
    """Why the scenario could not be completed."""

    def __str__(self) -> str:
        return "\n".join((*self.timeline, *map(str, self.violations), self.error))


MISTAKES_LIMIT_S = 3600


def run(scenario: Scenario) -> Report:
    if scenario.release:
        built_release(scenario.release)
    with tempfile.NamedTemporaryFile(prefix="relevo-deployment-") as file:
        Path(file.name).write_bytes(msgspec.json.encode(_firewall_rules(scenario)))  # the report replaces them
        command = [sys.executable, "-m", "tests.deployments.runner", msgspec.json.encode(scenario).decode(), file.name]
        if scenario.user_mode_kernel:
            result = run_with_ipvs(command, KERNELS[scenario.user_mode_kernel])
            assert result.status == 0, result.output
        else:
            limit_s = MISTAKES_LIMIT_S if scenario.mistakes else LIMIT_S
            subprocess.run([*CONTAINED, "--net", *command], cwd=ROOT, timeout=limit_s, check=True)
        return msgspec.json.decode(file.read(), type=Report)


def _firewall_rules(scenario: Scenario) -> dict[str, dict[str, str]]:
    """The programs run outside the site, because they would take minutes in a user-mode kernel."""
    by_option = {}
    if scenario.has("firewall"):
        deployment = DEPLOYMENTS[scenario.deployment]
        servers = deployment.nat_servers if scenario.plane == "ipvs" and scenario.has("sync") else ""
        direct_vip = deployment.vip if scenario.plane == "ipvs" and deployment.has_direct_routing else ""
        has_nftables = not scenario.user_mode_kernel
        rules = programs.as_in_guide(
            scenario.firewall, deployment.ports, has_nftables=has_nftables, synced_servers=servers, direct_vip=direct_vip
        )
        by_option["firewall"] = rules.by_loader
    if scenario.has("docker"):
        publish, _ = programs.docker_guide_commands()
        by_option["docker"] = programs.docker(publish, variant="legacy").by_loader
    return by_option


def _play(scenario: Scenario, site: DeploymentSite, report: Report) -> None:
    DEPLOYMENTS[scenario.deployment].build(site)
    for name, option in (OPTIONS | BYSTANDERS).items():
        if scenario.has(name):
            option(site)
    if scenario.without_repairs:
        site.has_repairs = False
        for node in site.nodes:
            node.program = (sys.executable, "-m", "tests.deployments.without_repairs")
    if scenario.release:
        for node in site.nodes:
            node.program = (*node.program[: -len(RELEVO)], *program_of(built_release(scenario.release)))
    if scenario.keepalived:
        site.sessions = ()  # only Relevo promises to keep them
    site.start()
    with contextlib.closing(Observer(site)) as observer:
        report.steps = observer.steps
        report.violations = observer.violations
        report.timeline = observer.timeline
        with observer.step(
            "the site starts", detection_s=site.rise_s, observe_s=PORT_REUSE_S if scenario.has("port_reuse") else 0.0
        ):
            pass
        for name in scenario.events:
            if observer.failing_clients():  # an event needs a working site
                assert observer.violations, "clients fail between two events"
                return
            observer.open_sessions()
            (event,) = (
                getattr(module, name)
                for module in (events, faults, outages, pools, repairs, switchovers)
                if hasattr(module, name)
            )
            if (loss := event(site, observer)) is not None:
                report.losses.append(loss)
        if scenario.mistakes:
            report.trials += try_mistakes(site, observer, scenario.mistakes)


def _node_type(scenario: Scenario) -> type[MachineNode]:
    if scenario.keepalived:
        return KeepalivedNode
    return SharingNode if scenario.mistakes else MachineNode


def _main(encoded: str, result_file: str) -> None:
    """This process has its own PID and mount namespaces, so all programs and files of the site end with it."""
    scenario = msgspec.json.decode(encoded, type=Scenario)
    report = Report()
    firewall_rules = msgspec.json.decode(Path(result_file).read_bytes())
    with open(result_file, "wb") as result:
        mount_private_bpffs()
        if not scenario.user_mode_kernel:  # that kernel has its own /run, with its modules
            libc.mount("tmpfs", "/run", "tmpfs")
        elif scenario.plane == "ipvs" and scenario.user_mode_kernel != "recent":  # that kernel has no iptables
            subprocess.run(["modprobe", "--all", *SOURCE_NAT_MODULES], timeout=LIMIT_S, check=True)
        os.chmod("/run", 0o755)  # script security rejects a directory that everyone can write
        SITE_DIRECTORY.mkdir(0o755)
        tempfile.tempdir = str(SITE_DIRECTORY)
        try:
            site = DeploymentSite(SITE_DIRECTORY, scenario.plane, DEPLOYMENTS[scenario.deployment].vip, _node_type(scenario))
            site.firewall_rules = firewall_rules
            _play(scenario, site, report)
        except Exception:
            report.error = traceback.format_exc()
        report.logs = {log.parent.name: log.read_text(errors="replace") for log in sorted(SITE_DIRECTORY.glob("lb*/log"))}
        result.write(msgspec.json.encode(report))
    os._exit(0)  # without waiting for blocked clients


if __name__ == "__main__":
    _main(*sys.argv[1:])
