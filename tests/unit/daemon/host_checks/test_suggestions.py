"""The suggestions of ``relevo doctor``, which ``relevo check`` does not print."""

from __future__ import annotations

import contextlib
import re
import socket
from ipaddress import ip_network
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.host_checks.suggestions import suggestions
from tests.conftest import free_ports
from tests.unit.daemon.config.check_command import INSTANCE, SERVICE, run_check

SERVED = SERVICE % (80, "NAT", 80, "")
OTHER = INSTANCE % ("B", "eth1", 2, "198.51.100.1", "")
ADVICE = "add 'lvs_sync_daemon eth0 A' to global_defs on both nodes"


@pytest.fixture(autouse=True)
def host(monkeypatch):
    monkeypatch.setattr("relevo.daemon.host_checks.suggestions.local_networks", lambda: [ip_network("192.0.2.0/24")])
    monkeypatch.setattr("relevo.daemon.host_checks.suggestions.local_addresses", lambda: {"192.0.2.5"})


def instance(more: str = "") -> str:
    return INSTANCE % ("A", "eth0", 1, "192.0.2.1", more)


def suggested(text: str) -> list[tuple[str, str]]:
    configuration = compile_text(text, "file").configuration
    return list(suggestions(configuration, configuration.global_defs.plane.replace("auto", "ipvs")))


@pytest.mark.parametrize(
    ("text", "hints"),
    [
        (instance() + SERVED, [ADVICE]),
        (OTHER + instance() + SERVED + SERVICE % (81, "DR", 81, ""), [ADVICE]),
        (
            instance() + SERVICE % (80, "FULLNAT", 80, ""),
            [f"{ADVICE}; FULLNAT connections also need lvs_sync_key, and a VIP as their source address"],
        ),
        ("global_defs {\nlvs_sync_daemon eth0 A\n}\n" + instance() + SERVED, []),
        (instance("lvs_sync_daemon_interface eth0") + SERVED, []),
        ("global_defs {\ndata_plane proxy\n}\n" + instance() + SERVED, []),
        (instance(), []),
        (SERVED, []),
    ],
)
def test_missing_connection_sync_is_suggested(text: str, hints: list[str]) -> None:
    assert [hint for message, hint in suggested(text) if "lvs_sync_daemon is not set" in message] == hints


SYNC = "lvs_sync_daemon eth0 A"
KEYED = f"data_plane ebpf\n{SYNC}\nlvs_sync_key file:/etc/relevo/sync.key"


def fullnat(sources: str, server: str = "10.0.0.1") -> str:
    lines = f"protocol TCP\nlb_algo rr\nlb_kind FULLNAT\nladdr_group_name L\nreal_server {server} 80 {{\n}}\n"
    return f"local_address_group L {{\n{sources}\n}}\nvirtual_server 192.0.2.1 80 {{\n{lines}}}\n"


@pytest.mark.parametrize(
    ("settings", "service", "named"),
    [
        (KEYED, SERVED, []),
        (SYNC, SERVED, ["lvs_sync_key"]),
        ("data_plane proxy", SERVED, ["data_plane ebpf or ipvs"]),
        (KEYED, SERVICE % (80, "FULLNAT", 80, ""), ["local_address_group"]),
        (KEYED, fullnat("192.0.2.1"), []),
        (SYNC, fullnat("192.0.2.1"), ["lvs_sync_key", "local_address_group"]),
        (KEYED, fullnat("192.0.2.1-2"), ["local_address_group"]),
        (KEYED, fullnat("192.0.2.1", server="2001:db8::1"), ["local_address_group"]),
        (KEYED, OTHER + fullnat("198.51.100.1"), ["local_address_group"]),
        (KEYED, OTHER + fullnat("198.51.100.1") + "vrrp_sync_group G {\ngroup {\nA\nB\n}\n}\n", []),
        (f"data_plane ipvs\n{SYNC}\nlvs_sysctls {{\nbackup_only 1\n}}", SERVED, ["lvs_sync_key", "remove backup_only"]),
    ],
)
def test_setting_that_keeps_connections_is_suggested(settings: str, service: str, named: list[str]) -> None:
    hints = [hint for _, hint in suggested(f"global_defs {{\n{settings}\n}}\n" + instance() + service)]
    assert len(hints) == len(named)
    assert all(any(setting in hint for hint in hints) for setting in named)


def test_key_is_suggested_against_forged_connections_on_ebpf() -> None:
    assert "can inject forged connections" in str(suggested(f"global_defs {{\ndata_plane ebpf\n{SYNC}\n}}\n" + SERVED))


@pytest.mark.parametrize(
    ("method", "server", "count"),
    [("NAT", "192.0.2.9", 1), ("NAT", "192.0.2.5", 0), ("NAT", "10.0.0.1", 0), ("DR", "192.0.2.9", 0)],
)
def test_source_nat_is_suggested_once_for_remote_nat_servers_in_the_subnet_of_the_vip(method, server, count) -> None:
    found = suggested("".join(SERVICE % (port, method, port, "") for port in (80, 81)).replace("10.0.0.1", server))
    assert ["in the subnet of its VIP (192.0.2.0/24)" in message for message, _ in found] == [True] * count


def test_check_prints_no_suggestion(tmp_path: Path) -> None:
    assert suggested(instance() + SERVED)
    assert run_check(tmp_path, instance() + SERVED, "--offline") == []


@pytest.mark.parametrize(
    ("addresses", "is_named"),
    [(["127.0.0.2"], True), (["127.0.0.2", "127.0.0.9"], False), (["0.0.0.0"], False), (["127.0.1.2"], False)],
)
def test_port_that_is_open_on_the_own_address_but_not_on_the_vip_is_named(monkeypatch, addresses, is_named):
    monkeypatch.setattr("relevo.daemon.host_checks.suggestions.local_networks", lambda: [ip_network("127.0.0.0/24")])
    [port] = free_ports(1, socket.SOCK_DGRAM)
    with contextlib.ExitStack() as stack:
        for address in addresses:
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((address, port))
        found = suggested(INSTANCE % ("A", "lo", 1, "127.0.0.9", ""))
    named = [hint for message, hint in found if re.search(rf"UDP port {port}\b.* not on the VIP 127.0.0.9", message)]
    assert ["net.ipv4.ip_nonlocal_bind=1" in hint for hint in named] == [True] * is_named
