"""Health checks that need more than a socket: commands and files, which only the supervisor can access, and ICMP echo."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.host.network.ping_group_range import SETTING
from relevo.model.snapshot import Snapshot
from tests.conftest import program
from tests.processes import write_script
from tests.support.site import Node
from tests.unit.probes.certificates import self_signed

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

CONF = """
global_defs {{
    data_plane memory
}}
track_file load {{
    file {directory}/number
}}
virtual_server 192.0.2.1 80 {{
    protocol TCP
    delay_loop 0.2
    real_server 127.0.0.2 80 {{
        weight 10
        MISC_CHECK {{
            misc_path "{directory}/check x"
            misc_dynamic
        }}
        FILE_CHECK {{
            track_file load
        }}
        PING_CHECK {{
        }}
    }}
}}
"""


TLS_CONF = """
global_defs {{
    data_plane memory
}}
SSL {{
    ca {directory}/certificate.pem
    certificate {directory}/certificate.pem
    key {directory}/key.pem
}}
virtual_server 192.0.2.1 443 {{
    protocol TCP
    delay_loop 0.2
    alpha
    real_server 127.0.0.2 443 {{
        weight 10
        SSL_GET {{
            retry 0
            virtualhost localhost
            url {{
                path /
                regex ^hel+o$
            }}
        }}
    }}
}}
"""
NGINX = """
daemon off;
user root;
pid {directory}/nginx.pid;
events {{}}
http {{
    access_log off;
    server {{
        listen 127.0.0.2:443 ssl;
        ssl_certificate {directory}/server.pem;
        ssl_certificate_key {directory}/server.key;
        ssl_client_certificate {directory}/server.pem;
        ssl_verify_client on;
        location / {{ return 200 hello; }}
    }}
}}
"""


def write(node: Node, name: str, value: int) -> None:
    (node.directory / f"{name}.new").write_text(f"{value}\n")
    os.replace(node.directory / f"{name}.new", node.directory / name)


def wait_for_weight(node: Node, weight: int | None) -> None:
    """Wait until the only server has this weight in the data plane or, for ``None``, until it is removed."""

    def weights(snapshot: Snapshot) -> list[int | None]:
        return [server.weight if server.in_plane else None for server in snapshot.balancer.servers]

    node.wait_for(lambda snapshot: weights(snapshot) == [weight], 20.0)


def results(snapshot: Snapshot) -> dict[str, str]:
    return {check.kind: check.last_result for check in snapshot.balancer.servers[0].checks}


def start_nginx(node: Node) -> None:
    """Run nginx with client certificate verification. Initially, nginx and the checks use the same certificate."""
    for previous, name in zip(self_signed(node.directory), ("server.pem", "server.key"), strict=True):
        (node.directory / name).write_bytes(Path(previous).read_bytes())
    (node.directory / "nginx.conf").write_text(NGINX.format(directory=node.directory))
    node.host.start([program("nginx"), "-e", node.directory / "nginx.log", "-c", node.directory / "nginx.conf"])


def test_misc_file_and_ping_checks_set_server_state_and_weight(node: Node) -> None:
    echo_range = SETTING.read_text()
    write_script(node.directory / "check", f"exit $(cat {node.directory}/status)")
    write(node, "status", 0)
    write(node, "number", 0)
    node.start_with(CONF.format(directory=node.directory))
    wait_for_weight(node, 10)
    node.wait_for(lambda snapshot: results(snapshot) == {"MISC_CHECK": "ok", "FILE_CHECK": "0", "PING_CHECK": "ok"}, 20.0)
    for name, value, weight in (
        ("number", 5, 15),
        ("status", 22, 25),  # sets weight 20, ten more than configured
        ("status", 1, None),
        ("status", 0, 15),
        ("number", -(2**31), None),
        ("number", -20, 0),
    ):
        write(node, name, value)
        wait_for_weight(node, weight)
    node.stop()
    assert "Traceback" not in node.log()
    assert SETTING.read_text() == echo_range


def test_sandboxed_balancer_gets_certificates_and_the_regex_library(node: Node) -> None:
    node.start_with(TLS_CONF.format(directory=node.directory))
    start_nginx(node)
    node.wait_for(lambda snapshot: snapshot.balancer.servers, 20.0)
    node.run("reload")  # the files did not exist at startup
    wait_for_weight(node, 10)
    assert node.snapshot().balancer.servers[0].checks[0].certificate.name == "localhost"
    self_signed(node.directory)  # a different CA
    node.run("reload")
    wait_for_weight(node, None)
    assert "certificate" in results(node.snapshot())["SSL_GET"]
    node.stop()
    assert "Traceback" not in node.log()
