"""Virtual routes and rules: ``ip`` shows the same for keepalived and Relevo as master, and none after they stop."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest

from tests.interop.pair import VrrpNode, VrrpPair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ROUTES = """
    virtual_routes {
        src 192.168.6.240 to 10.1.0.0/16 via 192.168.6.250 dev eth0
        10.2.0.0/16 via 192.168.6.250 metric 5 table 100
        10.3.0.0/16 dev eth0 mtu 1400 realms 4/5
        blackhole 10.4.0.0/16
        10.5.0.0/16 nexthop via 192.168.6.250 dev eth0 weight 2 nexthop via 192.168.6.249 dev eth0 weight 1
    }
    virtual_rules {
        from 192.168.6.240 table 100 priority 1000
        to 10.9.0.0/16 iif eth0 table 100 priority 1001
        from 10.8.0.0/16 fwmark 0x10 table 100 priority 1002
        from 10.7.0.0/16 blackhole priority 1003
    }"""
ENTRIES = 9


def routes_and_rules(node: VrrpNode) -> list[str]:
    """Return a director's routes and rules as ``ip`` shows them, without the system's own."""
    found = []
    for command in ("route show table all proto keepalived", "rule show"):
        text = node.host.run("ip", "-4", *command.split())
        joined = re.sub(r"\n\s+", " ", text)  # next hops are printed on separate lines
        # Relevo gives a route without a gateway link scope, as ip-route(8) does; keepalived uses global scope.
        found += [" ".join(line.replace(" scope link", "").split()) for line in joined.splitlines()]
    return sorted(line for line in found if not re.search(r"lookup (local|main|default)$", line))


def installed_by(name: str, directory: Path) -> list[str]:
    """Return the routes and rules that a program installs as master, and check that it removes them when it stops."""
    with VrrpPair(directory, (name, name), version=3, interval=0.1, more=ROUTES) as pair:
        node = pair.nodes[0]
        node.start()
        pair.wait_for_holder(node, 12)
        wait_until(lambda: len(routes_and_rules(node)) >= ENTRIES, 10, f"{name} has installed its routes\n{pair.logs()}")
        time.sleep(0.2)  # an unexpected extra entry would appear by now
        shown = routes_and_rules(node)
        node.stop()
        wait_until(lambda: not routes_and_rules(node), 10, f"{name} has removed its routes")
        return shown


def test_virtual_routes_and_rules_match_keepalived_and_are_removed_on_stop(tmp_path_factory: pytest.TempPathFactory) -> None:
    ours, theirs = (installed_by(name, tmp_path_factory.mktemp(name)) for name in ("relevo", "keepalived"))
    assert ours == theirs
