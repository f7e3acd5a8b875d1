import sys

import pytest

from tests.conftest import program
from tests.deployments.deployments import DEPLOYMENTS
from tests.deployments.known_failures import compare
from tests.deployments.runner import run


@pytest.fixture
def require_programs(request, namespaces):
    def require(scenario):
        kernel = ("linux.uml", "modprobe", "ipvsadm") if scenario.user_mode_kernel else ()
        reference = ("keepalived",) if scenario.keepalived else ()
        firewall = (scenario.firewall, "nft") if scenario.has("firewall") else ()
        firewall += ("dockerd",) if scenario.has("docker") else ()
        for name in ("ip", "iptables-legacy", *firewall, *DEPLOYMENTS[scenario.deployment].programs, *kernel, *reference):
            program(name)
        if scenario.plane == "ebpf":
            request.getfixturevalue("ebpf")

    return require


@pytest.fixture
def check_scenario(require_programs):
    """Return a function that runs a scenario. The test is an expected failure if exactly the known failures occur."""

    def check(scenario):
        require_programs(scenario)
        report = run(scenario)
        sys.stdout.writelines(f"== {node}\n{log}" for node, log in report.logs.items())
        details = f"python -m tests.deployments {' '.join(scenario.arguments())}\n{report}"
        if report.error:
            pytest.fail(f"{report.error.splitlines()[-1]}\n{details}")
        causes, errors = compare(scenario, report.steps, report.violations)
        if errors:
            pytest.fail("\n".join((*errors, details)))
        if causes:
            pytest.xfail("; ".join(causes))

    return check
