"""The sites. Except for the routers and HAProxy, each has the file of ``relevo init``, the README, an example or a guide."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from relevo.cli.setup.configuration_text import KEY_FILE, PASSWORD_FILE, configuration_text
from relevo.cli.setup.parameters import LocalCheck, Parameters, Scheme
from relevo.config.tools.generate_peer_config import generate_peer
from tests.deployments.clients import PORTS_ON_NODES, Activity, Client, SessionKind
from tests.deployments.machine import Machine
from tests.deployments.options import add_docker_bridge, authenticated_sync
from tests.deployments.protocols import DnsOverTcp, DnsOverUdp, Http, Resp, RespAtVip, Smtp, Sql
from tests.deployments.routers import add_router_pair
from tests.deployments.servers import Container, Database, Haproxy, Knot, LocalRedis, MailServer, Nginx, Postgres, Redis
from tests.deployments.site import DeploymentSite
from tests.interop.databases.servers import PASSWORD, USER
from tests.processes import write_script
from tests.unit.docs.code_blocks import database_services

ROOT: Final = Path(__file__).parents[2]
NODES_AS_SERVERS: Final = "docs/guides/nodes-as-servers.md"
BUSY: Final = SessionKind("busy session", Activity.REQUESTS)
IDLE: Final = SessionKind("idle session", Activity.IDLE)
DOWNLOAD: Final = SessionKind("download", Activity.DOWNLOADS, Http.download)


def example(name: str) -> str:
    return (ROOT / "examples" / name).read_text()


def documented(page: str, text: str) -> str:
    """Return the first code block of a page that contains a text."""
    blocks = re.findall(r"^```\n(.*?)^```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    return next(block for block in blocks if text in block)


def web_farm(site: DeploymentSite) -> None:
    text = documented("README.md", "virtual_server")
    site.add_balancer(text, front="192.0.2.1")
    site.add_balancer(generate_peer(text, "README.md").text, front="192.0.2.2")
    add_direct_servers(site)


def add_direct_servers(site: DeploymentSite) -> None:
    for number in (11, 12):
        machine = site.add_machine(f"web{number}", front=site.address(number))
        machine.configure(documented("docs/guides/getting-started.md", "arp_ignore"))
        site.servers.append(Nginx(machine))
    site.add_remote_clients("browsers", Http, 80)
    site.sessions = (BUSY, IDLE, DOWNLOAD)


def web_farm_with_mark(site: DeploymentSite) -> None:
    web_farm(site)
    site.replace("virtual_server 192.0.2.80 80", "virtual_server fwmark 1")
    site.unset("protocol")
    site.needs_wide_reset_filter = True
    site.configure_nodes("iptables -t mangle -A PREROUTING -d 192.0.2.80 -p tcp --dport 80 -j MARK --set-mark 1")


def two_node_nat(site: DeploymentSite) -> None:
    for number, name in ((251, "master"), (252, "backup")):
        node = site.add_balancer(example(f"two-node-nat/{name}.conf"), front=site.address(number))
        MailServer(node, "127.0.0.1")
    monitor = site.add_machine("monitor", front=site.address(50))
    for number in (4, 5):
        machine = site.add_machine(f"web{number}", site.vip, front=site.address(number))
        machine.configure(f"ip route add {monitor.address} via {site.vip}")  # a direct reply would not be translated
        site.servers.append(Nginx(machine))
    for number in (6, 7):
        machine = site.add_machine(f"mail{number}", site.vip, front=site.address(number))
        MailServer(machine, machine.address)
    site.needs_wide_reset_filter = True
    site.add_remote_clients("browsers", Http, 80)
    site.add_remote_clients("mail clients", Smtp, 25)
    site.clients.append(Client("monitor", monitor, Http, (site.vip, 80)))
    site.sessions = (BUSY, IDLE, DOWNLOAD)


def two_node_nat_with_mark(site: DeploymentSite) -> None:
    """The web servers have port 0, which stands for every port."""
    two_node_nat(site)
    site.replace(f"virtual_server {site.vip} 80", "virtual_server fwmark 1")
    for server in site.servers:
        site.replace(f"real_server {server.address} 80", f"real_server {server.address} 0")
    site.configure_nodes(f"iptables -t mangle -A PREROUTING -d {site.vip} -p tcp --dport 80 -j MARK --set-mark 1")


def direct_routing_nodes(site: DeploymentSite) -> None:
    """The nodes are the servers of the README. ``backup_only`` keeps a backup from balancing the packets again."""
    text = documented("README.md", "virtual_server")
    for number, own_text in ((11, text), (12, generate_peer(text, "README.md").text)):
        node = site.add_balancer(own_text, front=site.address(number))
        node.configure(documented("docs/guides/getting-started.md", "arp_ignore"))
        node.configure("sysctl -w net.ipv4.vs.backup_only=1")
        site.servers.append(Nginx(node))
    site.add_remote_clients("browsers", Http, 80)
    site.sessions = (BUSY, IDLE)


def router_pair(site: DeploymentSite) -> None:
    add_router_pair(site)
    site.sessions = (BUSY, IDLE, DOWNLOAD)


def dns_hosts(site: DeploymentSite) -> None:
    assert documented(NODES_AS_SERVERS, "DNS_CHECK") in example("two-dns-hosts/dns-1.conf")
    for number in (1, 2):
        node = site.add_balancer(example(f"two-dns-hosts/dns-{number}.conf"), front=site.address(number))
        site.servers.append(Knot(node))
    site.has_source_nat = True
    site.add_remote_clients("TCP resolvers", DnsOverTcp, 53)
    site.add_remote_clients("UDP resolvers", DnsOverUdp, 53)
    site.sessions = (BUSY, IDLE)


def add_serving_nodes(site: DeploymentSite, check: str, port: int) -> list[Machine]:
    """Add a node for each real server of the guide's example with this check, and clients on all of them."""
    text = documented(NODES_AS_SERVERS, "vrrp_instance") + documented(NODES_AS_SERVERS, check)
    site.has_source_nat = True
    site.add_remote_clients("remote clients", Http, port)
    for index, address in enumerate(re.findall(r"real_server (\S+)", text)):
        node = site.add_balancer(text.replace("priority 150", f"priority {150 - 50 * index}"), front=address)
        site.clients.append(Client(f"clients on {node.name}", node, Http, (site.vip, port), ports=PORTS_ON_NODES))
    return [node.machine for node in site.nodes]


def containers(site: DeploymentSite) -> None:
    published, port = map(int, re.search(r"-p (\d+):(\d+)", documented(NODES_AS_SERVERS, "docker run")).groups())
    nodes = add_serving_nodes(site, "HTTP_GET", 80)
    add_docker_bridge(site)
    site.servers += (Container(site, node, published, port) for node in nodes)
    site.sessions = (BUSY, IDLE)


def api_servers(site: DeploymentSite) -> None:
    """nginx without TLS stands for the API server."""
    site.servers += (Nginx(node, 6443) for node in add_serving_nodes(site, "SSL_GET", 8443))
    site.replace("SSL_GET { url { path /readyz }", "HTTP_GET { url { path / }")
    add_kube_proxy(site)
    site.sessions = (BUSY, SessionKind("reader", Activity.READS, Http.watch))


def postgres(site: DeploymentSite) -> None:
    database_pair(site, Postgres)
    # Each connection starts a process, and a user-mode kernel manages only about five per second.
    site.round_s = 2.8
    site.delay_loop_s = 6
    site.replace("user relevo", f"user {USER}")
    site.add_remote_clients("applications", Sql, 5432)
    site.sessions = (
        BUSY,
        SessionKind("transaction", Activity.IDLE, Sql.begin),
        SessionKind("reader", Activity.READS, Sql.listen),
    )


def redis(site: DeploymentSite) -> None:
    database_pair(site, Redis)
    site.add_remote_clients("applications", Resp, 6379)
    site.sessions = (
        BUSY,
        SessionKind("transaction", Activity.IDLE, Resp.begin),
        SessionKind("reader", Activity.READS, Resp.subscribe),
    )


def haproxy_pair(site: DeploymentSite) -> None:
    first = Path(__file__).with_name("haproxy_with_scripts.conf").read_text()
    second = swap_nodes(first).replace("PROXY_1", "PROXY_2").replace("priority 150", "priority 100")
    for number, text in enumerate((first, second), 1):
        site.add_balancer(text, front=site.address(number))
    site.replace("/usr/local/bin/move-address", add_cloud_routing(site))
    add_haproxy(site)


def add_nodes_of_init(site: DeploymentSite, count: int, **parameters: Any) -> list[Machine]:
    addresses = tuple(site.address(number) for number in range(1, count + 1))
    text = configuration_text(Parameters(site.vip, 24, 51, addresses, **parameters)).replace(KEY_FILE, str(site.key))
    # All nodes have the same host name here.
    text = text.replace("global_defs {", "global_defs {\n    router_id ${_INSTANCE}")
    return [site.add_balancer(text, front=address) for address in addresses]


def add_haproxy(site: DeploymentSite) -> None:
    site.servers.append(Nginx(site.add_machine("web", front=site.address(11))))
    for node in site.nodes:
        Haproxy(node.machine, site.servers)
    site.add_remote_clients("browsers", Http, 80)
    site.sessions = (BUSY, IDLE, DOWNLOAD)


def init_with_service(site: DeploymentSite) -> None:
    add_nodes_of_init(site, 3, check=LocalCheck(Scheme.HTTP, 80, "/health"))
    add_haproxy(site)


def init_with_role(site: DeploymentSite) -> None:
    first, second = add_nodes_of_init(site, 2, check=LocalCheck(Scheme.REDIS, 6379, "", has_password=True), role="primary")
    site.replace(PASSWORD_FILE, str(site.write_secret("password", PASSWORD)))
    site.writer = LocalRedis(first)
    site.servers = [site.writer, LocalRedis(second, site.writer)]
    site.add_remote_clients("applications", RespAtVip, 6379)


def init_with_servers(site: DeploymentSite) -> None:
    servers, check = (site.address(11), site.address(12)), LocalCheck(Scheme.HTTP, 80, "/")
    add_nodes_of_init(site, 2, check=check, servers=servers, server_port=80, has_sync_key=site.plane == "ebpf")
    add_direct_servers(site)


def cloud_pair(site: DeploymentSite) -> None:
    """The provider is a script that validates its arguments. The network interface of a node has the name eni-NUMBER."""
    first = documented("docs/guides/local-services.md", "address_provider").replace("eni-0123456789abcdef0", "eni-1")
    for number, text in enumerate((first, swap_nodes(first).replace("eni-1", "eni-2")), 1):
        site.add_balancer(text, front=site.address(number))
    owner = site.directory / "owner"
    owner.touch()
    owner.chmod(0o666)
    script = f"""
        case "$*" in
        "attach eu-west-1 eni-"[12]" {site.vip}") {add_cloud_routing(site)} 192.0.2.${{3#eni-}} && echo $3 >{owner} ;;
        "check eu-west-1 eni-"[12]" "*) [ "$(cat {owner}) $4" = "$3 {site.vip}" ] ;;
        *) exit 2 ;;
        esac"""
    site.replace("/usr/local/bin/aws-address", write_script(site.directory / "aws-address", script))
    site.set("global_defs", "script_user", "nobody")
    site.set("global_defs", "router_id", "${_INSTANCE}")
    add_haproxy(site)


def swap_nodes(text: str) -> str:
    return re.sub(r"(?<=192\.0\.2\.)[12]\b", lambda found: "2" if found[0] == "1" else "1", text)


def database_pair(site: DeploymentSite, kind: type[Database]) -> None:
    """The servers have their own LAN, whose gateway is a second VIP."""
    instance = documented("docs/guides/forwarding-methods.md", "dev eth1").replace("10.0.0.1/24", "10.0.0.254/24")
    instance = instance.replace("interface eth0", "interface eth0\n    priority 150")
    source_group = documented("docs/guides/connection-sync.md", "laddr_group_name").partition("local_address_group")[2]
    text = f"{instance}local_address_group{source_group.partition('virtual_server')[0]}{database_services(kind.kind.keyword)}"
    site.add_balancer(text, front="192.0.2.1", back="10.0.0.251")
    site.add_balancer(generate_peer(text, "databases.md").text, front="192.0.2.2", back="10.0.0.252")
    site.replace("/etc/relevo/check.password", str(site.write_secret("password", PASSWORD)))
    site.set("virtual_server", "laddr_group_name", "vip")
    if site.plane == "ipvs":
        site.replace("lb_kind FULLNAT", "lb_kind NAT")
    elif site.plane == "ebpf":
        authenticated_sync(site)
    site.writer = kind(site.add_machine("db1", "10.0.0.254", back="10.0.0.1"))
    site.servers = [site.writer, kind(site.add_machine("db2", "10.0.0.254", back="10.0.0.2"), site.writer)]


def add_kube_proxy(site: DeploymentSite) -> None:
    """kube-proxy's rules, and one of its services with a client. It uses IPVS where Relevo does."""
    pod = Nginx(site.add_machine("pod", front=site.address(30)))
    site.configure_nodes("""
        iptables -t nat -N KUBE-SERVICES
        iptables -t nat -A PREROUTING -j KUBE-SERVICES
        iptables -t nat -A OUTPUT -j KUBE-SERVICES
        iptables -t nat -A KUBE-SERVICES -d 10.96.0.10 -j MARK --or-mark 0x4000
        iptables -t nat -A POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE
        iptables -A FORWARD -m conntrack --ctstate INVALID -j DROP
        iptables -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    """)
    if site.plane == "ipvs":
        site.configure_nodes(f"""
            sysctl -w net.ipv4.vs.conntrack=1
            ip link add kube-ipvs0 type bridge
            ip address add 10.96.0.10/32 dev kube-ipvs0
            ipvsadm -A -t 10.96.0.10:80 -s rr
            ipvsadm -a -t 10.96.0.10:80 -r {pod.address}:80 -m
        """)
    else:
        site.configure_nodes(f"iptables -t nat -A KUBE-SERVICES -d 10.96.0.10 -j DNAT --to-destination {pod.address}")
    site.clients.append(Client("clients of kube-proxy", site.nodes[0].machine, Http, ("10.96.0.10", 80)))


def add_cloud_routing(site: DeploymentSite) -> str:
    """Let the router ignore ARP for the VIP, and return the script that assigns the VIP to a node."""
    api = site.directory / "api"
    os.mkfifo(api)
    api.chmod(0o666)
    requests = os.fdopen(os.open(api, os.O_RDWR))

    def serve() -> None:
        for address in requests:
            site.router.host.ip(f"route replace {site.vip} via {address}")

    site.router.host.ip(f"route add blackhole {site.vip}")
    threading.Thread(target=serve, daemon=True).start()
    return write_script(site.directory / "move-address", f"echo $1 >{api}")


NODE_EVENTS: Final = ("reload", "restart", "planned_failover", "node_crash")
POOL_EVENTS: Final = (*NODE_EVENTS, "drain", "maintenance", "server_failure")
DATABASE_EVENTS: Final = (*NODE_EVENTS, "writer_drain", "full_server", "switchover", "writer_crash")


@dataclass(frozen=True)
class Deployment:
    build: Callable[[DeploymentSite], None]
    vip: str
    programs: tuple[str, ...]
    events: tuple[str, ...]
    planes: tuple[str, ...] = ("ipvs", "ebpf", "proxy")
    options: tuple[str, ...] = ()
    """The options that the site always has."""
    is_full_only: bool = False
    is_generated: bool = True
    """Whether the site gets generated options and outages. Otherwise only bystanders or mistakes use it."""
    linux: str = ""
    """The user-mode kernel that the site needs."""
    ports: tuple[str, ...] = ("80/tcp",)
    """The ports of the virtual servers, and of the real servers on the nodes."""
    nat_servers: str = ""
    """The subnet of the servers, if the site uses NAT on ``ipvs``."""
    has_direct_routing: bool = False


DEPLOYMENTS: Final = {
    "web": Deployment(web_farm, "192.0.2.80", ("nginx",), POOL_EVENTS, ("ipvs", "ebpf"), has_direct_routing=True),
    "fwmark": Deployment(
        web_farm_with_mark, "192.0.2.80", ("nginx",), POOL_EVENTS, ("ipvs", "ebpf"), options=("sync",), has_direct_routing=True
    ),
    "nat": Deployment(
        two_node_nat,
        "192.168.6.240",
        ("nginx",),
        POOL_EVENTS,
        options=("persistence", "sync"),
        ports=("80/tcp", "25/tcp"),
        nat_servers="192.168.6.0/24",
    ),
    "dns": Deployment(dns_hosts, "192.0.2.53", ("knotd",), POOL_EVENTS, ports=("53/tcp", "53/udp")),
    "api": Deployment(
        api_servers, "192.0.2.80", ("nginx",), POOL_EVENTS, options=("heartbeats", "docker"), ports=("8443/tcp", "6443/tcp")
    ),
    "postgres": Deployment(
        postgres,
        "192.0.2.80",
        ("pg_ctlcluster",),
        DATABASE_EVENTS,
        options=("heartbeats",),
        ports=("5432/tcp",),
        nat_servers="10.0.0.0/24",
    ),
    "redis": Deployment(
        redis,
        "192.0.2.80",
        ("redis-server",),
        DATABASE_EVENTS,
        options=("heartbeats",),
        ports=("6379/tcp",),
        nat_servers="10.0.0.0/24",
    ),
    "haproxy": Deployment(haproxy_pair, "192.0.2.80", ("nginx", "haproxy", "curl"), (*NODE_EVENTS, "tracker_failure"), ("none",)),
    "containers": Deployment(
        containers,
        "192.0.2.80",
        ("nginx", "haproxy"),
        POOL_EVENTS,
        options=("docker",),
        is_full_only=True,
        ports=("80/tcp", "8080/tcp"),
    ),
    "nat-fwmark": Deployment(
        two_node_nat_with_mark,
        "192.168.6.240",
        ("nginx",),
        POOL_EVENTS,
        ("ipvs",),
        is_generated=False,
        ports=("80/tcp", "25/tcp"),
        nat_servers="192.168.6.0/24",
    ),
    "dr-nodes": Deployment(
        direct_routing_nodes,
        "192.0.2.80",
        ("nginx",),
        POOL_EVENTS,
        ("ipvs",),
        ("sync",),
        is_generated=False,
        has_direct_routing=True,
    ),
    "init-service": Deployment(init_with_service, "192.0.2.80", ("nginx", "haproxy"), (), ("none",), is_generated=False),
    "init-role": Deployment(init_with_role, "192.0.2.80", ("redis-server",), (), ("none",), is_generated=False),
    "init-servers": Deployment(init_with_servers, "192.0.2.80", ("nginx",), (), ("ipvs", "ebpf"), is_generated=False),
    "cloud": Deployment(cloud_pair, "192.0.2.80", ("nginx", "haproxy"), (), ("none",), is_generated=False),
    "routers": Deployment(router_pair, "192.0.2.80", ("nginx",), NODE_EVENTS, ("none",), is_generated=False, linux="recent"),
}
