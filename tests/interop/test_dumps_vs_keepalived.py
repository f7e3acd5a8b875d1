"""The dump files written on keepalived's signals match keepalived's, because probes and exporters parse them line by line.

The exporters are not packaged by Debian. Their test runs if ``keepalived-exporter`` (github.com/mehdy) and
``keepalived_exporter`` (github.com/gen2brain) are installed.
"""

from __future__ import annotations

import glob
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.conftest import PATH, program
from tests.interop.either_daemon import keepalived_command_of
from tests.interop.keepalived_checks import skip_without_ipvs
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

INSTANCES = """
global_defs {
  router_id lb1
  script_user root
  enable_script_security
  vrrp_version 3
  umask 027
}
vrrp_script good {
  script "/usr/bin/test -d /"
  interval 1
  timeout 1
}
vrrp_script bad {
  script "/usr/bin/false"
  interval 1
  timeout 1
}
vrrp_sync_group G {
  group {
    PLAIN
    IPV6
  }
}
vrrp_instance PLAIN {
  interface v0
  virtual_router_id 51
  priority 150
  advert_int 0.2
  garp_master_delay 7
  notify_master "/usr/bin/true a b"
  virtual_ipaddress {
    10.9.0.9/24
    10.9.0.10/24 label v0:a
    10.9.3.1 dev w0 no_track noprefixroute scope link
  }
  virtual_ipaddress_excluded {
    10.9.1.9/32
    fd00::9/64
  }
  track_script {
    good
  }
  track_interface {
    w0
  }
}
vrrp_instance IPV6 {
  interface v0
  virtual_router_id 52
  advert_int 0.2
  virtual_ipaddress {
    fe80::52/64
    fd00::52
  }
}
vrrp_instance VMAC {
  interface v0
  virtual_router_id 53
  advert_int 0.2
  use_vmac
  no_accept
  virtual_ipaddress {
    10.9.0.53/24
  }
  virtual_ipaddress_excluded {
    10.9.2.53/24 dev w0
  }
  track_script {
    bad weight -10
  }
}
vrrp_instance XMIT_BASE {
  interface v0
  virtual_router_id 54
  advert_int 0.2
  preempt_delay 0.1
  use_vmac named
  vmac_xmit_base
  unicast_src_ip 10.9.0.1
  unicast_peer {
    10.9.0.2
  }
  virtual_ipaddress {
    10.9.0.54
  }
}
vrrp_instance FAULTY {
  interface v0
  virtual_router_id 55
  version 2
  authentication {
    auth_type PASS
    auth_pass secret
  }
  virtual_ipaddress {
    10.9.0.55
  }
  track_script {
    bad
  }
}
vrrp_instance WAITING {
  interface w0
  virtual_router_id 56
  advert_int 40
  strict_mode
  nopreempt
  virtual_ipaddress {
    10.9.2.56
  }
}
"""
STATES = ["MASTER", "MASTER", "MASTER", "MASTER", "FAULT", "BACKUP"]
"""The states that the instances reach."""
SERVICES = """
instance blue
global_defs {
  router_id lb1
  script_user root
  enable_script_security
  data_use_instance
}
bfd_instance gateway {
  neighbor_ip 10.9.0.2
  source_ip 10.9.0.1
  min_rx 100
}
virtual_server 10.9.0.80 80 {
  protocol TCP
  lb_algo wrr
  lb_kind DR
  delay_loop 1
  persistence_timeout 30
  quorum 4
  sorry_server 10.9.0.99 80
  real_server 10.9.0.11 80 {
    weight 3
    MISC_CHECK {
      misc_path /usr/bin/true
    }
  }
  real_server 10.9.0.12 80 {
    weight 2
    MISC_CHECK {
      misc_path /usr/bin/false
    }
  }
}
virtual_server fwmark 7 {
  real_server 10.9.0.13 80 {
  }
}
virtual_server_group web {
  10.9.0.81 443
  10.9.0.82 443
}
virtual_server group web {
  protocol TCP
  real_server 10.9.0.14 443 {
  }
}
"""
WEB_PORT, DEFAULT_MODE_PORT = 9100, 9001
WEB = f"web {{\n  listen 127.0.0.1 {WEB_PORT}\n  keepalived_metrics\n}}\n"
HOST = """
    ip link set lo up
    for name in v w; do ip link add ${name}0 up type veth peer name ${name}1; ip link set ${name}1 up; done
    ip address add 10.9.0.1/24 dev v0
    ip address add fe80::1/64 dev v0 nodad
    ip address add 10.9.2.1/24 dev w0
"""
JSON, STATS_CLEAR = signal.SIGRTMIN + 2, signal.SIGRTMAX - 1
VOLATILE = re.compile("Last transition|Sent|Master router|State = (idle|running)|src_ip = fe80")
"""Lines that differ between any two runs. keepalived also prints the last sender of any advert as the master router."""
EXPORTERS = {
    DEFAULT_MODE_PORT: ("keepalived-exporter", "-cs", "/usr/bin/true"),
    9002: ("keepalived-exporter", "-ka.json"),
    9003: ("keepalived_exporter",),
}
"""The command of each exporter and mode, by its port."""
MIN_SERIES = 14 * len(STATES)
"""Every exporter has 14 counters for each instance."""
LAST_LINES = {".data": "VRRP Script|Keepalive method|local state", ".stats": "WAITING(?s:.*)Zero", ".json": r"\]$"}
"""Text near the end of each kind of file: keepalived creates a file before it writes the content."""


def _is_open(file: Path) -> bool:
    for descriptor in map(Path, glob.iglob("/proc/[0-9]*/fd/*")):
        with suppress(OSError):  # it has just been closed
            if descriptor.samefile(file):
                return True
    return False


Series = dict[tuple[str, frozenset[tuple[str, str]]], float | None]


@dataclass
class Host:
    """Network, mount and PID namespaces in which ``keepalived`` is one of the two daemons.

    An exporter sends its signals to the first process of that name, so it must not see the other daemon.
    """

    directory: Path
    pid: int

    def command(self, *words: str) -> list[str]:
        kinds = {"net": "net", "mount": "mnt", "pid": "pid_for_children"}
        namespaces = [f"--{option}=/proc/{self.pid}/ns/{name}" for option, name in kinds.items()]
        environment = f"PATH={self.directory}/bin:{PATH}", f"RELEVO_STATE_DIR={self.directory}/state"
        return ["nsenter", *namespaces, "env", "-u", "RELEVO_RUN_DIR", *environment, *words]

    def mount(self, arguments: str) -> None:
        """Mount a file system. It can hide the host's directory, which is therefore mounted again at its own path."""
        script = f'cd "$0"; mount {arguments}; mkdir -p "$0"; mount --no-canonicalize --bind . "$0"'
        subprocess.run(self.command("sh", "-ec", script, str(self.directory)), check=True)

    def start(self, *words: str) -> None:
        """Start a program that runs until the namespaces are removed."""
        subprocess.run(self.command("sh", "-c", f'"$@" >>{self.directory}/log 2>&1 &', "sh", *words), check=True)

    def start_daemon(self, temporary_directory: Path) -> None:
        self.start("env", f"TMPDIR={temporary_directory}", "keepalived", "-n", "-l", "-f", f"{self.directory}/file.conf")

    def dump(self, number: int, name: str, process: str = "keepalived") -> str:
        """Send a signal to the process with this PID file, and return the content of the file that it writes."""
        file = self.directory / name
        file.unlink(missing_ok=True)
        subprocess.run(self.command("sh", "-c", f"kill -{int(number)} $(cat /run/{process}.pid)"), check=True)

        def is_written() -> bool:
            """keepalived writes a long file in several parts, so it must also have closed it."""
            has_end = file.exists() and re.search(LAST_LINES[file.suffix], file.read_text())
            return bool(has_end) and not _is_open(file)

        wait_until(is_written, 20.0, f"{name} is written")
        return file.read_text()

    def checker_dump(self) -> str:
        return self.dump(signal.SIGUSR1, "keepalived_check.blue.data", "keepalived/checkers_blue")

    def wait_for_log(self, text: str) -> None:
        log = self.directory / "log"
        wait_until(lambda: log.exists() and text in log.read_text(), 60.0, f"the log has '{text}'")

    def wait_for_states(self) -> None:
        def has_states() -> bool:
            return re.findall("^   State = ([A-Z]+)$", self.dump(signal.SIGUSR1, "keepalived.data"), re.M) == STATES

        self.wait_for_log("Entering MASTER STATE")
        wait_until(has_states, 20.0, "all instances have their states")

    def series(self, port: int) -> Series:
        """Return a complete scrape during which no script was running. The number of sent adverts is replaced with ``None``."""
        found: Series = {}

        def scrape() -> bool:
            curl = self.command(program("curl"), "-s", "--noproxy", "*", f"127.0.0.1:{port}/metrics")
            families = text_string_to_metric_families(subprocess.run(curl, capture_output=True, text=True, check=False).stdout)
            found.clear()
            for name, labels, value, *_ in (sample for family in families for sample in family.samples):
                if name.startswith("keepalived_") and not name.endswith("_build_info"):
                    found[name, frozenset(labels.items())] = None if re.search("advert.*_sent", name) else value
            is_running = any(value for (name, _), value in found.items() if name == "keepalived_script_state")
            return len(found) > MIN_SERIES and not is_running

        wait_until(scrape, 20.0, f"the exporter on port {port} reports all instances")
        return found


@contextmanager
def host(directory: Path, daemon: str, configuration: str) -> Iterator[Host]:
    (directory / "bin").mkdir(parents=True)
    (directory / "bin" / "keepalived").symlink_to(keepalived_command_of(daemon))
    (directory / "file.conf").write_text(configuration)
    (directory / "file.conf").chmod(0o644)
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    script = f"{HOST}echo ready; read line"
    with subprocess.Popen(
        [*unshare, "sh", "-ec", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=os.environ | {"PATH": PATH}
    ) as holder:  # it exits when its input is closed, and the kernel then kills all processes of the PID namespace
        assert holder.stdout and holder.stdout.readline() == b"ready\n"
        created = Host(directory, holder.pid)
        created.mount("-t tmpfs -o mode=755 run /run")
        yield created


@contextmanager
def both_hosts(directory: Path, configuration: str, relevo_lines: str = "") -> Iterator[tuple[Host, Host]]:
    with (
        host(directory / "keepalived", "keepalived", configuration) as theirs,
        host(directory / "relevo", "relevo", configuration + relevo_lines) as ours,
    ):
        yield theirs, ours


@pytest.fixture(scope="module")
def daemons(tmp_path_factory: pytest.TempPathFactory, namespace_refusal: str) -> Iterator[tuple[Host, Host]]:
    if namespace_refusal or os.geteuid() != 0:  # the fixture "namespaces" would run too late
        pytest.skip("root and network namespaces are required")
    with both_hosts(tmp_path_factory.mktemp("dumps"), INSTANCES) as hosts:
        for each in hosts:
            each.start_daemon(each.directory)
        for each in hosts:
            each.wait_for_states()
        yield hosts


def stable_lines(text: str) -> list[str]:
    return [line for line in text.splitlines() if not VOLATILE.search(line)]


def assert_subsequence(theirs: list[str], ours: list[str]) -> None:
    position = 0
    for line in ours:
        assert line in theirs[position:]
        position = theirs.index(line, position) + 1


def test_state_dump_has_a_subset_of_keepalived_lines_in_the_same_order(daemons: tuple[Host, Host]) -> None:
    theirs, ours = (stable_lines(each.dump(signal.SIGUSR1, "keepalived.data")) for each in daemons)
    assert_subsequence(theirs, ours)
    assert "   Interface = named, vmac on v0, xmit base i/f" in ours


def test_statistics_match_keepalived(daemons: tuple[Host, Host]) -> None:
    theirs, ours = (stable_lines(each.dump(signal.SIGUSR2, "keepalived.stats")) for each in daemons)
    assert ours == theirs


def test_json_has_keepalived_keys_types_and_values(daemons: tuple[Host, Host]) -> None:
    def typed(section: dict[str, Any]) -> dict[str, Any]:
        """Pair each value with its type, because 5 == 5.0 == True. keepalived 2.2.7 does not mask the password yet."""
        volatile = ("last_transition", "advert_sent", "auth_data")
        return {key: (type(value), None if key in volatile else value) for key, value in section.items()}

    theirs, ours = (
        [typed(section) for instance in json.loads(each.dump(JSON, "keepalived.json")) for section in instance.values()]
        for each in daemons
    )
    assert ours == theirs
    assert "secret" not in (daemons[1].directory / "keepalived.json").read_text()


def test_file_names_and_modes_match_keepalived_also_for_signals_to_the_vrrp_process(daemons: tuple[Host, Host]) -> None:
    for each in daemons:
        for number, name in (
            (signal.SIGUSR1, "keepalived.data"),
            (signal.SIGUSR2, "keepalived.stats"),
            (JSON, "keepalived.json"),
        ):
            each.dump(number, name, "vrrp")
    theirs, ours = ({file.name: file.stat().st_mode & 0o777 for file in each.directory.glob("keepalived*")} for each in daemons)
    assert ours == theirs == dict.fromkeys(theirs, 0o640)


def test_clear_signal_writes_the_statistics_and_then_resets_them(daemons: tuple[Host, Host]) -> None:
    for each in daemons:
        dumps = [each.dump(number, "keepalived.stats") for number in (STATS_CLEAR, signal.SIGUSR2)]
        assert [text.count("Became master: 1") for text in dumps] == [STATES.count("MASTER"), 0]


def test_checker_and_bfd_dumps_have_a_subset_of_keepalived_lines(tmp_path: Path) -> None:
    skip_without_ipvs()
    with both_hosts(tmp_path, SERVICES, "global_defs {\n  data_plane ipvs\n}\n") as hosts:
        for each in hosts:
            each.start_daemon(each.directory)
            each.wait_for_log("Lost quorum")
            wait_until(lambda each=each: each.checker_dump().count("Has run = yes") == 2, 60.0, "both checks have run")
        assert_subsequence(*(stable_lines(each.checker_dump()) for each in hosts))
        for each in hosts:
            each.dump(signal.SIGUSR1, "keepalived_bfd.blue.data", "keepalived/keepalived_blue")
        assert_subsequence(*(stable_lines((each.directory / "keepalived_bfd.blue.data").read_text()) for each in hosts))


@pytest.mark.full
def test_exporters_report_equal_series_for_both_daemons_and_keepalived_metrics(tmp_path: Path) -> None:
    exporters = [program(name) for name in ("keepalived-exporter", "keepalived_exporter")]
    if Path(sys.executable).is_relative_to("/tmp"):
        pytest.skip("the exporters read /tmp, and the private /tmp would hide Python")
    with both_hosts(tmp_path, INSTANCES, WEB) as (theirs, ours):
        for each in (theirs, ours):
            for exporter in exporters:
                shutil.copy(exporter, each.directory / "bin")
            each.mount("--bind . /tmp")
            each.start_daemon(Path("/tmp"))
        for each in (theirs, ours):
            each.wait_for_states()
            for port, words in EXPORTERS.items():
                each.start(*words, "-web.listen-address", f"127.0.0.1:{port}")
        for port, words in EXPORTERS.items():
            assert ours.series(port) == theirs.series(port), words
        # Relevo has no option like -cs, and reports the results of the tracked scripts in that metric.
        native, exported = (
            {key: value for key, value in series.items() if key[0] != "keepalived_exporter_check_script_status"}
            for series in (ours.series(WEB_PORT), theirs.series(DEFAULT_MODE_PORT))
        )
        assert native == exported
