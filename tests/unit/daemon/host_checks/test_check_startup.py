"""``relevo check`` reports what the daemon would be unable to set up, or would reject after its start."""

import asyncio
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path

import pytest

from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.options import Options
from relevo.firewall import no_accept_rules
from relevo.host.processes import privileges
from relevo.node.discovery.validate_servers import MAX_DISCOVERED
from relevo.planes import registry
from relevo.planes.ebpf import layout
from relevo.planes.ebpf.requirements import MAX_SERVERS
from tests.forked import in_child
from tests.processes import ROOT_ONLY, write_script
from tests.unit.daemon.config.check_command import HEAD, INSTANCE, SERVICE, run_check

WEB_SERVICE = SERVICE % (80, "NAT", 80, "")
DISCOVERING = "virtual_server 192.0.2.1 80 {\nprotocol TCP\nlb_kind NAT\ndiscover file %s\nreal_server * 80 {\n}\n}\n"


@pytest.fixture
def public() -> Iterator[Path]:
    """A directory that the daemon's workers may enter."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


def warnings(directory: Path, text: str) -> list[str]:
    return [each["message"] for each in run_check(directory, text) if each["severity"] != "note"]


def addresses(count: int) -> str:
    return "".join(f"{ip_address('10.0.0.0') + number}\n" for number in range(count))


@pytest.mark.parametrize(
    ("settings", "blocks", "expected"),
    [
        ("", "net_namespace no-such-namespace", "network namespace no-such-namespace does not exist"),
        ("vrrp_cpu_affinity 1023", "", "vrrp_cpu_affinity lists no CPU of this host"),
        ("vrrp_cpu_affinity 0 1023", "", ""),
        ("notify_fifo DIR/none/fifo", "", "the directory DIR/none does not exist"),
        ("notify_fifo DIR/none/fifo\nstartup_script /bin/true root", "", ""),
        ("notify_fifo /run/no-such-service/fifo", "", ""),
        ("vrrp_notify_fifo DIR/test.conf", "", "the file exists and is not a FIFO"),
        ("lvs_notify_fifo DIR/fifo", "", ""),
        ("enable_snmp_vrrp\nsnmp_socket tcp:localhost:70500", "", "invalid snmp_socket 'tcp:localhost:70500'"),
        ("enable_snmp_vrrp\nsnmp_socket DIR/not-yet-created", "", ""),
        ("lvs_notify_fifo DIR/fifo no-such-user", "", "user 'no-such-user' does not exist"),
        ("", "web {\nsocket DIR/test.conf\n}", "not a socket"),
        ("", "web {\nsocket DIR/" + "a" * 107 + "\n}", "the socket's path is longer than 107 bytes"),
    ],
)
def test_setting_that_cannot_be_applied_is_reported(tmp_path: Path, settings: str, blocks: str, expected: str) -> None:
    found = warnings(tmp_path, f"{HEAD % settings}{blocks}\n{WEB_SERVICE}".replace("DIR", str(tmp_path)))
    assert [expected.replace("DIR", str(tmp_path)) in message for message in found] == [True] * bool(expected)


def test_initial_value_needs_the_directory_of_its_file(tmp_path: Path) -> None:
    text = HEAD % "" + "track_file f {\nfile %s\ninit_file\n}\n" + SERVICE % (80, "NAT", 80, "FILE_CHECK {\ntrack_file f\n}")
    assert warnings(tmp_path, text % (tmp_path / "f")) == []
    assert "cannot write the initial value" in warnings(tmp_path, text % (tmp_path / "none" / "f"))[0]


@pytest.mark.parametrize(
    ("address", "name", "count"),
    [("0.0.0.0", "nginx", 2), ("127.0.0.1", "nginx", 1), ("::", "nginx", 0), ("0.0.0.0", "relevo", 0)],
)
@pytest.mark.usefixtures("lone_host")
def test_port_of_another_program_is_reported(tmp_path: Path, address: str, name: str, count: int) -> None:
    family = "AF_INET6" if ":" in address else "AF_INET"
    script = f"from socket import *; server = create_server(({address!r}, 80), family={family}); print(); open(0).read()"
    (tmp_path / name).write_text(script)
    command = [sys.executable, "-ISu", tmp_path / name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout.readline() == b"\n"
        found = warnings(tmp_path, HEAD % "" + "web {\nlisten 127.0.0.1 80\n}\n" + WEB_SERVICE)
    assert [f"(PID {server.pid}) listens on {address}:80" in message for message in found] == [True] * count


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        pytest.param(addresses(MAX_DISCOVERED), "", id="at the limit"),
        pytest.param(addresses(MAX_DISCOVERED + 1), "the source lists 16385 servers, but the maximum is 16384", id="too many"),
        pytest.param("#" * (4 << 20) + "\n10.0.0.1", "the file is larger than 4 MB", id="too large"),
        ("10.0.0.1\n10.0.0.300", "line 2: invalid server '10.0.0.300'"),
        ("- targets: [10.0.0.1]", "the server list is YAML"),
        ("", "the server list is empty"),
    ],
)
def test_server_list_is_parsed_as_by_the_daemon(public: Path, content: str, expected: str) -> None:
    (public / "servers").write_text(content)
    (public / "servers").chmod(0o644)
    found = warnings(public, HEAD % "" + DISCOVERING % (public / "servers"))
    assert [expected in message for message in found] == [True] * bool(expected)


@pytest.mark.skipif(os.geteuid() != 0, reason="only a daemon that runs as root changes its user")
@pytest.mark.parametrize("closed", ["servers", "."])
def test_server_list_must_be_readable_by_the_discovery_process(public: Path, closed: str) -> None:
    (public / "servers").write_text("10.0.0.1")
    (public / closed).chmod(0o700)
    (message,) = warnings(public, HEAD % "" + DISCOVERING % (public / "servers"))
    assert f"the user relevo-discover has no permission for {public / closed}:" in message


@pytest.mark.parametrize(("allowed", "count"), [("10.0.0.1\n10.1.0.7/24\n10.1.0.9/24", 0), ("10.1.0.0/24\n10.1.0.0/25", 1)])
def test_distinct_prefixes_of_both_lists_count_towards_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allowed: str, count: int
) -> None:
    monkeypatch.setattr(layout, "MAX_LISTINGS", 4)
    (tmp_path / "deny").write_text(addresses(3) * 2)
    (tmp_path / "allow").write_text(allowed)
    found = warnings(tmp_path, HEAD % f"deny_file {tmp_path}/deny\nallow_file {tmp_path}/allow" + WEB_SERVICE)
    assert [message.startswith(f"{tmp_path}/deny: ") and "more than 4 prefixes" in message for message in found] == [True] * count


def too_many_servers(count: int) -> str:
    return "".join(f"real_server {address} 80 {{\n}}\n" for address in addresses(count).split())


@pytest.mark.parametrize(
    ("plane", "settings", "service", "expected"),
    [
        pytest.param("ebpf", "", too_many_servers(MAX_SERVERS), "", id="at the limit"),
        pytest.param("ebpf", "", too_many_servers(MAX_SERVERS + 1), "at most 4096 servers per service", id="too many"),
        ("ebpf", "", "discover file DIR/servers\nreal_server * 80 {\n}", "has 4097 servers with those of its files"),
        ("ipvs", "", "discover file DIR/servers\nreal_server * 80 {\n}", ""),
        ("ebpf", "", "lb_kind FULLNAT\nreal_server ::1 80 {\n}", "cannot reach a loopback address"),
        ("proxy", "", "lb_kind FULLNAT\nreal_server ::1 80 {\n}", ""),
        ("proxy", "", "protocol SCTP\n" + too_many_servers(1), "does not support SCTP"),
        ("proxy", "", "lb_algo lblc\n" + too_many_servers(1), ""),  # a note: the service works
        ("ipvs", "lvs_sync_daemon lo peer 192.0.2.2", too_many_servers(1), "cannot send to a peer by unicast"),
        ("ebpf", "lvs_sync_daemon lo peer 192.0.2.2", too_many_servers(1), ""),
    ],
)
def test_what_the_data_plane_would_reject_is_a_warning(
    public: Path, monkeypatch: pytest.MonkeyPatch, plane: str, settings: str, service: str, expected: str
) -> None:
    monkeypatch.setattr(registry, "unavailable_reason", lambda _: "")
    (public / "servers").write_text(addresses(MAX_SERVERS + 1))
    (public / "servers").chmod(0o644)
    protocol = "" if "protocol" in service else "protocol TCP"
    text = f"global_defs {{\ndata_plane {plane}\n{settings}\n}}\nvirtual_server 192.0.2.1 80 {{\n{protocol}\n{service}\n}}\n"
    found = warnings(public, text.replace("DIR", str(public)))
    assert [expected in message for message in found] == [True] * bool(expected)


def test_no_accept_needs_nft(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(no_accept_rules, "DEFAULT_PATH", str(tmp_path))
    text = INSTANCE % ("A", "lo", 1, "192.0.2.1", "no_accept")
    assert warnings(tmp_path, text) == ["nft is not installed: packets for no_accept addresses are not dropped"]


@pytest.fixture
def units(tmp_path, monkeypatch):
    """The unit directories of a booted host that has Relevo's package."""
    for name, directory in (("PACKAGED_UNITS", "lib"), ("LOCAL_UNITS", "etc"), ("RUNNING_SYSTEMD", "run")):
        (tmp_path / directory / "multi-user.target.wants").mkdir(parents=True)
        monkeypatch.setattr(f"relevo.host.files.systemd_unit.{name}", str(tmp_path / directory))
    (tmp_path / "lib/relevo.service").touch()
    monkeypatch.setattr("relevo.daemon.host_checks.check_referenced_files.UNIT_USER", "root")  # who can read pytest's directories
    return tmp_path


def has_unit_warning(directory, command):
    text = f'vrrp_script chk {{\nscript "{command}"\n}}\n' + INSTANCE % ("A", "lo", 1, "192.0.2.1", "track_script {\nchk\n}")
    return any("fails under relevo.service" in message for message in warnings(directory, text))


@pytest.mark.parametrize(
    ("command", "is_reported"),
    [
        ("/usr/bin/killall -0 haproxy", True),
        ("pkill -0 nginx", True),
        ("/bin/sh -c 'kill -s 0 $(cat /run/x.pid)'", True),
        ("/usr/bin/systemctl restart nginx", True),
        ("/usr/sbin/service keepalived stop", True),
        ("/usr/bin/systemctl is-active nginx", False),
        ("/usr/bin/sudo killall -0 haproxy", False),
        ("/usr/bin/pgrep haproxy # not killall -0", False),
        ("/usr/bin/skill -0", False),
    ],
)
def test_privileged_command_is_reported_in_a_command_and_in_a_script(units, command, is_reported):
    assert has_unit_warning(units, command) is is_reported
    assert has_unit_warning(units, write_script(units / "check", command)) is is_reported


def test_script_in_a_directory_that_the_unit_hides_is_reported(units):
    assert has_unit_warning(units, "/root/check.sh")
    assert not has_unit_warning(units, "/usr/bin/true")


@pytest.mark.parametrize(
    ("files", "is_reported"),
    [
        (["lib/keepalived.service"], False),
        (["etc/keepalived.service"], False),
        (["lib/keepalived.service", "etc/multi-user.target.wants/relevo.service"], True),
    ],
)
def test_signal_test_is_accepted_where_scripts_run_as_root(units, files, is_reported):
    for file in files:
        (units / file).touch()
    assert has_unit_warning(units, "killall -0 haproxy") is is_reported


@pytest.mark.parametrize(("is_privileged", "severity", "hint"), [(True, "fatal", "data_plane auto"), (False, "note", "sudo")])
def test_missing_privileges_of_the_user_are_no_fault_of_the_file(tmp_path, monkeypatch, is_privileged, severity, hint):
    monkeypatch.setattr("relevo.host.processes.privileges.can_configure_network", lambda: is_privileged)
    monkeypatch.setattr("relevo.planes.ebpf.unavailable_reason", lambda: "not permitted")
    diagnostics = run_check(tmp_path, "global_defs {\ndata_plane ebpf\n}\n")
    (diagnostic,) = (each for each in diagnostics if "not permitted" in each["message"])
    assert diagnostic["severity"] == severity
    assert hint in diagnostic["hint"]


def test_keyword_before_a_block_on_one_line_gets_the_advice_to_use_a_new_line(tmp_path):
    diagnostics = run_check(tmp_path, SERVICE % (80, "NAT", 80, "weight 3 TCP_CHECK { }"), "--offline")
    assert [each["hint"] for each in diagnostics if "takes no block" in each["message"]] == [
        "start the next keyword on a new line"
    ]


@ROOT_ONLY
@pytest.mark.usefixtures("units")
@pytest.mark.parametrize(("mode", "is_reported"), [(0o600, True), (0o644, False)])
def test_include_that_the_service_cannot_read_is_reported(public, monkeypatch, mode, is_reported):
    monkeypatch.setattr("relevo.daemon.host_checks.check_referenced_files.DEFAULT_CONFIGURATION", str(public / "test.conf"))
    monkeypatch.setattr("relevo.daemon.host_checks.check_referenced_files.UNIT_USER", "nobody")
    for name, permissions in (("test.conf", 0o644), ("web.inc", mode)):
        (public / name).write_text("# text\n")
        (public / name).chmod(permissions)
    expected = f"relevo.service runs as the user nobody, who may not read {public}/web.inc"
    assert warnings(public, HEAD % "" + "include web.inc\n") == [expected] * is_reported


@ROOT_ONLY
@pytest.mark.parametrize("closed", ["conf.d", "conf.d/web.inc"])
def test_include_that_the_daemon_cannot_read_is_an_error_of_the_file(public, closed):
    (public / "conf.d").mkdir(0o755)
    (public / "conf.d/web.inc").write_text("# text\n")
    (public / "main.conf").write_text(HEAD % "" + "include conf.d/*.inc\n")
    (public / "main.conf").chmod(0o644)

    def error_without_capabilities():
        privileges.change_user(0, 0, frozenset())
        options = Options(file=str(public / "main.conf"), runtime=public, state=public)
        loaded = asyncio.run(load_async(options.file, options, check_host=False))
        return loaded.error or loaded.ignored_errors

    assert in_child(error_without_capabilities) == ""
    os.chown(public / closed, 65534, 65534)
    (public / closed).chmod(0o600)
    assert in_child(error_without_capabilities) == f"the daemon's user may not read {public / closed}, which is included"


SCRIPT_USERS = [
    ("script_user root\nstartup_script /bin/true", True),
    ("startup_script /bin/true root", True),
    ("script_user root\nstartup_script /bin/true nobody", False),
    ("script_user root", False),
]
"""Lines of global_defs, and whether a daemon of the user nobody cannot honour them."""


@pytest.mark.usefixtures("units")
@pytest.mark.parametrize(("settings", "is_error"), SCRIPT_USERS)
def test_script_user_that_the_service_cannot_become_is_an_error(public, monkeypatch, settings, is_error):
    monkeypatch.setattr("relevo.daemon.host_checks.check_startup.UNIT_USER", "nobody")
    errors = [each["message"] for each in run_check(public, HEAD % settings) if each["severity"] == "error"]
    assert ["as root with relevo-keepalived.service" in error for error in errors] == [True] * is_error


@ROOT_ONLY
def test_unprivileged_daemon_starts_with_another_script_user_but_lists_it_as_a_mistake(public):
    (public / "main.conf").write_text(HEAD % SCRIPT_USERS[0][0])
    (public / "main.conf").chmod(0o644)
    options = Options(file=str(public / "main.conf"), runtime=public, state=public, strict=True)

    def load_as_nobody():
        privileges.change_user(65534, 65534, frozenset({privileges.CAP_DAC_READ_SEARCH}))  # for the installed modules
        loaded = asyncio.run(load_async(options.file, options))
        return loaded.blocking, loaded.ignored_errors, [each.message for each in loaded.mistakes]

    blocking, errors, (mistake,) = in_child(load_as_nobody)
    assert (blocking, mistake in errors) == ("", True)
    assert mistake.startswith("cannot run scripts as root, because the daemon runs as nobody")


@pytest.mark.usefixtures("units")
def test_service_needs_no_script_user_for_script_security(public):
    assert warnings(public, "global_defs {\nenable_script_security\nstartup_script /bin/true\n}\n") == []
