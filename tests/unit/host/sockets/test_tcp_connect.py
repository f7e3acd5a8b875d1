"""TLS settings and protocol errors of outgoing connections."""

import asyncio
import os
import ssl
import subprocess
import sys
from pathlib import Path

import h11
import pytest

from relevo.host.sockets.http_client import request
from relevo.host.sockets.tcp_connect import verifying_context
from tests.conftest import program
from tests.unit.probes.certificates import self_signed


def test_strict_x509_verification_is_disabled(monkeypatch, tmp_path):
    def strict(*_, make=ssl.create_default_context, **named):
        context = make(**named)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    certificate, _ = self_signed(Path(tmp_path))
    for ca_file in ("", certificate):
        assert not verifying_context(ca_file).verify_flags & ssl.VERIFY_X509_STRICT
        assert verifying_context(ca_file).verify_mode is ssl.CERT_REQUIRED


@pytest.mark.parametrize("content", [None, "no certificate"])
def test_invalid_ca_file_is_named_in_the_error(tmp_path, content):
    file = tmp_path / "ca.pem"
    if content is not None:
        file.write_text(content)

    async def fetch():
        async with request("https://127.0.0.1/", ca_file=str(file)):
            pass

    with pytest.raises(ValueError, match=r"ca\.pem: "):
        asyncio.run(fetch())


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_protocol_mismatch_suggests_the_other_scheme(scheme):
    async def respond(reader, writer):
        await reader.read(1)
        writer.write(b"220 mail.example\r\n" if scheme == "https" else b"\x15\x03\x01\x00\x02\x02F\r\n\r\n")
        writer.close()

    async def fetch():
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        async with server, request(f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}/"):
            pass

    other = "with HTTP: check whether the URL should use https" if scheme == "http" else "with TLS: check .* should use http:"
    with pytest.raises((ValueError, h11.RemoteProtocolError), match=other):
        asyncio.run(fetch())


OPENSSL_CNF = "openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n"
OFFERED = """
from relevo.host.sockets.tcp_connect import verifying_context
context = verifying_context()
print(":".join(suite["name"] for suite in context.get_ciphers()), context.security_level, context.minimum_version.name)
"""


@pytest.mark.parametrize(
    ("suites", "level", "written", "oldest"), [("DEFAULT", 0, "TLSv1", "TLSv1"), ("ECDHE+AESGCM", 3, "TLSv1.3", "TLSv1_3")]
)
def test_ciphers_and_versions_follow_openssl_cnf(tmp_path, suites, level, written, oldest):
    """Runs in a separate process, because OpenSSL reads the file only once."""
    (tmp_path / "cnf").write_text(f"{OPENSSL_CNF}CipherString = {suites}:@SECLEVEL={level}\nMinProtocol = {written}\n")

    def words_of(*command):
        environment = {**os.environ, "OPENSSL_CONF": str(tmp_path / "cnf")}
        return subprocess.run(command, env=environment, check=True, capture_output=True, text=True, timeout=60).stdout.split()

    assert words_of(sys.executable, "-Werror", "-c", OFFERED) == [*words_of(program("openssl"), "ciphers"), str(level), oldest]
