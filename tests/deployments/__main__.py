"""Run one scenario, and print its timeline and its violations: python -m tests.deployments web ipvs drain restart +sync"""

from __future__ import annotations

import argparse
import sys

from tests.deployments.bystanders import BYSTANDERS
from tests.deployments.deployments import DEPLOYMENTS
from tests.deployments.options import OPTIONS
from tests.deployments.runner import KERNELS, run
from tests.deployments.scenario import BYSTANDER_SCENARIOS, FAULT_SCENARIOS, FIREWALLS, PLANES, Scenario, with_outages


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("deployment", choices=DEPLOYMENTS)
    parser.add_argument("plane", choices=PLANES)
    parser.add_argument("words", nargs="*", metavar="EVENT|+OPTION")
    parser.add_argument("--linux", choices=KERNELS, default="", help="run on this version of user-mode Linux")
    parser.add_argument("--keepalived", action="store_true", help="run keepalived instead of Relevo")
    parser.add_argument("--firewall", choices=FIREWALLS, default=FIREWALLS[0], help="the program of the option +firewall")
    parser.add_argument("--logs", action="store_true", help="also print the logs of the nodes")
    arguments = parser.parse_args()
    deployment = DEPLOYMENTS[arguments.deployment]
    if arguments.plane not in deployment.planes:
        parser.error(f"the data planes of this deployment are: {', '.join(deployment.planes)}")
    scenarios = (*FAULT_SCENARIOS, *BYSTANDER_SCENARIOS, *with_outages(0))
    faults = {event for each in scenarios if each.deployment == arguments.deployment for event in each.events}
    valid = [
        *deployment.events,
        *sorted(faults.difference(deployment.events)),
        *(f"+{option}" for option in OPTIONS | BYSTANDERS),
    ]
    if not set(arguments.words) <= set(valid):
        parser.error(f"the events and options of this deployment are: {', '.join(valid)}")
    events = tuple(word for word in arguments.words if not word.startswith("+"))
    options = tuple(word[1:] for word in arguments.words if word.startswith("+"))
    report = run(
        Scenario(
            arguments.deployment,
            arguments.plane,
            events,
            options,
            arguments.linux,
            keepalived=arguments.keepalived,
            firewall=arguments.firewall,
        )
    )
    if arguments.logs:
        for node, log in report.logs.items():
            print(f"== {node}\n{log}")  # noqa: T201
    print(report)  # noqa: T201
    return 1 if report.violations or report.error else 0


if __name__ == "__main__":
    sys.exit(main())
