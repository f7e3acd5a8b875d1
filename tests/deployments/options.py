"""Optional features and host settings. None of them may change what the rules expect, except as the guides state."""

from __future__ import annotations

import itertools
import re
from typing import Final

from tests.deployments.clients import Client
from tests.deployments.site import CLIENTS, DeploymentSite
from tests.interop.firewalls import programs
from tests.support.daemon import write_key

PORT_REUSE: Final = "clients that reuse ports"
PORT_REUSE_S: Final = 5.6
"""The interval at which these clients use each port. It is longer than their timeout."""


def sync(site: DeploymentSite) -> None:
    if site.plane in ("ipvs", "ebpf"):
        site.set("global_defs", "lvs_sync_daemon", f"eth0 {site.instance}")


def authenticated_sync(site: DeploymentSite) -> None:
    """The settings with which FULLNAT sessions survive a failover."""
    sync(site)
    site.set("global_defs", "lvs_sync_key", f"file:{write_key(site.directory / 'sync.key')}")
    site.set("vrrp_instance", "preempt_when_synced")


def heartbeats(site: DeploymentSite) -> None:
    site.set("global_defs", "directors", " ".join(node.address for node in site.nodes))
    site.set("global_defs", "directors_key", f"file:{site.key}")
    site.set("global_defs", "heartbeat_timeout", 2)  # a user-mode kernel on a busy host can pause for longer than the default


def vmac(site: DeploymentSite) -> None:
    if not site.has("unicast_peer"):  # cloud networks do not allow another MAC address
        site.set("vrrp_instance", "use_vmac")


def persistence(site: DeploymentSite) -> None:
    site.set("virtual_server", "persistence_timeout", 50)
    main = site.clients[0]
    addresses = itertools.cycle(f"{CLIENTS}.{number}" for number in (3, 4, 5))
    site.clients.append(Client("returning clients", site.remote, main.protocol, main.service, addresses))


def firewall(site: DeploymentSite) -> None:
    """firewalld or ufw, set up as in the guide "Network setup". The rules of the site's other programs stay."""
    for loader, text in site.firewall_rules["firewall"].items():
        if not loader.startswith("ip6tables"):
            flags = "" if loader.startswith("nft") else "--noflush"
            site.configure_nodes(f"{loader} {flags} <<'RULES'\n{text}\nRULES")
    if site.plane == "ipvs" and "lb_kind NAT" in site.nodes[0].text:
        site.set("global_defs", "lvs_sysctls", "{ conntrack 1 }")
        if site.has("lvs_sync_daemon"):
            ((command,),) = programs.guide_commands("sysctl")
            site.configure_nodes(command)


def add_docker_bridge(site: DeploymentSite) -> None:
    """A site with containers needs the bridge before its options are applied."""
    create = "ip link add docker0 up type bridge && ip address add 172.17.0.1/16 dev docker0"
    site.configure_nodes(f"ip link show docker0 >/dev/null 2>&1 || {{ {create}; }}")


def docker(site: DeploymentSite) -> None:
    """Docker with a published port, and the guide's rule for the replies from each port of the servers."""
    add_docker_bridge(site)
    for loader, text in site.firewall_rules["docker"].items():
        site.configure_nodes(f"{loader} <<'RULES'\n{text}\nRULES")
    _, accept_replies = programs.docker_guide_commands()
    for_subnet = accept_replies.replace("192.0.2.0", site.servers[0].address)
    example_port = "-p tcp --sport 8080"
    assert example_port in for_subnet, "the guide's rule has changed"
    ports = set(re.findall(r"real_server \S+ (\d+)", site.nodes[0].text))
    for protocol, port in itertools.product(("tcp", "udp"), sorted(ports)):
        site.configure_nodes(for_subnet.replace(example_port, f"-p {protocol} --sport {port}"))


def no_timestamps(site: DeploymentSite) -> None:
    """The default of Windows clients."""
    site.remote.configure("sysctl -w net.ipv4.tcp_timestamps=0")


def port_reuse(site: DeploymentSite) -> None:
    """A proxy or a NAT gateway, which uses each source port again after a few seconds."""
    main = site.clients[0]
    ports = itertools.cycle(range(9000, 9000 + round(PORT_REUSE_S / site.round_s) * len(site.serving)))
    site.clients.append(Client(PORT_REUSE, site.remote, main.protocol, main.service, itertools.repeat(f"{CLIENTS}.2"), ports))


OPTIONS: Final = {
    each.__name__: each for each in (sync, heartbeats, vmac, persistence, firewall, docker, no_timestamps, port_reuse)
}
