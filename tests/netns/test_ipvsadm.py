"""``relevo ipvsadm`` on the ebpf and proxy data planes prints the same output as ipvsadm does with IPVS."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import pytest

from relevo.compat.ipvsadm.program import main
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.planes import ebpf, ipvs
from tests.netns.conftest import FILES, build, proxy_configs, run_all
from tests.netns.example_cluster import WEB, client_of
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

FULL_LISTING = """\
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port           Forward Weight ActiveConn InActConn
TCP  192.168.6.240:25 wlc persistent 50
  -> 192.168.6.6:25               Masq    1      0          0{0}
  -> 192.168.6.7:25               Masq    2      0          0{0}
TCP  192.168.6.240:80 wrr persistent 50
  -> 192.168.6.4:80               Masq    2      0          0{0}
  -> 192.168.6.5:80               Masq    1      0          0{0}
""".format(" " * 9)


def run_program(cluster: Cluster, *words: str, stdin: str = "") -> tuple[int, str, str]:
    environment = os.environ | {"RELEVO_RUN_DIR": str(cluster.run_dir(cluster.topology.directors[0]))}
    command = [str(Path(sys.executable).with_name("relevo-ipvsadm")), *words]
    done = subprocess.run(command, input=stdin, check=False, capture_output=True, text=True, timeout=60, env=environment)
    return done.returncode, done.stdout, done.stderr


def outcome(cluster: Cluster, *words: str) -> tuple[int, str, str]:
    """Like ``run_program``, but in this process, which is a hundred times faster."""
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
        patch.setenv("RELEVO_RUN_DIR", str(cluster.run_dir(cluster.topology.directors[0])))
        return main(list(words)), out.getvalue(), err.getvalue()


@pytest.fixture(scope="module", params=["ebpf", "proxy"])
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, namespace_refusal: str
) -> Iterator[Cluster]:
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    files = FILES
    if request.param == "proxy":
        files = proxy_configs(tmp_path_factory.mktemp("proxy"))
    elif not ipvs.unavailable_reason() or ebpf.unavailable_reason():
        pytest.skip("the cluster would not use the ebpf data plane")
    with build(NamespaceBackend(), files, speed_up=1.0) as made:
        run_all(made, backups=False)
        wait_until(lambda: outcome(made, "-Ln")[1].partition("\n")[2] == FULL_LISTING, 10, "every server is in the table")
        yield made


def test_listing_has_the_ipvsadm_format(cluster: Cluster) -> None:
    status, out, err = run_program(cluster, "-L", "-n")
    head, _, rest = out.partition("\n")
    assert (status, rest, err) == (0, FULL_LISTING, "")
    assert head.startswith("IP Virtual Server version 1.2.1 (size=")


def test_save_prints_the_commands_that_create_the_table(cluster: Cluster) -> None:
    assert outcome(cluster, "-S", "-n")[1].splitlines() == [
        "-A -t 192.168.6.240:25 -s wlc -p 50",
        "-a -t 192.168.6.240:25 -r 192.168.6.6:25 -m -w 1",
        "-a -t 192.168.6.240:25 -r 192.168.6.7:25 -m -w 2",
        "-A -t 192.168.6.240:80 -s wrr -p 50",
        "-a -t 192.168.6.240:80 -r 192.168.6.4:80 -m -w 2",
        "-a -t 192.168.6.240:80 -r 192.168.6.5:80 -m -w 1",
    ]


def test_manually_added_service_stays_and_configured_service_is_restored(cluster: Cluster) -> None:
    service, server = ("-t", "192.168.6.240:8080"), ("-r", "192.168.6.4:80")
    assert outcome(cluster, "-A", *service, "-s", "rr") == (0, "", "")
    assert outcome(cluster, "-A", *service, "-s", "rr")[2] == "Service already exists\n"
    assert outcome(cluster, "-a", *service, *server, "-m", "-w", "5") == (0, "", "")
    assert outcome(cluster, "-a", *service, *server, "-m")[2] == "Destination already exists\n"
    assert outcome(cluster, "-e", *service, *server, "-m", "-w", "7") == (0, "", "")
    assert outcome(cluster, "-D", "-t", "192.168.6.240:80")[:2] == (0, "")
    wait_until(lambda: "192.168.6.240:80 wrr" in outcome(cluster, "-Ln")[1], 20, "the configured service is restored")
    out = outcome(cluster, "-Ln")[1]
    assert "192.168.6.240:8080 rr\n  -> 192.168.6.4:80               Masq    7 " in out
    assert outcome(cluster, "-d", *service, "-r", "192.168.6.9:80")[2] == "No such destination\n"
    assert outcome(cluster, "-d", *service, *server) == (0, "", "")
    assert outcome(cluster, "-D", *service) == (0, "", "")
    assert outcome(cluster, "-D", *service)[2] == "No such service\n"
    assert run_program(cluster, "-L", "-n", *service)[0] == 1


def test_a_saved_table_is_restored(cluster: Cluster) -> None:
    lines = "-A -t 192.168.6.240:8081 -s wlc\n-a -t 192.168.6.240:8081 -r 192.168.6.5:80 -m -w 3\n"
    assert run_program(cluster, "-R", stdin=lines) == (0, "", "")
    assert lines in outcome(cluster, "-S", "-n")[1]
    assert outcome(cluster, "-D", "-t", "192.168.6.240:8081") == (0, "", "")


def test_connections_are_counted_listed_and_zeroed(cluster: Cluster) -> None:
    held = client_of(cluster).open_connections(WEB, 3)
    assert len(held) == 3
    out = outcome(cluster, "-L", "-n", "--stats", "-t", "192.168.6.240:80")[1]
    assert out.splitlines()[2].split()[:3] == ["TCP", "192.168.6.240:80", "3"]
    listed = outcome(cluster, "-L", "-n", "-c")[1].splitlines()
    assert listed[:2] == ["IPVS connection entries", "pro expire state       source             virtual            destination"]
    assert sum(line.split()[2] == "ESTABLISHED" for line in listed[2:]) == 3
    assert outcome(cluster, "-L", "-n", "--rate", "-t", "192.168.6.240:80")[0] == 0
    assert outcome(cluster, "-Z", "-t", "192.168.6.240:80") == (0, "", "")
    out = outcome(cluster, "-L", "-n", "--stats", "-t", "192.168.6.240:80")[1]
    assert out.splitlines()[2].split()[:3] == ["TCP", "192.168.6.240:80", "0"]
    for sock in held:
        sock.close()


def test_timeouts_and_roles_are_shown(cluster: Cluster) -> None:
    plane = cluster.snapshot(cluster.topology.directors[0]).balancer.plane
    half_closed_s = 900 if plane == "proxy" else 120
    assert outcome(cluster, "-L", "--timeout") == (0, f"Timeout (tcp tcpfin udp): 900 {half_closed_s} 300\n", "")
    assert outcome(cluster, "--set", "0", "60", "0") == (0, "", "")
    assert outcome(cluster, "-L", "--timeout")[1] == "Timeout (tcp tcpfin udp): 900 60 300\n"
    if plane == "proxy":
        assert outcome(cluster, "-L", "--daemon") == (0, "", "")
        return
    assert outcome(cluster, "-L", "--daemon") == (0, "master sync daemon (mcast=eth0, syncid=51)\n", "")
    assert outcome(cluster, "--start-daemon", "master", "--mcast-interface", "eth0")[2] == "Operation not supported\n"
