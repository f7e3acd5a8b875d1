"""Writes the ``keepalived.conf`` of a new cluster. It names no interface, host or priority, so all nodes have the same text."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from relevo.cli.setup.parameters import DEFAULT_PORTS, LocalCheck, Parameters, Scheme
from relevo.model.checks import PRIMARY

KEY_FILE: Final = "/etc/relevo/cluster.key"
PASSWORD_FILE: Final = "/etc/relevo/check.password"  # noqa: S105 - a path
TRACKER: Final = "service"
SYNC_GROUPS: Final = {4: "224.0.0.81", 6: "ff02::81"}
_CHECK_KEYWORDS: Final = {
    Scheme.HTTP: "HTTP_GET",
    Scheme.HTTPS: "SSL_GET",
    Scheme.TCP: "TCP_CHECK",
    Scheme.POSTGRESQL: "PGSQL_CHECK",
    Scheme.MYSQL: "MYSQL_CHECK",
    Scheme.REDIS: "REDIS_CHECK",
}

_HEADER: Final = """\
# All nodes have this file. To change it, edit it on one node, and run:
#     sudo relevo reload --all-nodes --copy

global_defs {{
    # The nodes exchange heartbeats, for a fast failover and a common status.
    directors {nodes}
    directors_key file:{key_file}
{sync}}}

"""
_SYNC: Final = """\
    # Established connections survive a failover.
    lvs_sync_daemon inst VI_1 group {group}
"""
_TRACKER: Final = """\
# The VIP follows a node on which this check passes.
vrrp_script {name} {{
{settings}
}}

"""
_INSTANCE: Final = """\
# The interface is the one on the subnet of the VIP.
vrrp_instance VI_1 {{
    virtual_router_id {router_id}
    # A node that returns leaves the VIP where it is.
    nopreempt
    # Only a host with the key can take part in the election. The clocks of the nodes need not agree.
    auth_hmac {{
        key 1 file:{key_file}
        active_key 1
        anti_replay monotonic
    }}
    virtual_ipaddress {{
{addresses}
    }}
{tracking}}}
"""
_TRACKING: Final = f"""\
    track_script {{
        {TRACKER}
    }}
    # When the VIP moves, waiting clients receive a reset, and reconnect.
    reset_connections
"""
_SERVICE: Final = """
# Direct routing: each server has the VIP on lo, and does not announce it.
virtual_server {vip} {port} {{
    protocol TCP
    lb_algo wrr
    lb_kind DR
    # The clients of a failed server receive a reset, and reconnect.
    reset_connections
{settings}
}}
"""


def configuration_text(parameters: Parameters) -> str:
    """The parameters must have been validated."""
    nodes = sorted(parameters.nodes, key=lambda node: int(ip_address(node)))  # so that init can be repeated on any node
    sync = _SYNC.format(group=SYNC_GROUPS[ip_address(parameters.vip).version]) if parameters.servers else ""
    if parameters.has_sync_key:
        sync += f"    lvs_sync_key file:{KEY_FILE}\n"
    text = _HEADER.format(nodes=" ".join(nodes), key_file=KEY_FILE, sync=sync)
    if parameters.check is not None and not parameters.servers:
        text += _TRACKER.format(name=TRACKER, settings=_indented(_tracker_settings(parameters.check, parameters.role), 1))
    text += _INSTANCE.format(
        router_id=parameters.router_id,
        key_file=KEY_FILE,
        addresses=_indented(_addresses(parameters), 2),
        tracking="" if parameters.servers else _TRACKING,
    )
    if parameters.servers:
        settings = _indented(_service_settings(parameters), 1)
        text += _SERVICE.format(vip=parameters.vip, port=parameters.server_port, settings=settings)
    return text


def router_id_in(text: str) -> int | None:
    """Return the router ID that an earlier run has selected."""
    match = re.search(r"^    virtual_router_id ([0-9]{1,3})$", text, re.MULTILINE)
    return int(match[1]) if match else None


def _tracker_settings(check: LocalCheck, role: str) -> list[str]:
    lines = _check_block(check, role)
    if check.scheme is Scheme.HTTPS:  # a TLS handshake takes more CPU time
        lines += ["interval 0.5", "timeout 2"]
    elif role or check.scheme.is_database:
        lines.append("interval 0.2")
    else:
        lines += ["interval 0.2", "timeout 0.7"]
    return [*lines, f"passes_on {'one_node' if role else 'all_nodes'}"]


def _service_settings(parameters: Parameters) -> list[str]:
    check, role = parameters.check or LocalCheck(Scheme.TCP, parameters.server_port, ""), parameters.role
    lines = ["delay_loop 1", "connect_timeout 2"] if role else ["delay_loop 2"]
    if role == PRIMARY:
        lines += ["# Clients are never sent to two servers.", "single_writer"]
    if role == PRIMARY and check.scheme is Scheme.REDIS:
        lines += ["# A restarted server reports itself as primary until Sentinel demotes it.", "rise 3"]
    elif role == PRIMARY and check.scheme.is_http:
        lines.append("delay_before_retry 0.2")
    servers = (f"real_server {address} {parameters.server_port}" for address in parameters.servers)
    return [*lines, *_check_block(check, role, parameters.server_port), *servers]


def _check_block(check: LocalCheck, role: str, default_port: int = 0) -> list[str]:
    settings = [] if check.port == default_port else [f"connect_port {check.port}"]
    if check.scheme.is_http:
        settings += _http_settings(check)
    elif check.scheme.is_database:
        values = {"user": check.user, "password_file": check.has_password and PASSWORD_FILE, "database": check.path, "role": role}
        settings += (f"{keyword} {value}" for keyword, value in values.items() if value)
    return [f"{_CHECK_KEYWORDS[check.scheme]} {{", *(f"    {line}" for line in settings), "}"]


def _http_settings(check: LocalCheck) -> Iterator[str]:
    yield from ("url {", f"    path {check.path}", "}")
    if check.host == "localhost":
        yield "virtualhost localhost" if check.port == DEFAULT_PORTS[check.scheme] else f"virtualhost localhost:{check.port}"
    if check.host == "localhost" and check.scheme is Scheme.HTTPS:
        yield "enable_sni"
    if check.scheme is Scheme.HTTPS:
        yield from ("# A certificate is not valid for the address that the check uses.", "verify off")


def _addresses(parameters: Parameters) -> list[str]:
    vip = f"{parameters.vip}/{parameters.prefix_length}"
    if not parameters.is_ipv6:
        return [vip]
    # The first address must be link-local (RFC 9568 §5.2.9). That of the virtual MAC address is unique with the router ID.
    link_local = f"fe80::200:5eff:fe00:2{parameters.router_id:02x}/64"
    comment = "# With preferred_lft 0, the node does not use these addresses for its own connections."
    return [comment, f"{link_local} preferred_lft 0", f"{vip} preferred_lft 0"]


def _indented(lines: list[str], levels: int) -> str:
    return textwrap.indent("\n".join(lines), "    " * levels)
