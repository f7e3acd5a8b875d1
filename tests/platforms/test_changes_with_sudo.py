"""The reload guide on two booted Debian systems that forbid root logins, used from an account with ``sudo``.

``pytest --log-cli-level=info`` shows the output of each command.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import select
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.deployments.deployments import documented
from tests.platforms.client import Connection
from tests.platforms.network import DR_SERVERS, VIP, GuideNetwork
from tests.support.clients import counting_results
from tests.support.waiting import wait_until
from tests.system.booted import DIRECTOR, ENVIRONMENT, BootedSystem, make_root

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("ebpf")]

LOG = logging.getLogger(__name__)
LIMIT_S = 120
PASSWORD = "a pass'word $HOME"
FILE = "/etc/keepalived/keepalived.conf"
GUIDE = "docs/guides/reload-rollback-drain.md"
COPY = documented(GUIDE, "--copy").strip()
LOCAL_PASSWORD = ("[sudo] password for anna:", PASSWORD)
PEER_PASSWORD = ("Password for sudo on 192.0.2.2:", PASSWORD)
SSH_SETTINGS = "StrictHostKeyChecking accept-new\nLogLevel ERROR\n"
ACCOUNT = """
useradd --create-home --shell /bin/bash --groups sudo anna
echo "anna:$(cat /root/password)" | chpasswd
install -o anna -m 600 /root/password /home/anna/password
runuser -u anna -- mkdir -m 700 /home/anna/.ssh
runuser -u anna -- ssh-keygen -q -t ed25519 -N "" -f /home/anna/.ssh/id_ed25519
runuser -u anna -- cp /home/anna/.ssh/id_ed25519.pub /home/anna/.ssh/authorized_keys
echo 'PermitRootLogin no' >/etc/ssh/sshd_config.d/site.conf
"""


class Pair:
    """The cluster with the shared file of the cluster guide. The operator works on the master."""

    def __init__(self, network: GuideNetwork, master: BootedSystem, peer: BootedSystem) -> None:
        self.network, self.master, self.peer = network, master, peer

    def type(self, command: str, *answers: tuple[str, str], terminal: bool = True) -> tuple[int, str]:
        """Run a command in a login of the operator, and answer each prompt in order. Return its exit status and its output."""
        login = ("runuser", "-u", "anna", "--", "ssh", "-tt" if terminal else "-T", "localhost", command)
        argv = ["nsenter", "--target", self.master.init_pid(), "--all", *ENVIRONMENT, *login]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                output = converse(process, answers)
                status = process.wait(LIMIT_S)
            finally:
                process.kill()
        LOG.info("$ %s\n%sexit status %d", command, output, status)
        assert PASSWORD not in output
        return status, output

    def copy(self) -> tuple[int, str]:
        return self.type(COPY, LOCAL_PASSWORD, PEER_PASSWORD)

    def set_weight(self, weight: int) -> None:
        file = self.master.root / FILE.lstrip("/")
        file.write_text(file.read_text().replace("192.0.2.11 80 {", f"192.0.2.11 80 {{\n weight {weight}\n"))

    def files_of_peer(self) -> str:
        return self.peer.run("cd /etc/keepalived && find . -type f | sort | xargs sha256sum")

    def have_equal_files(self) -> bool:
        return self.master.run(f"cat {FILE}") == self.peer.run(f"cat {FILE}")

    def request(self) -> None:
        connection = Connection(self.network, VIP, 80)
        with connection.socket:
            connection.echo()


def converse(process: subprocess.Popen, answers: Sequence[tuple[str, str]]) -> str:
    pending, output, answered = list(answers), "", 0
    while True:
        assert select.select([process.stdout], [], [], LIMIT_S)[0], f"the command waits:\n{output}"
        chunk = os.read(process.stdout.fileno(), 65536)
        if not chunk:
            assert not pending, f"a prompt is missing:\n{output}"
            return output
        output += chunk.decode().replace("\r", "")
        if pending and pending[0][0] in output[answered:]:
            os.write(process.stdin.fileno(), f"{pending.pop(0)[1]}\n".encode())
            answered = len(output)


def configuration() -> str:
    """The test's servers do not speak HTTP, and its checks run more often."""
    text = documented("docs/guides/cluster.md", "global_defs")
    return text.replace("HTTP_GET { url { path / } }", "TCP_CHECK { }").replace("delay_loop 5", "delay_loop 1")


@pytest.fixture(scope="module")
def cluster(package: Path) -> Iterator[Pair]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="booted-", dir="/var/tmp")))
        make_root(root := directory / "director-1", f"{DIRECTOR},openssh-server,sudo")
        shutil.copy(package, root / "root/relevo.deb")
        (root / "root/password").write_text(f"{PASSWORD}\n")
        (root / "root/keepalived.conf").write_text(configuration())
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n192.0.2.1 director-1\n192.0.2.2 director-2\n")
        (root / "etc/resolv.conf").write_text("")
        with contextlib.closing(BootedSystem(root)) as image:
            image.run(f"set -e; {ACCOUNT} dpkg -i /root/relevo.deb; install -D -m 644 /root/keepalived.conf {FILE}")
            image.run(documented("docs/guides/cluster.md", "/dev/urandom").partition("relevo check")[0])
        subprocess.run(["cp", "-a", root, directory / "director-2"], check=True)
        network, nodes = stack.enter_context(GuideNetwork()), []
        network.start_mail_server()
        for number in (1, 2):
            (directory / f"director-{number}/etc/hostname").write_text(f"director-{number}\n")
            nodes.append(node := stack.enter_context(contextlib.closing(BootedSystem(directory / f"director-{number}"))))
            network.add_port(node.init_pid(), "outside")
            node.run(f"hostname director-{number} && ip address add 192.0.2.{number}/24 dev eth0 && ip link set eth0 up")
        nodes[1].run(f"mount -t tmpfs -o size=1m,mode=755 tmpfs /etc/keepalived && cp /root/keepalived.conf {FILE}")  # to fill it
        for node in nodes:
            node.run("systemctl enable --now relevo")
        yield Pair(network, *nodes)


@pytest.fixture
def pair(cluster: Pair) -> Pair:
    """Both nodes run the file of the guide, and are healthy."""
    for node in (cluster.master, cluster.peer):
        node.run(f"cp /root/keepalived.conf {FILE} && relevo reload")
        (node.root / "home/anna/.ssh/config").write_text(SSH_SETTINGS)

    def statuses() -> str:
        return "".join(node.run("relevo status; echo exit $?") for node in (cluster.master, cluster.peer))

    def is_ready() -> bool:
        return statuses().count("exit 0") == 2 and VIP in cluster.master.run("ip address")

    wait_until(is_ready, LIMIT_S, statuses, interval_s=1.0)
    return cluster


def test_change_is_applied_after_a_mistyped_password_and_is_rolled_back_on_request(pair: Pair) -> None:
    pair.set_weight(3)
    with counting_results(pair.request) as results:
        status, output = pair.type(COPY, LOCAL_PASSWORD, (PEER_PASSWORD[0], "mistyped"), PEER_PASSWORD)
        assert status == 0, output
        assert f"director-2: write {FILE}" in output
        assert re.search(r"192\.0\.2\.11.*weight", output)
        assert pair.have_equal_files()
        assert pair.peer.run(f"stat -c '%U %a' {FILE}") == "root 644\n"
        status, output = pair.type("sudo relevo reload --all-nodes --rollback", LOCAL_PASSWORD)
        assert status == 0, output
    assert results.keys() == {"ok"}, results
    assert "weight" in pair.peer.run("relevo plan"), "the file has the change, and the daemon no longer runs it"
    assert PASSWORD not in pair.master.run("journalctl") + pair.peer.run("journalctl")


def test_refused_change_leaves_the_files_of_the_peer_unchanged(pair: Pair) -> None:
    before = pair.files_of_peer()
    pair.master.run(f"sed -i 's/TCP_CHECK {{ }}/TCP_CHECK {{ connect_port 8080 }}/' {FILE}")
    status, output = pair.copy()
    assert status == 1
    assert re.search(rf"^Refused: .*{DR_SERVERS[0]}.*use a plain reload$", output, re.MULTILINE), output
    assert pair.files_of_peer() == before


def test_removal_of_a_busy_service_can_be_declined(pair: Pair) -> None:
    before = pair.files_of_peer()
    pair.master.run(f"sed -i '/^virtual_server/,$d' {FILE}")
    with counting_results(pair.request) as results:
        status, output = pair.type(COPY, LOCAL_PASSWORD, PEER_PASSWORD, ("Continue? [y/N]", "n"))
    assert status == 1
    assert "confirm that with --yes" in output
    assert results.keys() == {"ok"}, results
    assert pair.files_of_peer() == before


def test_wrong_or_missing_password_changes_nothing(pair: Pair) -> None:
    before = pair.files_of_peer()
    pair.set_weight(4)
    status, output = pair.type(COPY, LOCAL_PASSWORD, *[(PEER_PASSWORD[0], "wrong")] * 3)
    assert status == 1
    assert "3 incorrect password attempts" in output
    status, output = pair.type(COPY.replace("sudo", "sudo -S </home/anna/password", 1), terminal=False)
    assert status == 1
    assert "sudo needs a password: run the command on a terminal" in output
    assert pair.files_of_peer() == before


def test_terminal_and_command_in_the_ssh_settings_are_ignored(pair: Pair) -> None:
    settings = f"{SSH_SETTINGS}Host 192.0.2.2\nRequestTTY force\nRemoteCommand tmux attach\n"
    (pair.master.root / "home/anna/.ssh/config").write_text(settings)
    pair.set_weight(5)
    status, output = pair.copy()
    assert status == 0, output
    assert pair.have_equal_files()


def test_forced_command_on_the_peer_changes_nothing(pair: Pair) -> None:
    before, keys = pair.files_of_peer(), pair.peer.root / "home/anna/.ssh/authorized_keys"
    original = keys.read_text()
    keys.write_text(f'command="echo only backups are allowed" {original}')
    pair.set_weight(6)
    try:
        status, output = pair.type(COPY, LOCAL_PASSWORD)
    finally:
        keys.write_text(original)
    assert status == 1
    assert "cannot copy to director-2 (192.0.2.2): as anna: only backups are allowed" in output
    assert pair.files_of_peer() == before


def test_full_disk_on_the_peer_changes_nothing_and_a_repetition_succeeds(pair: Pair) -> None:
    pair.peer.run("! cat /dev/zero >/etc/keepalived/filler")
    before = pair.files_of_peer()
    pair.set_weight(7)
    status, output = pair.copy()
    after = pair.files_of_peer()
    pair.peer.run("rm /etc/keepalived/filler")
    assert status == 1
    assert "No space left on device" in output
    assert after == before
    status, output = pair.copy()
    assert status == 0, output
    assert pair.have_equal_files()
