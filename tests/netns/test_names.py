"""Every command that takes a name accepts every name that any output prints.

The names are extracted from a running daemon's output with regular expressions, independently of Relevo's own naming code.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from relevo.cli.connections import connections
from relevo.cli.events import events
from relevo.cli.explain import explain
from relevo.cli.failover import failover
from relevo.cli.server import server
from relevo.cli.status import status
from relevo.cli.trace import trace
from relevo.web.prometheus_metrics import exposition
from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONF = """
global_defs {{
    data_plane memory
    notification_email {{
        root@example.org
    }}
    smtp_server 127.0.0.1 {closed}
    smtp_alert
}}
vrrp_sync_group VG_1 {{
    group {{
        VI_1
    }}
}}
vrrp_instance VI_1 {{
    interface lo
    vrrp_transport udp 3119
    unicast_src_ip 127.0.7.61
    unicast_peer {{
        127.0.7.62
    }}
    version 3
    advert_int 0.05
    virtual_router_id 9
    virtual_ipaddress {{
        127.0.7.69
    }}
}}
virtual_server_group shop {{
    192.0.2.1 80
    192.0.2.1 443
}}
"""
SERVICES = {
    "group shop": ("TCP", "10.0.0.1 0"),
    "192.0.2.2 53": ("UDP", "10.0.0.2 53"),
    "2001:db8::1 80": ("TCP", "2001:db8:1::3 80"),
    "fwmark 5": ("TCP", "10.0.0.4 80"),
    "fwmark 6": ("TCP", "2001:db8:1::5 80"),
}
SERVICE = """
virtual_server {name} {{
    protocol {protocol}
    lb_kind DR
    delay_loop 1
    {more}
    real_server {server} {{
    }}
}}
"""

_ADDRESS = r"(?:(?:192\.0\.2|10\.0\.0)\.\d+|2001:db8:[0-9a-f:]+|127\.0\.7\.69)"
_END = rf"(?:\[{_ADDRESS}\]:(?:tcp:|udp:)?\d+|{_ADDRESS}(?::\d+)?)"
_SERVICE = rf"(?:(?:TCP |UDP )?{_END}|\[shop\](?::0)?|shop|(?:FWM|mark) \d+(?: IPv6)?)"
NAME_PATTERNS = (_SERVICE, _END, rf"{_END} of (?:VS )?{_SERVICE}", r"\(?VI_1\)?", r"VRRP_Group\(VG_1\)|(?:group )?VG_1")
SORRY = "10.0.0.9"


@pytest.fixture
def node(node: Node) -> Iterator[Node]:
    """A running node. Its mail server refuses connections, so the emails stay in the spool."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        text = CONF.format(closed=closed.getsockname()[1])
        for name, (protocol, real) in SERVICES.items():
            more = {"192.0.2.2 53": f"sorry_server {SORRY} 53", "fwmark 6": "ip_family inet6"}.get(name, "")
            text += SERVICE.format(name=name, protocol=protocol, server=real, more=more)
        node.start_with(text)
        node.wait_for_log("Entering MASTER", 20)
        yield node


@pytest.mark.full
def test_every_command_accepts_the_names_in_any_output(node: Node) -> None:
    def run(command, *words):
        done = CliRunner().invoke(command, [*words, "--run-dir", str(node.run_dir)])
        accepted = (
            isinstance(done.exception, SystemExit | None)
            and done.exit_code != 2
            and "no instance or server is named" not in done.output
        )
        return done.output if accepted else ""

    servers = ",".join(real.split()[0] for _, real in SERVICES.values())
    printed = [run(server, "all", servers, "maint"), run(status), run(status, "-j"), run(server, "all", servers, "ready")]

    def mails() -> str:
        return "\n".join(file.read_text(errors="replace") for file in (node.state_dir / "mail").glob("*.mail"))

    wait_until(lambda: len(re.findall("Realserver .* - UP", mails())) == len(SERVICES), 20, "the emails are queued")
    printed += [mails(), node.log(), run(status), run(events), run(events, "-j")]
    printed.append(exposition(node.snapshot(), keepalived=True).decode())
    names = {name for text in printed for pattern in NAME_PATTERNS for name in re.findall(pattern, text)}
    names = {name for name in names if name.count("(") == name.count(")")}
    assert names >= {"[shop]:0", "TCP 192.0.2.1:443", "FWM 5", "mark 6", "[2001:db8::1]:tcp:80", "[10.0.0.1]:tcp:0", "(VI_1)"}
    assert names >= {f"[{SORRY}]:udp:53", "10.0.0.4:0 of mark 5", "VRRP_Group(VG_1)"}

    calls = [(command, name) for name in names for command in (explain, status, events)]
    for name in names:
        is_ipv6 = "2001:" in name or name.endswith((" 6", "IPv6"))
        if "VI_1" in name or "VG_1" in name:
            calls.append((failover, name, "--back"))
        elif re.match(r"\[?(10\.|2001:db8:1:)", name):
            calls += [(connections, "--server", name)] + [(server, "all", name, "ready")] * (SORRY not in name)
        elif not re.fullmatch(_ADDRESS, name):  # a bare address does not identify one service
            of_service = "10.0.0.1" if "shop" in name or "192.0.2.1" in name else "10.0.0.2" if "192.0.2.2" in name else ""
            of_service = of_service or ("2001:db8:1::3" if "2001:" in name else "2001:db8:1::5" if is_ipv6 else "10.0.0.4")
            calls += [(server, name, of_service, "ready"), (trace, "2001:db8:2::1" if is_ipv6 else "198.51.100.7", name)]
            calls += [(connections, "--virtual", name)] * (not name.startswith(("mark", "FWM")))  # connections have no mark
    assert sorted((command.name, *words) for command, *words in calls if not run(command, *words)) == []
