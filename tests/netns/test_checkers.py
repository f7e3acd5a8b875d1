"""Health checks that need more than a socket: commands and files, which only the supervisor can access, and ICMP echo."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.host.network.ping_group_range import SETTING
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink
from tests.conftest import program
from tests.netns.conftest import daemon_command
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import self_signed

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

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


class Daemon:
    """A daemon with one real server in a network namespace, and the files that its checks use."""

    def __init__(self, directory: Path, text: str) -> None:
        self.directory = directory
        self._server: subprocess.Popen[bytes] | None = None
        self._spaces = NetworkNamespaces()
        self._spaces.create("here")
        directory.chmod(0o755)
        (directory / "check").write_text(f"#!/bin/sh\nexit $(cat {directory}/status)\n")
        (directory / "check").chmod(0o755)
        self.write("status", 0)
        self.write("number", 0)
        (directory / "conf").write_text(text.format(directory=directory))
        with self._spaces.inside("here"), netlink() as ip:
            bring_up(ip, "lo")
            self.before = SETTING.read_text()
            self._process = subprocess.Popen(daemon_command(directory), stderr=(directory / "log").open("w"))

    def serve_pages(self) -> None:
        """Run nginx with client certificate verification. Initially, nginx and the checks use the same certificate."""
        certificate, key = self_signed(self.directory)
        for previous, name in ((certificate, "server.pem"), (key, "server.key")):
            (self.directory / name).write_bytes(Path(previous).read_bytes())
        (self.directory / "nginx.conf").write_text(NGINX.format(directory=self.directory))
        with self._spaces.inside("here"):
            argv = [program("nginx"), "-e", str(self.directory / "nginx.log"), "-c", str(self.directory / "nginx.conf")]
            self._server = subprocess.Popen(argv)

    def reload(self) -> None:
        argv = [sys.executable, "-m", "relevo", "reload", "--run-dir", str(self.directory / "run")]
        subprocess.run(argv, capture_output=True, timeout=20, check=True)

    def write(self, name: str, value: int) -> None:
        (self.directory / f"{name}.new").write_text(f"{value}\n")
        os.replace(self.directory / f"{name}.new", self.directory / name)

    def server(self) -> dict[str, Any]:
        try:
            return msgspec.to_builtins(send_request(self.directory / "run", schema.Status()).balancer.services[0].servers[0])
        except (ControlError, IndexError):
            return {}

    def await_weight(self, weight: int | None) -> None:
        """Wait until the server has this weight in the data plane or, for ``None``, until it is removed."""
        wait_until(lambda: self._weight() == (-1 if weight is None else weight), 20.0, f"weight {weight}: {self.server()}")

    def _weight(self) -> int:
        server = self.server()
        return -2 if not server or server["in_plane"] is None else (server["weight"] if server["in_plane"] else -1)

    def stop(self) -> str:
        self._process.terminate()
        self._process.wait(30)
        return (self.directory / "log").read_text()

    def echo_range(self) -> str:
        with self._spaces.inside("here"):
            return SETTING.read_text()

    def close(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()
        if self._server is not None:
            self._server.terminate()
            self._server.wait(10)
        self._spaces.close()


@pytest.fixture
def daemon(request: pytest.FixtureRequest) -> Iterator[Daemon]:
    with tempfile.TemporaryDirectory(prefix="r-") as made:
        running = Daemon(Path(made), getattr(request, "param", CONF))
        yield running
        running.close()


def test_misc_file_and_ping_checks_set_server_state_and_weight(daemon: Daemon) -> None:
    daemon.await_weight(10)
    wait_until(
        lambda: (
            {each["kind"]: each["last_result"] for each in daemon.server()["checks"]}
            == {"MISC_CHECK": "ok", "FILE_CHECK": "0", "PING_CHECK": "ok"}
        ),
        20.0,
        "every check has passed",
    )
    daemon.write("number", 5)
    daemon.await_weight(15)
    daemon.write("status", 22)  # sets weight 20, ten more than configured
    daemon.await_weight(25)
    daemon.write("status", 1)
    daemon.await_weight(None)
    daemon.write("status", 0)
    daemon.await_weight(15)
    daemon.write("number", -(2**31))
    daemon.await_weight(None)
    daemon.write("number", -20)
    daemon.await_weight(0)
    log = daemon.stop()
    assert "Traceback" not in log
    assert daemon.echo_range() == daemon.before


@pytest.mark.parametrize("daemon", [TLS_CONF], indirect=True)
def test_sandboxed_balancer_gets_certificates_and_the_regex_library(daemon: Daemon) -> None:
    daemon.serve_pages()
    wait_until(daemon.server, 20.0, "the daemon responds")
    daemon.reload()  # the files did not exist at startup
    daemon.await_weight(10)
    assert daemon.server()["checks"][0]["certificate"]["name"] == "localhost"
    self_signed(daemon.directory)  # a different CA
    daemon.reload()
    daemon.await_weight(None)
    assert "certificate" in daemon.server()["checks"][0]["last_result"]
    assert "Traceback" not in daemon.stop()
