"""SSL_GET against ``openssl s_server`` with old and new cipher suites, keys and TLS versions, compared with keepalived.

``genhash`` runs keepalived's checker once, without IPVS. Both checkers run in separate processes, because OpenSSL reads its
configuration only once.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import free_ports, program

pytestmark = pytest.mark.slow

ADDRESS = "127.0.44.1"
PAGE = b"HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\nup\n"
SERVERS = {
    "TLS 1.3": "-tls1_3",
    "forward secrecy": "-tls1_2 -cipher ECDHE-RSA-AES256-GCM-SHA384",
    "key exchange by RSA": "-tls1_2 -cipher AES256-GCM-SHA384",
    "SHA-1": "-tls1_2 -cipher ECDHE-RSA-AES256-SHA",
    "key exchange by RSA, and SHA-1": "-tls1_2 -cipher AES128-SHA",
    "a key of 1024 bits": "-tls1_2 -cert short.pem -cipher ECDHE-RSA-AES128-SHA:@SECLEVEL=0",
    "signatures by SHA-1": "-tls1_2 -sigalgs RSA+SHA1 -cipher ECDHE-RSA-AES128-SHA:@SECLEVEL=0",
    "Camellia": "-tls1_2 -cipher CAMELLIA128-SHA",
    "no encryption": "-tls1_2 -cipher NULL-SHA256:@SECLEVEL=0",
    "TLS 1.1": "-tls1_1 -cipher DEFAULT:@SECLEVEL=0",
    "TLS 1.0": "-tls1 -cipher DEFAULT:@SECLEVEL=0",
}
OPENSSL_CNF = "openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n"
HARDENED = "CipherString = ECDHE+AESGCM:@SECLEVEL=3\nMinProtocol = TLSv1.3"
LENIENT = "CipherString = DEFAULT:@SECLEVEL=0"


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Start the servers; yield the port of each."""
    openssl, directory = program("openssl"), tmp_path_factory.mktemp("servers")
    (directory / "page").write_bytes(PAGE)
    for file, bits in (("usual.pem", 2048), ("short.pem", 1024)):
        request = f"req -x509 -newkey rsa:{bits} -nodes -keyout {file} -out {file} -subj /CN=server"
        subprocess.run([openssl, *request.split()], cwd=directory, check=True, capture_output=True, timeout=60)
    by_name = dict(zip(SERVERS, free_ports(len(SERVERS)), strict=True))
    with contextlib.ExitStack() as running:
        for name, port in by_name.items():
            command = [openssl, "s_server", "-accept", f"{ADDRESS}:{port}", "-HTTP", "-cert", "usual.pem", *SERVERS[name].split()]
            server = running.enter_context(
                subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            )
            running.callback(server.kill)
            assert server.stdout is not None
            assert b"ACCEPT\n" in server.stdout, f"the server for {name} did not start"
        yield by_name


def output_of(command: list[str], settings: str, directory: Path) -> str:
    (directory / "openssl.cnf").write_text(f"{OPENSSL_CNF}{settings}\n")
    environment = {**os.environ, "OPENSSL_CONF": str(directory / "openssl.cnf")}
    return subprocess.run(command, env=environment, check=False, capture_output=True, text=True, timeout=60).stdout


def read_by_relevo(ports: dict[str, int], settings: str, directory: Path) -> dict[str, str]:
    """Return the digest of the page of each server that Relevo's check can read."""
    urls = {f"https://{ADDRESS}:{port}/page": name for name, port in ports.items()}
    lines = output_of([sys.executable, "-m", "relevo", "digest", *urls], settings, directory).splitlines()
    return {urls[url]: digest for digest, url in map(str.split, lines)}


def read_by_keepalived(ports: dict[str, int], settings: str, directory: Path) -> dict[str, str]:
    command = [program("genhash"), "-S", "-s", ADDRESS, "-u", "/page", "-p"]
    outputs = {name: output_of([*command, str(port)], settings, directory) for name, port in ports.items()}
    return {name: digest[0] for name, output in outputs.items() if (digest := re.search(r"\b[0-9a-f]{32}\b", output))}


@pytest.mark.parametrize("settings", ["", HARDENED], ids=["default", "hardened"])
def test_same_servers_pass_with_the_same_digest_as_in_keepalived(ports: dict[str, int], settings: str, tmp_path: Path) -> None:
    theirs = read_by_keepalived(ports, settings, tmp_path)
    assert "key exchange by RSA" in theirs
    assert "no encryption" not in theirs
    assert read_by_relevo(ports, settings, tmp_path) == theirs


def test_old_tls_versions_pass_if_the_system_configuration_allows_them(ports: dict[str, int], tmp_path: Path) -> None:
    assert set(SERVERS) - set(read_by_relevo(ports, LENIENT, tmp_path)) == {"Camellia", "no encryption"}
