"""Each example passes ``relevo check`` on a host that is laid out for it, with notes only for differences from keepalived."""

import re
from ipaddress import ip_network
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.config import compile_text
from relevo.config.tools.own_addresses import own_addresses
from relevo.planes import registry
from tests.conftest import program, shell

EXAMPLES = sorted((Path(__file__).parents[4] / "examples").rglob("*.conf"))
SHARED_SYSCTL = re.compile(r"note: .*: Relevo may set net\.ipv4\.")


def lay_out(text):
    """Give eth0 the node's address, and the host a default route and IP forwarding."""
    configuration = compile_text(text, "example").configuration
    known = [each.address for each in own_addresses(configuration)] + re.findall(r"directors (\S+)", text)
    vip = min(configuration.virtual_addresses() or {"192.168.6.240"})
    network = ip_network(f"{known[0] if known else vip}/24", strict=False)
    shell(f"ip address add {known[0] if known else network[1]}/24 dev eth0")
    shell(f"ip route add default via {network[254]}")
    shell("sysctl -w net.ipv4.ip_forward=1")


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: f"{path.parent.name}-{path.stem}")
def test_example_has_no_warning_and_no_advice(example, tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "unavailable_reason", lambda _: "")  # this kernel may lack IPVS
    key = tmp_path / "key"
    key.touch(0o600)
    key.write_text(64 * "a")
    text = re.sub(r"file:\S+", f"file:{key}", example.read_text())
    text = re.sub(r"/usr/local/bin/move-address|/usr/bin/curl", program("true"), text)
    text = text.replace("script_user relevo", "script_user nobody")  # only the packages create that user
    (file := tmp_path / "example.conf").write_text(text)
    lay_out(text)
    result = CliRunner().invoke(check, ["--strict", str(file)])
    findings = [line for line in result.stderr.splitlines() if line.startswith(str(file))]
    assert [line for line in findings if not SHARED_SYSCTL.search(line)] == []
    assert result.exit_code == 0, result.stderr
