"""``relevo digest``, compared with keepalived's genhash."""

from __future__ import annotations

import subprocess

import pytest
from click.testing import CliRunner, Result

from relevo.cli.digest import digest
from tests.conftest import program
from tests.unit.probes.misbehaving_servers import ADDRESS, responding, server

PAGE = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nhello\n"
HELLO = "b1946ac92492d2347c6235b4d2611184"


def run(*arguments: str) -> Result:
    return CliRunner().invoke(digest, arguments)


@pytest.mark.e2e
def test_digest_matches_genhash() -> None:
    with server(responding(PAGE)) as target:
        done = run(f"http://{target}/a?b")
        command = [program("genhash"), "-s", target.address, "-p", str(target.port), "-u", "/a?b"]
        theirs = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False).stdout
    assert (done.stdout, done.exit_code) == (f"{HELLO}  http://{target}/a?b\n", 0)
    assert theirs.splitlines()[-1].endswith(HELLO)


def test_each_server_gets_a_line_and_a_failure_shows_its_reason() -> None:
    with server(responding(PAGE)) as one, server(responding(PAGE.replace(b"hello", b"Hello"))) as other:
        done = run("http://www.example.com/", "--server", str(one), "--server", str(other), "--server", f"{ADDRESS}:1")
    assert done.exit_code == 1
    assert [line.split()[0] == HELLO for line in done.stdout.splitlines()] == [True, False]
    assert done.stderr == f"relevo: http://www.example.com/ from {ADDRESS}:1: connection refused\n"


def test_digest_of_an_error_page_is_printed_with_a_warning() -> None:
    with server(responding(PAGE.replace(b"200 OK", b"404 Not Found"))) as target:
        done = run(f"http://{target}/")
    assert (done.stdout.split()[0], done.exit_code) == (HELLO, 0)
    assert "the server returned HTTP 404" in done.stderr


@pytest.mark.parametrize(
    "url", ["www.example.com", "ftp://x/", "http://", "http:///x", "http://[::1/", "http://[zz]/", "http://x:99999/"]
)
def test_invalid_url_is_a_usage_error(url: str) -> None:
    assert run(url).exit_code == 2


@pytest.mark.parametrize("name", ["nowhere", "10.0.0.300", "10.0.0.1:99999", "[::1", "::1:2:"])
def test_server_must_be_a_numeric_address(name: str) -> None:
    done = run("http://www.example.com/", "--server", name)
    assert done.exit_code == 1
    assert done.stderr.startswith("relevo: http://www.example.com/ from ")
