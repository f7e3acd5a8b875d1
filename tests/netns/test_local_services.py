"""The guide "A VIP for a local service", with real daemons and services. ``tests/interop/databases`` has its databases."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from tests.conftest import program
from tests.interop.firewalls.programs import install_kubernetes
from tests.netns.local_service_rig import documented, site
from tests.support.daemon import LIMIT_S
from tests.support.site import VIP
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import ROOT

__all__ = ["site"]

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


def test_guide_shows_the_example():
    assert (ROOT / "examples/haproxy-pair/proxy-1.conf").read_text().endswith(documented("vrrp_script haproxy"))


def test_vip_follows_the_working_haproxy_and_stays_if_there_is_none(site):
    first, second = site.start_with_haproxy()
    first.wait_for_problems()
    first.signal_haproxy(signal.SIGSTOP)
    site.wait_until_served_by(second)
    second.wait_for_problems(peer_cannot_serve="warning")
    lines = second.command("status").stdout.splitlines()
    assert lines[1].startswith(f"{first.name}  BACKUP  heartbeats ok  haproxy: down (timeout")
    assert [line for line in lines if len(line) > 80 and str(second.file) not in line] == []
    assert second.command("failover", "VI_1").returncode == second.command("cluster", "status").returncode == 1

    second.kill_haproxy()
    second.wait_for_problems(tracker_fails="critical", peer_cannot_serve="warning")
    assert site.holders() == [second]
    first.signal_haproxy(signal.SIGCONT)
    site.wait_until_served_by(first)


def test_master_reports_a_service_that_listens_only_on_the_loopback_address(site):
    master, backup = site.start_with_haproxy("127.0.0.1")
    master.wait_for_problems(vip_not_served="critical")
    assert (site.holders(), backup.problems()) == ([master], {})


def test_backup_whose_service_does_not_listen_on_the_vip_is_reported_and_refused(site):
    master, backup = site.start_with_haproxy()
    backup.kill_haproxy()
    backup.start_haproxy("127.0.0.1")
    backup.wait_for_problems(cannot_serve="warning")
    master.wait_for_problems(peer_cannot_serve="warning")
    refused = master.command("failover", "VI_1")
    assert (refused.returncode, f"could not serve TCP {VIP}:80" in refused.stderr) == (1, True), refused


def test_checked_port_that_closes_or_is_closed_on_one_node_is_reported(site):
    chain = "add table inet t; add chain inet t input { type filter hook input priority 0; }"
    close = f"{chain}; add rule inet t input iif eth0 ip saddr != {VIP} tcp dport 80 drop"
    master, backup = site.start_with_haproxy()
    master.host.run(program("nft"), close)
    master.wait_for_problems(firewall_conflict="warning")
    backup.host.run(program("nft"), close)
    wait_until(lambda: "the port was open earlier" in master.command("status").stdout, LIMIT_S, master.log)
    backup.wait_for_problems(cannot_serve="warning")
    for node in master, backup:
        node.run("reload")
    master.wait_for_problems()  # clients may use another port
    master.host.run(program("nft"), "delete table inet t")
    backup.wait_for_problems(cannot_serve="warning")
    master.wait_for_problems(peer_cannot_serve="warning")
    master.run("failover", "VI_1", status=1)


def test_reloads_and_a_crash_of_the_checker_move_nothing(site):
    master, backup = site.start_with_haproxy()
    killed = master.worker_pid("checker")
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: master.worker_pid("checker") != killed, LIMIT_S, master.log)
    master.reload_haproxy()
    # A regular expression needs a library, so the checker process is replaced.
    master.file.write_text(master.file.read_text().replace("path /health", "path /health\nregex OK"))
    master.run("reload")
    unreadable = "vrrp_script haproxy {\nREDIS_CHECK {\npassword_file /missing\n}\npasses_on all_nodes\n}\n"
    master.file.write_text(site.configuration(master, unreadable))
    master.command("reload")
    wait_until(lambda: "check_not_run" in master.problems(), LIMIT_S, master.log)
    assert (site.holders(), backup.snapshot().vrrp.instances[0].became_master) == ([master], 0)

    master.file.write_text(site.configuration(master))
    master.run("reload")
    master.wait_for_problems()
    master.kill_haproxy()
    site.wait_until_served_by(backup)


def test_role_of_a_script_is_critical_on_no_node_and_on_two(site):
    first, second = site.nodes
    site.start_with_script("primary", "-e", "interval 0.2\npasses_on one_node")
    second.wait_for_problems(no_node_with_role="critical")
    (second.directory / "primary").touch()
    site.wait_for_holder(second)
    for node in site.nodes:
        node.wait_for_problems()
    assert first.command("status").stdout.startswith("lb1  STANDBY  this node      primary: other role")
    (first.directory / "primary").touch()
    for node in site.nodes:
        wait_until(lambda node=node: node.problems().get("several_nodes_with_role") == "critical", LIMIT_S, node.log)


@pytest.mark.full
def test_vip_follows_a_ready_kubernetes_api_server(site, tmp_path):
    apiserver, key = install_kubernetes("server", "kube-apiserver"), str(tmp_path / "account.key")
    site.client.run(program("openssl"), "genrsa", "-out", key, "2048")
    urls = [f"--{option}-client-urls=http://192.0.2.50:2379" for option in ("listen", "advertise")]
    site.client.start([program("etcd"), *urls], cwd=tmp_path)
    site.start(documented("vrrp_script apiserver"))
    early = site.wait_for_holder()  # kubeadm needs the VIP before the first server runs
    other = site.peer_of(early)

    def start_server(node):
        options = ["--etcd-servers=http://192.0.2.50:2379", f"--cert-dir={node.directory}", f"--advertise-address={node.address}"]
        options += [f"--service-account-{name}key-file={key}" for name in ("", "signing-")]
        options += ["--service-account-issuer=https://example.com", "--authorization-mode=RBAC"]
        return node.host.start([apiserver, *options, "--service-cluster-ip-range=10.96.0.0/24"])

    server = start_server(other)
    site.wait_for_holder(other)
    start_server(early)
    other.wait_for_problems()
    server.kill()
    site.wait_for_holder(early)
    assert site.client.run(program("curl"), "-sk", "--noproxy", "*", f"https://{VIP}:6443/readyz") == "ok"


def test_failover_to_a_node_whose_weighted_script_fails_is_refused(site):
    site.start_with_script("chk", "! -e", "weight -20")
    master = site.wait_for_holder()
    backup = site.peer_of(master)
    (backup.directory / "chk").touch()
    master.wait_for_problems(peer_cannot_serve="warning")
    refused = master.command("failover", "VI_1")
    assert (refused.returncode, f"chk passes here, but fails on peer {backup.name}" in refused.stderr) == (1, True), refused


def test_doctor_names_the_rule_that_drops_the_clients_of_the_checked_port(site):
    node = site.nodes[0]
    node.file.write_text(site.configuration(node))
    node.host.run(program("nft"), "add table inet t; add chain inet t input { type filter hook input priority 0; }")

    def is_reported():
        doctor = node.host.start([sys.executable, "-m", "relevo", "doctor", node.file], stdout=subprocess.PIPE)
        return f"drops clients at TCP {VIP}:80" in " ".join(doctor.communicate()[0].decode().split())

    assert not is_reported()
    node.host.run(program("nft"), "add rule inet t input iif eth0 ip saddr != 192.0.2.2 tcp dport 80 drop")
    assert is_reported()
