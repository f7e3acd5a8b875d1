"""What an administrator has set up for packets is noticed, and nothing else."""

from __future__ import annotations

import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.host.network import packet_rules as module
from relevo.host.network.packet_rules import Filters, PacketRules, packet_rules
from tests.conftest import shell

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

FORWARD = Path("/proc/sys/net/ipv4/ip_forward")
SOURCES = Path("/proc/sys/net/ipv4/conf/all/rp_filter")


def chain(hook: str, content: str) -> str:
    return f"nft add table ip t {{ chain c {{ type filter hook {hook} priority 0; {content} }}; }}"


def set_up(line: str) -> None:
    try:
        shell(line)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"this kernel refuses `{line}`: {error.stderr.strip()}")


@pytest.mark.parametrize(
    ("line", "noticed"),
    [
        (chain("forward", "policy drop;"), {"filters_forwarded": True}),
        (chain("forward", "drop;"), {"filters_forwarded": True}),
        (chain("forward", "policy accept;"), {}),
        (chain("input", "policy drop;"), {}),
        ("ip -4 rule add fwmark 7 table 5", {"routes_by_mark": True}),
        ("ip -6 rule add fwmark 7 table 5", {"routes_by_mark": True}),
        ("ip rule add from 10.0.0.0/8 table 5", {}),
        ("ip xfrm policy add dst 10.1.0.0/16 dir out tmpl proto esp", {"encrypts": True}),
    ],
)
def test_rules_for_packets_that_pass(line: str, noticed: dict[str, bool]) -> None:
    before = packet_rules()
    set_up(line)
    assert packet_rules() == replace(PacketRules(forwards=before.forwards, alone_at=before.alone_at), **noticed)


@pytest.mark.parametrize(("forward", "version", "alone"), [("0", (6, 5), True), ("1", (6, 6), False)])
def test_what_the_kernel_does_by_itself(
    monkeypatch: pytest.MonkeyPatch, forward: str, version: tuple[int, int], alone: bool
) -> None:
    FORWARD.write_text(forward)
    monkeypatch.setattr(module, "kernel_version", lambda: version)
    rules = packet_rules()
    assert (rules.forwards, "127.0.0.1" in rules.alone_at) == (forward == "1", alone)


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("iptables-legacy -A INPUT -s 203.0.113.9 -j DROP", "iptables-legacy -F INPUT"),
        (chain("input", "policy drop;"), "nft delete table ip t"),
        (chain("prerouting", "drop;"), "nft delete table ip t"),
        ("sysctl -qw net.ipv4.conf.all.rp_filter=1", "sysctl -qw net.ipv4.conf.all.rp_filter=2"),
    ],
    ids=["iptables", "input", "prerouting", "sources"],
)
def test_what_may_drop_packets_is_noticed(begin: str, end: str) -> None:
    """A table of iptables stays when its rules go."""
    SOURCES.write_text("0")  # a new namespace has that of the machine
    with closing(Filters()) as filters:
        assert not filters.present()
        set_up(begin)
        assert filters.present()
        shell(end)
        assert filters.present() is begin.startswith("iptables")
