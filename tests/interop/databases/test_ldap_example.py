"""The LDAP example of the guide "Health checks", with OpenLDAP."""

from __future__ import annotations

import re
import signal

import pytest

from relevo.model import Endpoint
from relevo.model.server_states import Failure
from tests.conftest import shell
from tests.interop.databases.servers import LIMIT_S, OpenLdap
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import ROOT, blocks
from tests.unit.probes.from_text import outcome

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]


def check(port: int, *lines: str) -> str:
    (example,) = (block for block in blocks(ROOT / "docs/guides/health-checks.md") if "LDAP" in block)
    (steps,) = re.findall(r"TCP_CHECK \{\n(.*?)\}", example, re.S)
    return outcome("TCP_CHECK", Endpoint("127.0.0.1", port), steps, *lines)


def test_ldap_example_passes_only_on_a_server_that_accepts_the_bind() -> None:
    shell("sysctl -w net.ipv4.ip_unprivileged_port_start=0")
    with OpenLdap(tls=True) as server:
        assert (check(389), check(636, "tls")) == ("ok", "ok")
        wait_until(lambda: server.log.read_text().count(" UNBIND") == 2, LIMIT_S, "the server receives both unbinds")
        server.send_signal(signal.SIGSTOP)
        assert check(389, "connect_timeout 0.2").startswith(Failure.TIMEOUT)
    with OpenLdap(options=["disallow bind_anon"]):
        assert "anonymous bind disallowed" in check(389, "connect_timeout 2")
