"""Servers and checks with equal settings are built by copying. A copy must not inherit anything else from its original."""

from itertools import pairwise, product

import pytest

from tests.unit.config.compile_shortcuts import SECURED, compiled

SERVICES = (
    "lb_kind NAT",
    "lb_kind DR",
    "lb_kind FULLNAT\nweight 7\nproxy_protocol v2",
    "lb_kind NAT\nslow_start 9\nweight 5",
    "lb_kind TUN\ninhibit_on_failure\ndelay_loop 7\nretry 4\nconnect_timeout 2\nalpha",
)
SERVERS = (
    "10.0.0.{} 80 {{\n}}",
    "10.0.0.{} {{\nweight 3\n}}",
    "10.0.0.{} 8080 {{\nTCP_CHECK {{\n}}\n}}",
    "10.0.0.{} 80 {{\nweight 1\nTCP_CHECK {{\nconnect_port 81\nconnect_timeout 3\n}}\n}}",
    "10.0.0.{} 80 {{\nweight 1\nTCP_CHECK {{\nconnect_ip 10.9.9.9\n}}\nTCP_CHECK {{\nbindto 10.8.8.8\nfwmark 5\n}}\n}}",
    "10.0.0.{} 80 {{\nconnect_timeout 4\nretry 2\nTCP_CHECK {{\n}}\n}}",
    "10.0.0.{} 80 {{\nslow_start 3\nweight 1\ninhibit_on_failure\n}}",
    "10.0.0.{} 80 {{\nweight 2\nlvs_method FULLNAT\nuthreshold 5\nlthreshold 9\nnotify_up /bin/true\n}}",
    "10.0.0.{} 80 {{\nweight 1\nPING_CHECK {{\n}}\nTCP_CHECK {{\nretry 9\ndelay_loop 3\n}}\n}}",
    "2001:db8::{} 80 {{\nTCP_CHECK {{\n}}\n}}",
)


def build_servers(service: str, *servers: str) -> list[tuple[object, list[str]]]:
    """Return each server with its diagnostic messages."""
    blocks = [f"real_server {server.format(number)}" for number, server in enumerate(servers, 1)]
    result = compiled("\n".join((f"{SECURED}virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{service}", *blocks, "}\n")))
    virtual = result.configuration.virtual_servers
    found = {server.endpoint.address: server for server in (virtual[0].real_servers if virtual else ())}
    lines = result.sources["test.conf"]
    at = [number for number, line in enumerate(lines, 1) if line.startswith("real_server")] + [len(lines)]
    reported = [
        [finding.message for finding in result.diagnostics if first <= finding.position.line < last]
        for first, last in pairwise(at)
    ]
    return [(found.get(server.format(number).split()[0]), reported[number - 1]) for number, server in enumerate(servers, 1)]


@pytest.mark.parametrize("service", SERVICES)
def test_server_does_not_depend_on_preceding_server(service: str) -> None:
    other = "10.0.0.{} 80 {{\nweight 9\ninhibit_on_failure\nMISC_CHECK {{\nmisc_path /bin/true\n}}\n}}"
    for before, server in product(SERVERS, SERVERS):
        assert build_servers(service, before, server)[1] == build_servers(service, other, server)[1]
