"""Each node's configuration: the file of ``relevo init`` with the guides' changes, or its usual keepalived equivalent."""

from __future__ import annotations

import re
from functools import cache
from typing import Final

from msgspec.structs import replace

from relevo.cli.setup.configuration_text import KEY_FILE, configuration_text
from relevo.cli.setup.parameters import LocalCheck, Parameters, Scheme
from relevo.config import compile_text
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.model import Configuration
from relevo.model.auth_hmac import MIN_KEY
from relevo.model.subnet_interface import HostAddress
from tests.sim.recommended_differential.generate import Kind, Site

VIP: Final = "192.0.2.80"
GATEWAY: Final = "192.0.2.254"
LINK: Final = "eth0"
INSTANCE: Final = "VI_1"

_SCRIPT_0_4: Final = """\
vrrp_script service {
    HTTP_GET {
        connect_port 80
        url {
            path /health
        }
    }
    interval 0.2
    timeout 0.7
    passes_on all_nodes
}
"""
_PROVIDER: Final = """\
    address_provider {
        attach_script "/usr/local/bin/address attach"
        check_script "/usr/local/bin/address check"
    }
"""
_KEEPALIVED: Final = """\
global_defs {{
    extensions off
}}
{script}
vrrp_instance VI_1 {{
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority {priority}
    advert_int 1
    nopreempt
    virtual_ipaddress {{
        192.0.2.80/24
    }}
    {tracking}
{unicast}}}
"""
_CURL: Final = """\
vrrp_script service {
    script "/usr/bin/curl -fs http://127.0.0.1/health"
    interval 2
    timeout 2
    fall 2
    rise 2
}
"""


def address(host: int) -> str:
    return f"192.0.2.{host}"


@cache
def configuration(site: Site, node: str, *, is_keepalived: bool) -> Configuration:
    index = site.nodes.index(node)
    text = (_keepalived_text if is_keepalived else _recommended_text)(site, index)
    own = HostAddress(LINK, address(site.hosts[index]), 24)
    compiled = compile_text(text, node, environment=HostEnvironment(addresses=lambda: [own]))
    errors = [each.message for each in compiled.diagnostics if each.severity.name == "ERROR"]
    assert not errors, errors
    return compiled.configuration


def _recommended_text(site: Site, index: int) -> str:
    parameters = Parameters(VIP, 24, 51, tuple(map(address, site.hosts)), check=LocalCheck(Scheme.HTTP, 80, "/health"))
    if site.kind in (Kind.SERVERS, Kind.SYNCED_SERVERS):
        parameters = Parameters(VIP, 24, 51, parameters.nodes, servers=("192.0.2.11", "192.0.2.12"), server_port=80)
    if site.kind is Kind.DATABASE:
        parameters = replace(parameters, check=LocalCheck(Scheme.HTTP, 8008, "/primary"), role="primary")
    text = configuration_text(parameters).replace(f"key 1 file:{KEY_FILE}", f"key 1 {'k' * MIN_KEY}")
    if site.kind is Kind.SERVICE_0_4:
        text = _replaced(text, r"^vrrp_script .*?^}\n", _SCRIPT_0_4)
        text = _replaced(text, r"^    auth_hmac .*?^    }\n", "")
    if site.kind is Kind.SERVERS:
        text = _replaced(text, r"^    lvs_sync_daemon .*?\n", "")
    if site.kind is Kind.PROVIDER:
        text = _replaced(text, r"^vrrp_script .*?^}\n", "")
        text = _replaced(text, r"^    track_script .*?reset_connections\n", _unicast(site, index) + _PROVIDER)
    if len(set(site.priorities)) > 1:
        text = _replaced(text, r"^    nopreempt\n", f"    nopreempt\n    priority {site.priorities[index]}\n")
    return text


def _keepalived_text(site: Site, index: int) -> str:
    """The virtual servers are omitted, because keepalived's VRRP does not depend on them."""
    script, tracking = (_CURL, "track_script {\n        service\n    }") if site.has_service else ("", "")
    unicast = _unicast(site, index) if site.kind is Kind.PROVIDER else ""
    return _KEEPALIVED.format(script=script, tracking=tracking, unicast=unicast, priority=site.priorities[index])


def _unicast(site: Site, index: int) -> str:
    own = site.hosts[index]
    peers = "".join(f"        {address(host)}\n" for host in site.hosts if host != own)
    return f"    unicast_src_ip {address(own)}\n    unicast_peer {{\n{peers}    }}\n"


def _replaced(text: str, pattern: str, replacement: str) -> str:
    text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE | re.DOTALL)
    assert count == 1, f"the file of relevo init has {count} matches for {pattern}"
    return text
