"""Runs firewalld and ufw with the commands of the manual, and returns the rules that they generate.

Each runs in its own network, mount and PID namespace, so neither changes the host. The rules can be loaded in another kernel.
"""

from __future__ import annotations

import functools
import re
import subprocess
from collections.abc import Sequence
from typing import NamedTuple

from tests.conftest import program
from tests.support.kernel import ROOT
from tests.support.network import COMMAND_LIMIT_S, PATH, Host

GUIDE = ROOT / "docs/guides/network-setup.md"
EXAMPLE_PORT, EXAMPLE_SUBNET = "80/tcp", "10.2.0.0/24"
PRIVATE_FILES = """
mount -t tmpfs tmpfs /run
cp -a /etc/{name} /run/settings
mount --bind /run/settings /etc/{name}
ip link add eth0 type veth peer eth1
"""
START_FIREWALLD = """
mkdir /run/dbus
dbus-daemon --system --fork --nopidfile
firewalld --nofork --nopid --log-target console >&2 &
until firewall-cmd --state >/dev/null 2>&1; do kill -0 $!; done
"""


class Rules(NamedTuple):
    """The input of each program that loads the rules."""

    by_loader: dict[str, str]

    def load(self, host: Host) -> None:
        for loader, text in self.by_loader.items():
            host.run(*loader.split(), stdin=text)


def guide_commands(name: str) -> list[list[str]]:
    """Return the blocks of the guide that call a program."""
    blocks = re.findall(r"^```\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    return [block.splitlines() for block in blocks if block.startswith(f"{name} ")]


@functools.cache
def firewalld(*commands: str) -> Rules:
    program("firewalld")
    script = [PRIVATE_FILES.format(name="firewalld"), START_FIREWALLD, *_quietly(commands), "nft list ruleset"]
    # Newer releases of firewalld own their table, which would be deleted when nft exits.
    return Rules({"nft -f -": re.sub(r"flags owner.*", "", _run(script))})


@functools.cache
def firewalld_for_iptables(*commands: str) -> Rules:
    """Use firewalld's other backend, for a kernel without nftables."""
    program("firewalld")
    backend = "sed -i s/^FirewallBackend=.*/FirewallBackend=iptables/ /etc/firewalld/firewalld.conf"
    script = [PRIVATE_FILES.format(name="firewalld"), backend, START_FIREWALLD, *_quietly(commands), "iptables-save"]
    return Rules({"iptables-legacy-restore --wait": _run(script)})


def as_in_guide(name: str, ports: Sequence[str], *, has_nftables: bool, synced_servers: str = "") -> Rules:
    """Return the rules of firewalld or ufw after the guide's commands for a node whose services have these ports.

    ``synced_servers`` is the subnet of NAT servers whose connections must survive a failover.
    """
    for_node, for_replies = guide_commands("firewall-cmd" if name == "firewalld" else name)
    commands = []
    for line in for_node:
        commands += [line.replace(EXAMPLE_PORT, port) for port in ports] if EXAMPLE_PORT in line else [line]
    if synced_servers:
        commands += [line.replace(EXAMPLE_SUBNET, synced_servers) for line in for_replies]
    if name == "ufw":
        return ufw(*commands, variant="legacy")
    return firewalld(*commands) if has_nftables else firewalld_for_iptables(*commands)


@functools.cache
def ufw(*commands: str, variant: str = "nft") -> Rules:
    """``variant`` selects the iptables that loads the rules."""
    program("ufw")
    script = [PRIVATE_FILES.format(name="ufw"), *_quietly(("ufw --force enable", *commands))]
    ipv4, ipv6 = _run([*script, "iptables-save", "echo ==", "ip6tables-save"]).split("==\n")
    return Rules({f"iptables-{variant}-restore --wait": ipv4, f"ip6tables-{variant}-restore --wait": ipv6})


def _quietly(commands: Sequence[str]) -> list[str]:
    return ["{", ":", *commands, "} >&2"]


def _run(script: Sequence[str]) -> str:
    isolated = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
    command = [*isolated, "sh", "-ec", "\n".join(script)]
    done = subprocess.run(command, env={"PATH": PATH}, capture_output=True, text=True, timeout=COMMAND_LIMIT_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout
