"""The host-independent output of ``relevo doctor``."""

import json
import re
import resource

import pytest
from click.testing import CliRunner

from relevo.cli.doctor.command import doctor
from tests.conftest import shell
from tests.unit.in_process_daemon import RunningDaemon

SERVICE = "virtual_server 192.0.2.80 {} {{\n protocol TCP\n lb_kind DR\n real_server 192.0.2.11 {{\n }}\n}}\n"


def findings(*words):
    return {finding["name"]: finding for finding in json.loads(CliRunner().invoke(doctor, ["-j", *map(str, words)]).stdout)}


@pytest.fixture
def default_file(tmp_path, monkeypatch):
    """The default file of a host that has IPVS and no daemon."""
    monkeypatch.setattr("relevo.planes.ipvs.unavailable_reason", str)
    monkeypatch.setattr("relevo.cli.doctor.command.DEFAULT_CONFIGURATION", str(tmp_path / "default.conf"))
    monkeypatch.setenv("RELEVO_RUN_DIR", str(tmp_path / "run"))
    return tmp_path / "default.conf"


def test_proxy_connection_limit_follows_the_open_file_limit():
    finding = findings()["plane proxy"]
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    assert finding["ok"]
    assert finding["found"].startswith(f"always available; up to {limit // 2 - 128} connections")


@pytest.mark.parametrize("is_ok", [False, True])
def test_missing_observation_and_frozen_counters_of_ipvs_are_reported(monkeypatch, is_ok):
    monkeypatch.setattr("relevo.planes.ipvs.unavailable_reason", str)
    monkeypatch.setattr("relevo.planes.ipvs.handshakes.observer.limitations", lambda: [] if is_ok else ["no libbpf"])
    monkeypatch.setattr("relevo.cli.doctor.data_planes.are_counters_frozen", lambda: not is_ok)
    answer = CliRunner().invoke(doctor, ["-j"])
    failed = {finding["name"]: finding["found"] for finding in json.loads(answer.stdout) if not finding["ok"]}
    assert (answer.exit_code, failed.get("ipvs handshakes")) == (0, None if is_ok else "no libbpf")
    assert ("ipvs counters" in failed) is not is_ok


def test_path_check_without_a_daemon_is_not_verified(tmp_path):
    finding = findings("--run-dir", tmp_path / "run")["path check"]
    assert not finding["ok"]
    assert finding["found"].startswith("not verified: no daemon is running")


def test_extensions_of_the_default_file_are_listed_with_their_triggers(default_file):
    default_file.write_text(SERVICE.format(80))
    answer = CliRunner().invoke(doctor, [])
    assert answer.exit_code == 0
    assert f"{default_file} on the ipvs data plane" in answer.stdout
    assert "    port reuse\n      When: The file has a TCP service with DR or TUN.\n      What: Relevo sets" in answer.stdout


@pytest.mark.parametrize(("port", "is_listed"), [(80, False), (50_000, True)])
def test_reserved_ports_are_listed_only_for_an_ephemeral_port(default_file, port, is_listed):
    default_file.write_text(SERVICE.format(port))
    assert ("extension reserved ports" in findings()) is is_listed


def test_connection_sync_is_suggested_for_a_pair_without_it(default_file):
    instance = "vrrp_instance V {\n interface lo\n virtual_router_id 1\n virtual_ipaddress {\n 192.0.2.80\n }\n}\n"
    default_file.write_text(instance + SERVICE.format(80))
    assert "add 'lvs_sync_daemon lo V' to global_defs" in findings()["suggestion"]["found"]


def test_file_without_virtual_servers_gets_no_data_plane_and_no_guessed_check(default_file, monkeypatch):
    monkeypatch.setattr("relevo.planes.ipvs.unavailable_reason", lambda: "missing")
    monkeypatch.setattr("relevo.planes.ebpf.unavailable_reason", lambda: "missing")
    script = 'vrrp_script S {\n script "/usr/bin/redis-cli role"\n}\n'
    instance = (
        "vrrp_instance V {\n interface lo\n virtual_router_id 1\n track_script { S }\n virtual_ipaddress { 192.0.2.80 }\n}\n"
    )
    default_file.write_text(script + instance)
    answer = CliRunner().invoke(doctor, [])
    assert (answer.exit_code, "a local service" in answer.stdout, "--json describes" in answer.stdout) == (
        0,
        True,
        True,
    )
    assert [word for word in ("plane ", "ebpf", "ipvs", "path check", "REDIS_CHECK", "When:") if word in answer.stdout] == []


def test_named_file_with_extensions_off_has_none(default_file, tmp_path):
    default_file.write_text(SERVICE.format(80))
    file = tmp_path / "other.conf"
    file.write_text("global_defs {\n@a extensions off\n}\n" + SERVICE.format(80))
    assert findings(file, "-i", "a")["extensions"]["found"].startswith(f"none for {file}")


def test_extensions_are_unknown_without_a_readable_file(default_file):
    finding = findings()["extensions"]
    assert not finding["ok"]
    assert finding["found"].startswith(f"unknown: cannot read {default_file}")


def test_extensions_of_a_running_daemon_are_those_of_its_loaded_configuration(tmp_path):
    with RunningDaemon(tmp_path, "global_defs {\n data_plane memory\n}\n" + SERVICE.format(80)) as daemon:
        daemon.wait_for(lambda snapshot: snapshot.balancer.services)
        daemon.file.write_text("global_defs {\n extensions off\n}\n")
        found = findings("--run-dir", daemon.run_dir)
    assert f"the running daemon ({daemon.file}) on the memory data plane" in found["extensions"]["found"]
    assert "extension early health checks" in found


@pytest.mark.usefixtures("lone_host")
def test_firewall_passes_drops_or_is_unknown_for_each_service(default_file):
    shell("ip address add 192.0.2.1/24 dev eth0")
    rules = "tcp dport 81 drop; tcp dport 82 meta mark 1 drop; tcp dport 83 ip saddr != 10.0.0.0/8 drop"
    shell(f"nft table ip t {{ chain c {{ type filter hook input priority 0; {rules}; }}; }}")
    default_file.write_text("".join(map(SERVICE.format, (80, 81, 82, 83))))
    results = json.loads(CliRunner().invoke(doctor, ["-j"]).stdout)
    lines = [(each["ok"], re.sub(r" of chain.*?\d\)", "", each["found"])) for each in results if each["name"] == "firewall"]
    assert lines == [
        (False, "TCP 192.0.2.80:81: rule 1 drops its clients (at eth0)"),
        (False, "TCP 192.0.2.80:82: unknown: rule 2 may affect its clients (at eth0)"),
        (False, "TCP 192.0.2.80:83: unknown: rule 3 drops its clients (at eth0), except for some addresses or ports"),
        (True, "TCP 192.0.2.80:80: passes the connections of a remote client"),
    ]


@pytest.mark.usefixtures("lone_host")
def test_chain_that_drops_adverts_and_heartbeats_is_named(default_file):
    shell("ip address add 192.0.2.1/24 dev eth0")
    shell("nft table inet site { chain in { type filter hook input priority 0; policy drop; }; }")
    instance = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 51\nvirtual_ipaddress {\n192.0.2.80/24\n}\n}\n"
    default_file.write_text("global_defs {\ndirectors 192.0.2.1 192.0.2.2\n}\n" + instance)
    results = json.loads(CliRunner().invoke(doctor, ["-j"]).stdout)
    heartbeats, adverts = (each["found"] for each in results if each["name"] == "firewall" and not each["ok"])
    assert "drops heartbeats from 192.0.2.2" in heartbeats and "site" in heartbeats
    assert "drops VRRP adverts from 192.0.2.2" in adverts and "site" in adverts


@pytest.mark.usefixtures("lone_host")
def test_mark_that_no_rule_sets_does_not_pass(default_file):
    default_file.write_text("virtual_server fwmark 7 {\nlb_kind DR\nreal_server 192.0.2.2 80 {\n}\n}\n")
    (line,) = (each for each in json.loads(CliRunner().invoke(doctor, ["-j"]).stdout) if each["name"] == "firewall")
    assert (line["ok"], "mark 7 is missing" in line["found"]) == (False, True)
