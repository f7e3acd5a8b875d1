"""The example playbook and inventory, run over SSH against two booted Debian systems.

``pytest --log-cli-level=info`` shows the number of requests and alerts in each upgrade.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import os
import re
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import program
from tests.platforms.client import Connection
from tests.platforms.network import DR_SERVERS, VIP, GuideNetwork
from tests.releases.builds import ROOT, released_package
from tests.support.clients import counting_results
from tests.support.waiting import wait_until
from tests.system.booted import DIRECTOR, BootedSystem, make_root
from tests.system.queued_emails import assert_delivered_once, queued_emails

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("ebpf")]

LOG = logging.getLogger(__name__)
HELD = 50
TIMEOUT_S = 600
CONFIGURATION = "/etc/keepalived/keepalived.conf"
SETTINGS = """
[ssh_connection]
pipelining = true
control_path_dir = {directory}
ssh_args = -F none -i {key} -o UserKnownHostsFile={directory}/known_hosts -o StrictHostKeyChecking=accept-new
    -o ControlMaster=auto -o ControlPersist=10
"""


class Site:
    """A copy of the example, and the nodes of its inventory. Ansible runs on the client."""

    def __init__(self, directory: Path, network: GuideNetwork, nodes: list[BootedSystem]) -> None:
        self.directory, self.network, self.nodes = directory, network, nodes
        self.reset_requests: list[float] = []  # the times at which they began

    def play(self, package: Path, *options: str, status: int = 0) -> str:
        shutil.copy(package, self.directory / "relevo.deb")
        command = [program("ansible-playbook"), "-i", "inventory.yml", "site.yml", *options]
        environment = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8", "HOME": str(self.directory)}
        with self.network.inside("client"):
            done = subprocess.run(
                command,
                cwd=self.directory,
                env=environment,
                input="",
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def run(self, command: str) -> list[str]:
        return [node.run(command).strip() for node in self.nodes]

    def wait_until_lb1_is_master(self) -> None:
        wait_until(lambda: [VIP in each for each in self.run("ip address")] == [True, False], 120, "only lb1 has the VIP")

    def takeover_time_of_lb2(self) -> float:
        journal = self.nodes[1].run("journalctl -u relevo -o short-unix")
        return float(re.findall(r"^([\d.]+) .*Entering MASTER STATE", journal, re.MULTILINE)[-1])

    def request(self) -> None:
        began_at = time.time()
        try:
            connection = Connection(self.network, VIP, 80)
            with connection.socket:
                connection.echo()
        except ConnectionResetError:
            self.reset_requests.append(began_at)
            raise

    @contextlib.contextmanager
    def surviving_connections(self) -> Iterator[None]:
        """Open connections to both servers. Half of them send data during the block, and the others are idle."""
        held = [Connection(self.network, VIP, 80) for _ in range(HELD)]
        assert {connection.server for connection in held} == set(DR_SERVERS)
        active = itertools.cycle(held[: HELD // 2])
        with counting_results(lambda: next(active).echo()) as results:
            yield
        assert results.keys() == {"ok"}, results
        for connection in held:
            connection.echo()


def changed_nodes(output: str, task: str = "") -> list[str]:
    """Return the nodes that the tasks with this prefix have changed, in order."""
    return re.findall(rf"^TASK \[{task}.*\nchanged: \[(\w+)", output, re.MULTILINE)


@pytest.fixture(scope="module")
def debian() -> Iterator[Path]:
    """A root file system with an SSH server. The private key for root is next to it."""
    program("ansible-playbook")
    with tempfile.TemporaryDirectory(prefix="booted-", dir="/var/tmp") as directory:
        subprocess.run([program("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", f"{directory}/key"], check=True)
        make_root(root := Path(directory, "root"), f"{DIRECTOR},openssh-server,python3-apt,xz-utils")
        subprocess.run(["install", "-D", f"{directory}/key.pub", root / "root/.ssh/authorized_keys"], check=True)
        (root / "etc/resolv.conf").write_text("")
        yield root


@pytest.fixture
def site(debian: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=debian.parent)))
        shutil.copytree(ROOT / "examples/ansible", directory, dirs_exist_ok=True)
        (directory / "sync.key").write_text(secrets.token_hex(32))
        (directory / "ansible.cfg").write_text(SETTINGS.format(directory=directory, key=debian.with_name("key")))
        network, nodes = stack.enter_context(GuideNetwork()), []
        for number in (1, 2):
            subprocess.run(["cp", "-a", debian, root := directory / f"lb{number}"], check=True)
            nodes.append(node := stack.enter_context(contextlib.closing(BootedSystem(root))))
            network.add_port(node.init_pid(), "outside")
            node.run(f"ip address add 192.0.2.{number}/24 dev eth0 && ip link set eth0 up")
        yield Site(directory, network, nodes)
        for node in nodes:
            LOG.warning(journal := node.run("journalctl -u relevo -o short-precise"))
            assert "Traceback" not in journal


def test_playbook_installs_a_pair_is_idempotent_and_applies_only_a_valid_configuration(site: Site, package: Path) -> None:
    site.network.start_mail_server()
    assert (site.directory / "sync.key").read_text() not in site.play(package, "--diff")
    site.wait_until_lb1_is_master()
    assert site.run("systemctl is-enabled relevo") == ["enabled", "enabled"]
    files, daemons = site.run(f"cat {CONFIGURATION}"), site.run("systemctl show -p MainPID relevo")
    with site.surviving_connections():
        assert re.findall(r"changed=(\d+)", site.play(package)) == ["0", "0"]

        output = site.play(package, "-e", "relevo_scheduler=fastest", status=2)
        assert re.findall(r"fatal: \[(\w+).*failed to validate.*fastest", output) == ["lb2"], output
        assert site.run(f"cat {CONFIGURATION}") == files

        assert changed_nodes(site.play(package, "-e", "relevo_scheduler=wlc")) == ["lb2", "lb2", "lb1", "lb1"]  # write, reload
        site.run("relevo status --listing | grep wlc")
    assert site.run("systemctl show -p MainPID relevo") == daemons


def test_upgrade_from_the_released_package_loses_no_connection_alert_or_override(site: Site, package: Path) -> None:
    site.play(released_package())
    site.wait_until_lb1_is_master()
    site.run(f"relevo server {VIP}:80 {DR_SERVERS[0]}:80 weight 7 --keep")
    wait_until(lambda: all(map(queued_emails, site.nodes)), 60, "alerts are queued without a mail server")
    before = list(map(queued_emails, site.nodes))
    site.nodes[1].run(f"sed -i s/wrr/fastest/ {CONFIGURATION}")  # so the package restarts only lb1, and the playbook lb2

    with site.surviving_connections(), counting_results(site.request) as requests:
        output = site.play(package)
        site.wait_until_lb1_is_master()
    assert changed_nodes(output, "Install the package") == ["lb2", "lb1"]
    assert changed_nodes(output, "Move the VIP") == ["lb1"]
    assert changed_nodes(output, "Restart the service") == ["lb2"]
    moved_at = site.takeover_time_of_lb2()
    resets_s = [began_at - moved_at for began_at in site.reset_requests]
    assert requests.keys() == {"ok"}, (requests, resets_s)
    for snapshot in map(json.loads, site.run("relevo status --json")):
        assert package.name.startswith(f"relevo_{snapshot['version'].replace('.dev', '~dev')}-")
    site.run("relevo status --all | grep 'weight 7'")

    after = list(map(queued_emails, site.nodes))
    emails = site.network.start_mail_server()
    wait_until(lambda: not any(map(queued_emails, site.nodes)), TIMEOUT_S, "the alerts are sent")
    for sender, old, queued in zip(("192.0.2.1", "192.0.2.2"), before, after, strict=True):
        assert queued[: len(old)] == old
        assert_delivered_once(queued, [email["Message-ID"] for email in emails if sender in email["X-Peer"]])
    LOG.info(
        "new connections: %s; resets relative to the takeover: %s; alerts: %d", dict(requests), resets_s, sum(map(len, after))
    )
