"""The rolling upgrade of the guide from the package of the last release, on Linux 6.1, where the data planes use tc filters.

``pytest --log-cli-level=info`` shows the number of requests and alerts.
"""

from __future__ import annotations

import itertools
import json
import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.platforms.pair import RUN_DIRS, START_LB2, TIMEOUT_S, GuestPair, booted_pair, configuration, transfer
from tests.releases.builds import released_package
from tests.support.clients import counting_results
from tests.support.waiting import wait_until
from tests.system.client import Connection, request
from tests.system.network import DR_SERVERS, VIP
from tests.system.queued_emails import assert_delivered_once, queued_emails

pytestmark = [pytest.mark.full, pytest.mark.slow]

LOG = logging.getLogger(__name__)
STATE_DIRS = {"192.0.2.1": "/var/lib/relevo", "192.0.2.2": "/var/lib/lb2"}
PAUSE_S = 0.2
"""The pause between two requests of a client. Each request uses the guest's only CPU."""


@pytest.fixture
def pair(package: Path) -> Iterator[GuestPair]:
    if os.geteuid() != 0:
        pytest.skip("not root: no system can be booted")
    with booted_pair("6.1-amd64", released_package(), upgrade=package) as booted:
        yield booted
        LOG.warning(journal := booted.run("journalctl -o short-monotonic"))
        assert "Traceback" not in journal


def queues(pair: GuestPair) -> dict[str, list[str]]:
    return {sender: queued_emails(pair, directory) for sender, directory in STATE_DIRS.items()}


def tc_filters(pair: GuestPair) -> set[str]:
    """Return the tc filters of both nodes. The line of a BPF filter has the ID of its program."""
    found = set()
    for node in RUN_DIRS:
        for link in json.loads(pair.run(f"ip -n {node} -json link")):
            for hook in ("ingress", "egress"):
                listing = pair.run(f"tc -n {node} filter show dev {link['ifname']} {hook}")
                found |= {f"{node} {link['ifname']} {hook} {line}" for line in listing.splitlines() if " handle " in line}
    return found


def wait_for_roles(pair: GuestPair, master: str, backup: str, connections: list[Connection]) -> None:
    """Wait until the backup could take over. The nodes have a warning as long as there is no mail server."""
    pair.wait_for_state(master, "MASTER", healthy=False)
    pair.wait_for_state(backup, "BACKUP", healthy=False)
    wait_until(lambda: pair.has_connections(backup, connections), TIMEOUT_S, f"{backup} has the connections")


@pytest.mark.parametrize("plane", ["ipvs", "ebpf"])
def test_upgrade_loses_nothing_and_leaves_no_filter_of_the_release(pair: GuestPair, package: Path, plane: str) -> None:
    pair.configure(configuration(plane, 100), configuration(plane, 150))
    pair.run(START_LB2)
    pair.wait_for_state("lb2", "MASTER", healthy=False)
    pair.run("systemctl start relevo")
    wait_for_roles(pair, "lb2", "lb1", [])
    for node in RUN_DIRS:
        pair.relevo(node, f"server {VIP}:80 {DR_SERVERS[0]}:80 weight 7 --keep")
    busy, idle = pair.use_every_server(), pair.use_every_server()
    wait_until(lambda: all(queues(pair).values()), TIMEOUT_S, "alerts are queued without a mail server")
    before = queues(pair)
    released_filters = tc_filters(pair)
    if plane == "ebpf":  # ipvs has a filter only around a takeover
        assert {each.split()[0] for each in released_filters} == RUN_DIRS.keys()

    services, sending = itertools.cycle([(VIP, 80), (VIP, 81)]), itertools.cycle(busy)
    with (
        counting_results(lambda: request(pair.network, *next(services)), PAUSE_S) as requests,
        counting_results(lambda: next(sending).echo(), PAUSE_S) as echoes,
    ):
        pair.run("dpkg --force-unsafe-io,depends --install /root/upgrade.deb")  # it restarts lb1, which is the backup
        pair.wait_for_state("lb1", "BACKUP", healthy=False)
        pair.relevo("lb2", "failover VI_1")
        pair.wait_for_state("lb1", "MASTER", healthy=False)
        pair.run("systemctl restart lb2")
        wait_for_roles(pair, "lb2", "lb1", busy + idle)
    assert (requests.keys(), echoes.keys()) == ({"ok"}, {"ok"}), (requests, echoes)
    transfer(busy + idle)
    for node in RUN_DIRS:
        snapshot = json.loads(pair.run(f"relevo status --json --run-dir {RUN_DIRS[node]} || true"))
        assert package.name.startswith(f"relevo_{snapshot['version'].replace('.dev', '~dev')}-")
        assert snapshot["balancer"]["plane"] == plane
        assert "Route   7 " in pair.run(f"relevo status --listing --run-dir {RUN_DIRS[node]} || true")
    assert tc_filters(pair) & released_filters == set()

    after = queues(pair)
    emails = pair.network.start_mail_server()
    wait_until(lambda: not any(queues(pair).values()), TIMEOUT_S, "the alerts are sent", interval_s=3)
    for sender, queued in after.items():
        assert queued[: len(before[sender])] == before[sender]
        assert_delivered_once(queued, emails, sender)
    LOG.info("filters of the release: %d; filters now: %d", len(released_filters), len(tc_filters(pair)))
    LOG.info("new connections: %d; echoes: %d; alerts: %d", requests["ok"], echoes["ok"], sum(map(len, after.values())))
