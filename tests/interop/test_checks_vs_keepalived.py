"""HTTP_GET on servers with odd manners: Relevo's verdict, and beside it that of a real keepalived with the same file.

keepalived's checkers need a kernel with IPVS: ``tests/uml`` runs this file under one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink
from relevo.model import Check
from relevo.probes import run_probe
from tests.interop.checker import FROM_UP, VIRTUAL_SERVER, skip_without_ipvs, verdicts_of_keepalived
from tests.interop.misbehaving_servers import ADDRESS, BEHAVIOURS, TIMEOUT_S, Behaviour, Servers

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

_CRLF = "keepalived looks for the end of the headers as CR LF CR LF"
_REASON = "keepalived wants a blank after the status"
_BUFFER = "keepalived's buffer for status and headers has 4 kB"
_CLOSE = "keepalived waits for the end of the connection, length or not; Relevo knows the status, or the whole body, before"
DIFFERENCES = {
    # Relevo passes what keepalived 2.2.7 fails.
    "bare-lf-headers": _CRLF,
    "bare-lf-headers-with-digest": _CRLF,
    "headers-without-an-end": _CRLF,
    "chunked-with-digest": "keepalived hashes the chunks as they are framed, Relevo the body that they carry",
    "100-before-200": "keepalived takes the first status for the last",
    "status-without-reason": _REASON,
    "http-2-status-line": _REASON,
    "two-blanks-before-the-status": "keepalived takes the status for what follows the first blank",
    "60-kb-of-headers": _BUFFER,
    "long-status-line": _BUFFER,
    "200-then-reset": "keepalived reads on when it has the status, and meets the reset",
    "lower-case-names-and-held-open": _CLOSE,
    "held-open-with-a-length": _CLOSE,
    "held-open-without-length": _CLOSE,
    # Relevo fails what keepalived 2.2.7 passes.
    "drip-beyond-the-time-limit": "keepalived's limit begins anew with every byte, Relevo's is for the whole answer",
    "content-length-too-large-with-digest": "keepalived warns that the body is cut off, and hashes what came",
    "nuls-before-the-status": "keepalived takes the status for what follows the first blank, whatever is before it",
}
"""Behaviours of which keepalived thinks the opposite, and why."""

REAL_SERVER = """
real_server {address} {port} {{
    {kind} {{
        url {{
            path /
            {wanted}
        }}
        connect_timeout {timeout}
    }}
}}
"""


def real_server(behaviour: Behaviour, port: int) -> str:
    wanted = f"digest {behaviour.digest}" if behaviour.digest else ""
    wanted += f"\nstatus_code {behaviour.status_code}" if behaviour.status_code else ""
    kind = "SSL_GET" if behaviour.tls else "HTTP_GET"
    return REAL_SERVER.format(port=port, address=ADDRESS, kind=kind, wanted=wanted, timeout=TIMEOUT_S)


@pytest.fixture(scope="module")
def spaces(namespace_refusal: str) -> Iterator[NetworkNamespaces]:
    """A namespace with nothing but its loopback interface."""
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    made = NetworkNamespaces()
    made.make("checks")
    with made.inside("checks"), netlink() as ip:
        bring_up(ip, "lo")
    yield made
    made.close()


@pytest.fixture(scope="module")
def servers(spaces: NetworkNamespaces) -> Iterator[Servers]:
    with spaces.inside("checks"):
        made = Servers()
    yield made
    made.close()


def check_of(behaviour: Behaviour, port: int) -> Check:
    """The check as the file declares it."""
    text = VIRTUAL_SERVER.format(virtual=FROM_UP, port=port, alpha="", server=real_server(behaviour, port))
    (service,) = compile_text(text, "checks.conf").configuration.virtual_servers
    (server,) = service.real_servers
    (check,) = server.checks
    return check


@pytest.mark.parametrize("behaviour", BEHAVIOURS, ids=lambda behaviour: behaviour.name)
def test_relevo(spaces: NetworkNamespaces, servers: Servers, behaviour: Behaviour) -> None:
    with spaces.inside("checks"):
        result: Result = asyncio.run(run_probe(check_of(behaviour, servers.ports[behaviour.name])))
    assert result.passed == behaviour.passes, result


@pytest.mark.slow
def test_keepalived_thinks_the_same_of_each_but_where_we_say_why(
    spaces: NetworkNamespaces, servers: Servers, tmp_path: Path
) -> None:
    skip_without_ipvs()
    with spaces.inside("checks"):
        verdicts = verdicts_of_keepalived([real_server(server, servers.ports[server.name]) for server in BEHAVIOURS], tmp_path)
    differing = {server.name for server, passed in zip(BEHAVIOURS, verdicts, strict=True) if passed != server.passes}
    assert differing == set(DIFFERENCES)


def test_every_difference_is_of_a_behaviour() -> None:
    assert set(DIFFERENCES) <= {behaviour.name for behaviour in BEHAVIOURS}
