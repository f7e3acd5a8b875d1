"""Runs firewalld, ufw, Docker and kube-proxy with the commands of the manual, and returns the rules that they generate.

Each runs in its own network, mount and PID namespace, so none changes the host. The rules can be loaded in another kernel.
"""

from __future__ import annotations

import functools
import re
import select
import shlex
import subprocess
import sys
import uuid
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.conftest import program
from tests.interop.firewalls import kubernetes_api
from tests.support.kernel import DOWNLOADS, ROOT, run_download
from tests.support.network import COMMAND_LIMIT_S, PATH, Host

GUIDE = ROOT / "docs/guides/network-setup.md"
DOCKER_GUIDE = ROOT / "docs/guides/nodes-as-servers.md"
EXAMPLE_PORT, EXAMPLE_SUBNET, EXAMPLE_VIP, EXAMPLE_PEER = "80/tcp", "10.0.0.0/24", "192.0.2.80", "192.0.2.2"
KUBERNETES = "1.34"
ISOLATED = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
PRIVATE_FILES = """
mount -t tmpfs tmpfs /run
cp -a /etc/{name} /run/settings
mount --bind /run/settings /etc/{name}
ip link show eth0 >/dev/null 2>&1 || ip link add eth0 type veth peer eth1
"""
SELECT_BACKEND = "sed -i s/^FirewallBackend=.*/FirewallBackend={}/ /etc/firewalld/firewalld.conf"
START_FIREWALLD = """
mkdir /run/dbus
dbus-daemon --system --fork --nopidfile
firewalld --nofork --nopid --log-target console >&2 &
until firewall-cmd --state >/dev/null 2>&1; do kill -0 $!; done
"""
START_DOCKER = """
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
mount -t tmpfs tmpfs /etc/docker
ip link set lo up
dockerd --storage-driver vfs --cgroup-parent {cgroup} >&2 &
trap 'docker rm --force $(docker ps -aq) >&2; find /sys/fs/cgroup -depth -type d -name {cgroup} -delete' EXIT
until docker info >/dev/null 2>&1; do kill -0 $!; done
ldd /bin/sleep | grep -o '/[^ ]*' | tar -c --dereference -T - /bin/sleep | docker import -c 'CMD ["/bin/sleep", "99"]' - nginx >&2
"""
"""The image has the name that the guide uses. Its program has no effect on the rules."""
START_KUBE_PROXY = """
mount -t tmpfs tmpfs /run
ip link set lo up
ip address add 10.1.0.1/24 dev lo
{python} {api} >&2 &
{program} --master http://127.0.0.1:{port} --hostname-override {node} --proxy-mode {mode} --cluster-cidr 10.244.0.0/16 \
    --conntrack-max-per-core 0 --oom-score-adj 0 >&2 &
until {save} | grep -q 10.244.0.5; do kill -0 $!; sleep 0.1; done
"""
"""The limit of tracked connections would apply to the whole host."""


class Rules(NamedTuple):
    """The input of each program that loads the rules."""

    by_loader: dict[str, str]

    def load(self, host: Host) -> None:
        for loader, text in self.by_loader.items():
            host.run(*loader.split(), stdin=text)


def guide_commands(name: str, guide: Path = GUIDE) -> list[list[str]]:
    """Return the blocks of the guide that begin with a word, such as the name of a program."""
    blocks = re.findall(r"^```\n(.*?)^```", guide.read_text(), re.DOTALL | re.MULTILINE)
    return [block.splitlines() for block in blocks if block.split()[0] == name]


def node_commands(name: str, peers: Collection[str] = ("0.0.0.0/0", "::/0")) -> list[str]:
    """Return the guide's commands for every node with firewalld or ufw, for these peers."""
    commands = []
    for line in guide_commands("firewall-cmd" if name == "firewalld" else name)[0]:
        if EXAMPLE_PEER not in line:
            commands.append(line)
            continue
        for peer in peers:
            commands.append(line.replace(EXAMPLE_PEER, peer).replace("ipv4", "ipv6" if ":" in peer else "ipv4"))
    return commands


def exemption_commands(name: str, vip: str) -> list[str]:
    """Return the commands that exempt a DR or TUN service from connection tracking, as the guide describes."""
    if name == "firewalld":
        _, commands, _ = guide_commands("firewall-cmd")
    else:
        (lines,) = guide_commands("*raw")
        commands = [f"printf '%s\\n' {shlex.join(lines)} >>/etc/ufw/before.rules", "ufw reload"]
    if ":" in vip:
        for old, new in (("ipv4", "ipv6"), ("icmp", "icmpv6"), ("before.rules", "before6.rules")):
            commands = [command.replace(old, new) for command in commands]
    return [command.replace(EXAMPLE_VIP, vip) for command in commands]


@functools.cache
def firewalld(*commands: str) -> Rules:
    program("firewalld")
    script = [PRIVATE_FILES.format(name="firewalld"), START_FIREWALLD, *_quietly(commands), "nft list ruleset"]
    # Newer releases of firewalld own their table, which would be deleted when nft exits.
    return Rules({"nft -f -": re.sub(r"flags owner.*", "", _run(script))})


def start_firewalld(host: Host, *commands: str, backend: str = "nftables") -> Callable[[str], None]:
    """Run firewalld on a host until its network is closed. Return a function that runs a command beside it."""
    program("firewalld")
    shell = host.start([*ISOLATED, "sh", "-e"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def run(command: str) -> None:
        shell.stdin.write("\n".join((*_quietly([command]), "echo done\n")))
        assert select.select([shell.stdout], [], [], COMMAND_LIMIT_S)[0], f"timeout: {command}"
        assert shell.stdout.readline() == "done\n", f"failed: {command}"

    run("\n".join((PRIVATE_FILES.format(name="firewalld"), SELECT_BACKEND.format(backend), START_FIREWALLD, *commands)))
    return run


@functools.cache
def firewalld_for_iptables(*commands: str) -> Rules:
    """Use firewalld's other backend, for a kernel without nftables."""
    program("firewalld")
    backend = SELECT_BACKEND.format("iptables")
    script = [PRIVATE_FILES.format(name="firewalld"), backend, START_FIREWALLD, *_quietly(commands), "iptables-save"]
    return Rules({"iptables-legacy-restore --wait": _run(script)})


def as_in_guide(name: str, ports: Sequence[str], *, has_nftables: bool, synced_servers: str = "", direct_vip: str = "") -> Rules:
    """Return the rules of firewalld or ufw after the guide's commands for a node whose services have these ports.

    ``synced_servers`` is the subnet of NAT servers whose connections must survive a failover. ``direct_vip`` has a DR service.
    """
    *_, for_replies = guide_commands("firewall-cmd" if name == "firewalld" else name)
    commands = []
    for line in node_commands(name):
        commands += [line.replace(EXAMPLE_PORT, port) for port in ports] if EXAMPLE_PORT in line else [line]
    if synced_servers:
        commands += [line.replace(EXAMPLE_SUBNET, synced_servers) for line in for_replies]
    if direct_vip:
        commands += exemption_commands(name, direct_vip)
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


@functools.cache
def docker(*commands: str, variant: str = "nft") -> Rules:
    """The policies that Docker leaves unchanged are omitted, so that the rules can be added to those of a firewall."""
    program("dockerd")
    script = [START_DOCKER.format(cgroup=f"relevo-test-{uuid.uuid4().hex}"), *_quietly(commands), "iptables-save"]
    return Rules({f"iptables-{variant}-restore --wait --noflush": re.sub(r":\w+ ACCEPT .*\n", "", _run(script))})


def docker_guide_commands() -> list[str]:
    """Return the command that publishes a container, and the rule for the replies of the servers."""
    (commands,) = guide_commands("docker", DOCKER_GUIDE)
    return commands


def kube_proxy(mode: str) -> Rules:
    """Return the rules for the service of ``kubernetes_api``, and the counters to which they refer."""
    save, loader = ("nft list ruleset", "nft -f -") if mode == "nftables" else ("iptables-save", "iptables-nft-restore")
    api = {"python": sys.executable, "api": kubernetes_api.__file__, "port": kubernetes_api.PORT, "node": kubernetes_api.NODE}
    rules = _run([START_KUBE_PROXY.format(program=install_kubernetes("node", "kube-proxy"), mode=mode, save=save, **api), save])
    counters = [f"{program('nfacct')} add {name}" for name in re.findall(r"--nfacct-name +(\w+)", rules)]
    return Rules({"sh -e": "\n".join(counters), loader: rules})


def install_kubernetes(package: str, name: str) -> Path:
    """Return the path of a program in ``kubernetes-node`` or ``kubernetes-server``. Debian has no package for them."""
    prefix = DOWNLOADS / f"kubernetes-{package}-{KUBERNETES}"
    executable = prefix / "bin" / name
    if not executable.exists():
        channel = ("--override-channels", "--channel", "conda-forge")
        run_download(
            [program("micromamba"), "create", "--yes", "--prefix", prefix, *channel, f"kubernetes-{package}={KUBERNETES}"]
        )
    return executable


def _quietly(commands: Sequence[str]) -> list[str]:
    return ["{", ":", *commands, "} >&2"]


def _run(script: Sequence[str]) -> str:
    command = [*ISOLATED, "--net", "sh", "-ec", "\n".join(script)]
    done = subprocess.run(command, env={"PATH": PATH}, capture_output=True, text=True, timeout=COMMAND_LIMIT_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout
