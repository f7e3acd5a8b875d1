"""Certificates in TLS checks: server certificates are verified if configured, and the client certificate is sent."""

from __future__ import annotations

import asyncio
import codecs
import os
import socket
import ssl
import subprocess
import time
from pathlib import Path
from typing import Final

import pytest

from relevo.daemon.web.worker import read_files
from relevo.fsm.check import Result
from relevo.host.files.health_check_files import TlsFiles, read_tls_files
from relevo.model import Configuration, Endpoint, HttpCheck, Protocol, RealServer, Url, VirtualServer
from relevo.model.discovery import ANY
from relevo.model.server_states import Failure
from relevo.model.tls import TlsClient
from relevo.model.web import Web
from relevo.probes import tls
from relevo.probes.tls import TlsContexts
from relevo.wire.certificate import decode
from tests.conftest import program
from tests.support.run_probe import run_probe
from tests.unit.probes.certificates import DAY, self_signed
from tests.unit.probes.misbehaving_servers import ADDRESS, OK, http, responding, server, with_tls

VALIDITY_PERIODS: Final = {
    "valid": (-DAY, 80 * DAY),
    "five days left": (-85 * DAY, 5 * DAY),
    "expired": (-90 * DAY, -DAY),
    "not valid yet": (DAY, 90 * DAY),
}


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    return self_signed(Path(tmp_path_factory.mktemp("tls")))


def contexts(**named: str) -> TlsContexts:
    return TlsContexts(read_tls_files(Configuration(tls=TlsClient(**named))))


def probe_tls(serving: ssl.SSLContext, tls: TlsContexts, **more: object) -> Result:
    with server(with_tls(serving, responding(OK))) as target:
        check: HttpCheck = http(target, tls=True, **more)  # type: ignore[arg-type]
        return asyncio.run(run_probe(check, tls))


def serving(files: tuple[str, str], *, client_ca: str = "") -> ssl.SSLContext:
    """Return a server context with this certificate. If ``client_ca`` is set, it requires a client certificate from that CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    if client_ca:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(client_ca)
    return context


def test_certificate_from_ca_passes_if_name_matches(files: tuple[str, str]) -> None:
    tls = contexts(authorities=files[0])
    assert probe_tls(serving(files), tls, verify=True).passed
    assert probe_tls(serving(files), tls, verify=True, virtualhost="localhost").passed
    wrong = probe_tls(serving(files), tls, verify=True, virtualhost="www.example.com")
    assert wrong.failure is Failure.TLS
    assert "www.example.com" in wrong.detail


def test_utf_16_files_are_reported(files: tuple[str, str], tmp_path: Path) -> None:
    for name, file in zip(("certificate", "key"), files, strict=True):
        (tmp_path / name).write_bytes(codecs.BOM_UTF16_LE + Path(file).read_text().encode("utf-16-le"))
    assert "not in UTF-8" in contexts(certificate=str(tmp_path / "certificate"), key=str(tmp_path / "key")).problems[0]
    found = read_files(Web(certificate=str(tmp_path / "certificate"), key=files[1]))
    assert found.problems == (
        f"web: certificate {tmp_path}/certificate: {tmp_path}/certificate has a byte-order mark: save it without one",
    )


def test_certificate_from_other_ca_fails_only_with_verify(files: tuple[str, str], tmp_path: Path) -> None:
    tls = contexts(authorities=files[0])
    other = serving(self_signed(tmp_path))
    assert probe_tls(other, tls, verify=True) == Result(Failure.TLS, "certificate: self-signed certificate")
    assert probe_tls(other, tls, verify=False).passed


def test_client_certificate_is_sent_when_required(files: tuple[str, str]) -> None:
    strict_server = serving(files, client_ca=files[0])
    assert probe_tls(strict_server, contexts(certificate=files[0], key=files[1])).passed
    assert probe_tls(strict_server, contexts()).failure in (Failure.TLS, Failure.CONNECTION_RESET)


async def test_server_may_renegotiate_before_responding(files: tuple[str, str]) -> None:
    """Apache does this with TLS 1.2 if only one page requires a client certificate (SSLVerifyClient in a Location)."""
    with socket.create_server((ADDRESS, 0)) as spare:
        target = Endpoint(*spare.getsockname())
    command = [program("openssl"), "s_server", "-accept", str(target), "-cert", files[0], "-key", files[1], "-tls1_2", "-msg"]
    apache = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert apache.stdin is not None
    assert apache.stdout is not None
    try:
        async with asyncio.timeout(20):
            await apache.stdout.readuntil(b"ACCEPT")
            probing = asyncio.create_task(run_probe(http(target, tls=True, timeout_s=5.0)))
            await apache.stdout.readuntil(b"\r\n\r\n")
            apache.stdin.write(b"R\n")  # requests a renegotiation with a client certificate
            await apache.stdout.readuntil(b"ClientHello")
            apache.stdin.write(b"HTTP/1.0 204 No Content\r\n\r\n")
            assert (await probing).passed
    finally:
        apache.kill()
        await apache.wait()


def test_the_key_may_have_a_password_and_be_in_the_same_file(files: tuple[str, str], tmp_path: Path) -> None:
    both, command = tmp_path / "both.pem", [program("openssl"), "pkey", "-in", files[1], "-aes256", "-passout", "pass:sesame"]
    key = subprocess.run(command, check=True, capture_output=True, timeout=60).stdout
    both.write_bytes(Path(files[0]).read_bytes() + key)
    strict_server = serving(files, client_ca=files[0])
    assert probe_tls(strict_server, contexts(certificate=str(both), password="sesame")).passed
    wrong = contexts(certificate=str(both), password="other")
    assert [problem.partition(":")[0] for problem in wrong.problems] == ["cannot load certificate"]
    assert "sesame" not in repr(TlsClient(password="sesame")) + repr(TlsFiles(password="sesame"))


@pytest.mark.parametrize("content", [b"", b"no certificate\n", b"\0" * 70_000, b"x" * (2 << 20), None])
def test_unusable_files_are_reported_and_checks_still_pass(files: tuple[str, str], tmp_path: Path, content: bytes) -> None:
    broken = tmp_path / "broken.pem"
    if content is not None:
        broken.write_bytes(content)
    tls = contexts(authorities=str(broken), certificate=str(broken))
    assert probe_tls(serving(files), tls, verify=True).passed
    assert tls.problems


def test_system_cas_are_read_only_if_a_check_needs_them() -> None:
    assert read_tls_files(Configuration()) == TlsFiles()
    later = RealServer(endpoint=ANY, checks=(http(ANY, tls=True, verify=True),))
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, discovered=later)
    assert read_tls_files(Configuration(virtual_servers=(service,))) != TlsFiles()


def test_key_and_password_are_not_in_repr() -> None:
    assert "hush" not in repr(TlsFiles(key=b"hush", password="hush"))


def test_non_ascii_comments_in_ca_bundle_are_ignored(files: tuple[str, str], tmp_path: Path) -> None:
    """A non-ASCII byte in a bundle must not crash the balancer process."""
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes("# Főtanúsítvány\n".encode() + b"# \xff\n" + Path(files[0]).read_bytes())
    tls = contexts(authorities=str(bundle))
    assert tls.problems == []
    assert probe_tls(serving(files), tls, verify=True, virtualhost="localhost").passed


def test_der_file_and_non_regular_file_are_reported(files: tuple[str, str], tmp_path: Path) -> None:
    der, pipe = tmp_path / "ca.der", tmp_path / "pipe"
    subprocess.run([program("openssl"), "x509", "-in", files[0], "-outform", "DER", "-out", der], check=True, timeout=60)
    os.mkfifo(pipe)
    writer = os.open(pipe, os.O_RDWR)
    assert contexts(authorities=str(der)).problems
    assert contexts(authorities=str(pipe)).problems == [f"{pipe} is not a regular file"]
    os.close(writer)


@pytest.mark.parametrize("host", ["localhost:8443", "localhost.", "127.0.0.1", "127.0.0.1:443"])
def test_a_certificate_is_compared_with_the_name_in_the_host_header(files: tuple[str, str], host: str) -> None:
    assert probe_tls(serving(files), contexts(authorities=files[0]), verify=True, virtualhost=host).passed


@pytest.mark.parametrize("what", VALIDITY_PERIODS)
def test_check_records_certificate_validity_and_still_passes(tmp_path: Path, what: str) -> None:
    begins_s, ends_s = VALIDITY_PERIODS[what]
    result = probe_tls(serving(self_signed(tmp_path, begins_s=begins_s, ends_s=ends_s)), TlsContexts())
    assert result.passed
    assert result.certificate is not None
    assert result.certificate.name == "localhost"
    assert result.certificate.begins_at == pytest.approx(time.time() + begins_s, abs=60)
    assert result.certificate.ends_at == pytest.approx(time.time() + ends_s, abs=60)


def test_earliest_expiring_certificate_of_several_urls_is_reported(tmp_path: Path) -> None:
    contexts = {}
    for name, ends_s in (("one", 50 * DAY), ("two", DAY), ("three", 9 * DAY)):
        (tmp_path / name).mkdir()
        contexts[name] = serving(self_signed(tmp_path / name, ends_s=ends_s))

    def choose(sock: ssl.SSLObject, name: str, _: ssl.SSLContext) -> None:
        sock.context = contexts[name]

    contexts["one"].sni_callback = choose  # type: ignore[assignment]
    with server(with_tls(contexts["one"], responding(OK))) as target:
        result = asyncio.run(
            run_probe(http(target, *(Url(path="/", virtualhost=name) for name in contexts), tls=True, enable_sni=True))
        )
    assert result.certificate is not None
    assert result.certificate.ends_at == pytest.approx(time.time() + DAY, abs=60)


def test_repeated_certificate_is_parsed_once(files: tuple[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[bytes] = []
    monkeypatch.setattr(tls, "decode", lambda data: read.append(data) or decode(data))
    found = [probe_tls(serving(files), TlsContexts()).certificate for _ in range(3)]
    assert found[0] is found[1] is found[2] is not None
    assert len(read) <= 1
    assert tls.parse_certificate(b"no certificate") is None


def test_local_certificates_are_identified_by_file_name(files: tuple[str, str], tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "new").mkdir()
    old, new = self_signed(tmp_path / "old", ends_s=-DAY)[0], self_signed(tmp_path / "new", ends_s=9 * DAY)[0]
    bundle = tmp_path / "authorities"
    bundle.write_bytes(b"".join(Path(each).read_bytes() for each in (old, new, files[0])))
    found = read_tls_files(Configuration(tls=TlsClient(authorities=str(bundle), certificate=old))).certificates
    assert [(each.name, round((each.ends_at - time.time()) / DAY)) for each in found] == [(old, -1), (str(bundle), 9)]
    web_certificate = read_files(Web(certificate=files[0], key=files[1])).certificate
    assert web_certificate is not None
    assert web_certificate.name == files[0]
    assert read_files(Web()).certificate is None
