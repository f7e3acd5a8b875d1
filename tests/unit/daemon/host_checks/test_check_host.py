"""The host checks of ``relevo check``: whether a configuration fits this host and its data plane."""

import os
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.daemon.host_checks import check_referenced_files
from tests.unit.daemon.config.check_command import HEAD, INSTANCE, SERVICE, run_check, words_and_messages


def local(lines: str = "", interface: str = "lo", addresses: str = "10.0.0.1") -> str:
    return INSTANCE % ("A", interface, 1, addresses, lines)


LOCAL = local()
GROUP = LOCAL + INSTANCE % ("B", "lo", 2, "10.0.0.2", "") + "vrrp_sync_group G {\ngroup {\nA\nB\n}\n%s\n}\n"
TRACKED = "vrrp_script chk {\nscript %s\n}\n" + local("track_script {\nchk\n}")
MISSING = "does not exist on this host"
OF_A = "of vrrp_instance 'A'"
NO_SCRIPT = "cannot run: /nope/script: No such file or directory"


@pytest.mark.parametrize(
    ("text", "word", "message"),
    [
        (local(interface="nope0"), "nope0", f"interface nope0 {OF_A} {MISSING}"),
        (
            local(addresses="10.0.0.1\n10.0.0.2/24 brd + dev nope1"),
            "nope1",
            f"interface nope1 of address 10.0.0.2/24 {OF_A} {MISSING}",
        ),
        (
            local("virtual_ipaddress_excluded {\n10.0.0.3 dev nope2\n}"),
            "nope2",
            f"interface nope2 of address 10.0.0.3/32 {OF_A} {MISSING}",
        ),
        (local("track_interface {\nnope3 weight 5\n}"), "nope3", f"interface nope3 of track_interface {OF_A} {MISSING}"),
        (local(interface="$IF"), "$IF", "vrrp_instance 'A': '$IF' contains an undefined variable"),
        (local("notify_fault /bin/true no-user"), "/bin/true", f"notify_fault {OF_A} cannot run: user 'no-user' {MISSING}"),
        (local("notify /bin/true root no-group"), "/bin/true", f"notify {OF_A} cannot run: group 'no-group' {MISSING}"),
        (local("notify_stop /nope/script"), "/nope/script", f"notify_stop {OF_A} {NO_SCRIPT}"),
        (TRACKED % "/nope/script", "/nope/script", f"script of vrrp_script 'chk' {NO_SCRIPT}"),
        (GROUP % "notify_fault /nope/script", "/nope/script", f"notify_fault of vrrp_sync_group 'G' {NO_SCRIPT}"),
    ],
)
def test_missing_host_resource_is_reported_at_its_position(tmp_path, text, word, message):
    text = HEAD % "" + text
    offline = words_and_messages(run_check(tmp_path, text, "--offline"), text)
    assert [each for each in words_and_messages(run_check(tmp_path, text), text) if each not in offline] == [(word, message)]
    assert all("is not defined" in each[1] for each in offline)


def test_trailing_whitespace_in_a_secret_is_reported(tmp_path):
    secret = written(tmp_path / "secret", b"sixteen letters! \n")
    lines = f"smtp_password file:{secret}\nlvs_sync_daemon lo A\nlvs_sync_key file:{secret}"
    text = HEAD % lines + LOCAL
    message = f"{secret} ends with whitespace, which is part of the secret"
    assert [each[1] for each in words_and_messages(run_check(tmp_path, text), text)].count(message) == 2
    secret.write_text("sixteen letters!\n")
    assert message not in [each[1] for each in words_and_messages(run_check(tmp_path, text), text)]


@pytest.mark.parametrize(
    ("line", "word", "message"),
    [
        ("script_user no-such-user", "no-such-user", f"user 'no-such-user' of script_user {MISSING}: scripts cannot run"),
        ("lvs_sync_daemon nope9 A", "nope9", f"interface nope9 of lvs_sync_daemon {MISSING}"),
        ("data_plane ebpf\ndeny_file /nope/denied", "/nope/denied", "/nope/denied does not exist"),
        (
            "lvs_sync_daemon lo A\nlvs_sync_key file:/nope/key",
            "file:/nope/key",
            "cannot use the key: cannot read /nope/key: No such file or directory",
        ),
    ],
)
def test_resources_in_global_defs_are_checked(tmp_path, line, word, message):
    text = HEAD % line + LOCAL
    assert (word, message) in words_and_messages(run_check(tmp_path, text), text)


@pytest.mark.parametrize(
    ("account", "script", "warns"),
    [("no-such-user", "/bin/true", True), ("no-such-user", "/bin/true root", False), ("root", "/bin/true", False)],
)
def test_scripts_that_keepalived_ignores_without_a_user_are_reported(tmp_path, monkeypatch, account, script, warns):
    monkeypatch.setattr("relevo.daemon.host_checks.check_host.DEFAULT_USER", account)
    text = "global_defs {\nenable_script_security\n}\n" + local(f"notify {script}")
    assert any("keepalived ignores them" in finding["message"] for finding in run_check(tmp_path, text)) is warns


@pytest.mark.parametrize(
    ("before", "keyword"), [("", "startup_script"), ("", "shutdown_script"), ("notify_fifo /run/x", "notify_fifo_script")]
)
def test_scripts_in_global_defs_are_checked(tmp_path, before, keyword):
    text = HEAD % f"{before}\n{keyword} /bin/true no-such-user" + LOCAL
    message = f"{keyword} of global_defs cannot run: user 'no-such-user' {MISSING}"
    assert message in [each["message"] for each in run_check(tmp_path, text)]


def test_missing_interface_is_reported_for_each_instance(tmp_path):
    text = HEAD % "" + local(interface="nope0") + INSTANCE % ("B", "nope0", 2, "10.0.0.2", "")
    findings = run_check(tmp_path, text)
    assert [f["message"] for f in findings] == [f"interface nope0 of vrrp_instance '{name}' {MISSING}" for name in "AB"]
    assert [f["line"] for f in findings] == [7, 15]


def test_unsupported_feature_is_reported_at_its_service(tmp_path):
    text = HEAD % "" + SERVICE % (80, "NAT", 80, "") + SERVICE % (81, "DR", 81, "") + SERVICE % (82, "TUN", 82, "")
    findings = run_check(tmp_path, text)
    assert [word for word, _ in words_and_messages(findings, text)] == ["DR", "TUN"]
    assert all("does not support lb_kind" in f["message"] for f in findings)


def test_unknown_script_user_is_reported_at_the_real_server(tmp_path):
    text = HEAD % "" + SERVICE % (80, "NAT", 80, "notify_up /bin/true no-such-user")
    (finding,) = run_check(tmp_path, text)
    assert finding["message"].startswith("notify_up of virtual_server '[192.0.2.1]:tcp:80' cannot run: user 'no-such-user'")
    assert finding["line"] == 9


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("notify_up /bin/true no-such-user", "notify_up of virtual_server '[192.0.2.1]:tcp:80' cannot run: user"),
        ('HTTP_GET {\nurl {\npath /\nregex "("\n}\n}', "the check always fails"),
    ],
)
def test_template_of_discovered_servers_is_checked(tmp_path, body, message):
    text = (
        HEAD % ""
    ) + f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\ndiscover file /etc/x\nreal_server * 80 {{\n{body}\n}}\n}}\n"
    assert [each["message"] for each in run_check(tmp_path, text) if message in each["message"]]


def test_diagnostic_in_an_included_file_names_the_including_file(tmp_path):
    (tmp_path / "more.conf").write_text(local(interface="nope0"))
    (finding,) = run_check(tmp_path, HEAD % "" + "include more.conf\n")
    assert finding["file"] == str(tmp_path / "more.conf")
    assert finding["chain"] == [{"how": "included from", "file": str(tmp_path / "test.conf"), "line": 6}]


def test_included_position_is_rendered_with_the_including_file(tmp_path):
    (tmp_path / "more.conf").write_text("vrrp_instanse X {\n}\n" + LOCAL)
    file = tmp_path / "test.conf"
    file.write_text("include more.conf\n")
    output = CliRunner().invoke(check, ["--offline", str(file)]).stderr
    assert f"      = included from {file}:1\n" in output


def test_announced_vip_must_be_configured_on_the_node(tmp_path):
    text = (HEAD % "") + SERVICE % (80, "NAT", 80, "") + "bgp {\nannounce 192.0.2.1\nkey file:/nope/key\n}\n"
    findings = words_and_messages(run_check(tmp_path, text), text)
    assert ("file:/nope/key", "cannot use the key: cannot read /nope/key: No such file or directory") in findings
    message = "192.0.2.1 is announced but is not configured on this node: data plane 'proxy' will not receive its packets"
    assert message in dict(map(reversed, findings))
    text = "static_ipaddress {\n192.0.2.1 dev lo\n}\n" + text
    assert message not in dict(map(reversed, words_and_messages(run_check(tmp_path, text), text)))


def written(path: Path, content: bytes, mode: int = 0o600) -> Path:
    path.write_bytes(content)
    path.chmod(mode)
    return path


DISCOVERING = "virtual_server 192.0.2.1 80 {\nprotocol TCP\ndiscover %s\nreal_server * 80 {\n}\n}\n"


@pytest.mark.parametrize(
    "text",
    [
        "web {\nread_token FILE\n}\n",
        "web {\nwrite_token FILE\n}\n",
        "web {\ncertificate FILE\n}\n",
        "web {\nsocket FILE/web.sock\n}\n",
        "global_defs {\nwebhook file:FILE\n}\n",
        "global_defs {\ndirectors 127.0.0.1 10.0.0.3\ndirectors_key file:FILE\n}\n",
        DISCOVERING % "http http://127.0.0.1/ token file:FILE",
        DISCOVERING % "http https://127.0.0.1/ ca FILE",
        DISCOVERING % "file FILE",
        DISCOVERING % "command FILE",
    ],
)
def test_missing_file_is_reported_in_the_block_that_references_it(tmp_path, text):
    findings = run_check(tmp_path, LOCAL + text.replace("FILE", "/nope/file"))
    (finding,) = (finding for finding in findings if re.search(r"/nope/file|\*\*\*", finding["message"]))
    assert finding["severity"] == "warning"
    assert finding["line"] > LOCAL.count("\n")


def test_world_readable_token_is_reported_with_a_hint(tmp_path):
    token = written(tmp_path / "token", b"sesame\n", 0o644)
    text = LOCAL + f"web {{\nread_token {token}\n}}\n"
    (finding,) = run_check(tmp_path, text)
    assert words_and_messages([finding], text) == [
        (str(token), f"cannot use read_token: {token}: the token is accessible to other users")
    ]
    assert finding["hint"] == f"chmod 600 {token}"
    token.chmod(0o600)
    assert run_check(tmp_path, text) == []


def test_token_written_in_place_of_its_file_name_is_not_printed(tmp_path):
    (finding,) = run_check(tmp_path, LOCAL + "web {\nread_token sesame\n}\n")
    assert "sesame" not in finding["message"] + finding["hint"]


def test_file_unreadable_for_the_current_user_is_a_note(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(check_referenced_files, "os", SimpleNamespace(**{**vars(os), "open": refuse, "geteuid": lambda: 12345}))
    (finding,) = run_check(tmp_path, LOCAL + "web {\nread_token /etc/token\n}\n")
    assert (finding["severity"], finding["hint"]) == ("note", "run the command with sudo")


def test_token_unreadable_for_the_daemon_user_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(check_referenced_files, "_user_of_daemon", lambda: 12345)
    (finding,) = run_check(tmp_path, LOCAL + f"web {{\nread_token {written(tmp_path / 'token', b'sesame')}\n}}\n")
    assert "the daemon runs as user 12345, which may not read" in finding["message"]


@pytest.mark.parametrize(("content", "missing"), [(b"nothing", "certificate"), (b"-----BEGIN CERTIFICATE-----", "key")])
def test_certificate_that_openssl_rejects_is_reported(tmp_path, content, missing):
    (finding,) = run_check(tmp_path, LOCAL + f"web {{\ncertificate {written(tmp_path / 'web.pem', content)}\n}}\n")
    assert finding["message"].endswith(f"web.pem does not contain a {missing} in PEM format")


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"192.0.2.0/24\n", None),
        (b"192.0.2.0/24\n192.0.2.300\n", "prefix: the other lines are used"),
        (b"<html>\n404\n", "starting at line 1: no line is valid, so the previous list"),
    ],
)
def test_invalid_lines_of_a_prefix_list_are_reported(tmp_path, content, words):
    findings = run_check(tmp_path, LOCAL + f"global_defs {{\ndeny_file {written(tmp_path / 'list', content)}\n}}\n")
    assert [words in finding["message"] for finding in findings] == [True] * bool(words)


@pytest.mark.parametrize(
    ("line", "end"),
    [
        (b"#!/bin/sh -e", None),
        (b"#!/bin/sh\r", "has Windows (CRLF) line endings"),
        (b"#! /nope/sh -e", "/nope/sh does not exist"),
    ],
)
def test_script_with_a_missing_interpreter_is_reported(tmp_path, line, end):
    script = written(tmp_path / "script", line + b"\ntrue\n", 0o755)
    findings = run_check(tmp_path, local(f"notify {script}"))
    assert [finding["message"].endswith(end) for finding in findings if "cannot run" in finding["message"]] == [True] * bool(end)


@pytest.mark.parametrize(("address", "count"), [("198.51.100.77", 1), ("10.0.0.1", 0), ("127.0.0.1", 0), ("::", 0)])
def test_listen_address_must_be_local_or_a_vip(tmp_path, address, count):
    text = LOCAL + f"web {{\nlisten {address}\nlisten ::1\ncertificate /nope\nread_token /nope\n}}\n"
    foreign = [finding for finding in run_check(tmp_path, text) if finding["keyword"] == "listen"]
    message = f"listen {address} is not an address of this host: the dashboard, API and metrics are unreachable at that address"
    assert words_and_messages(foreign, text) == [(address, message)] * count


@pytest.mark.parametrize(
    ("lines", "consequence"),
    [
        ("mcast_src_ip 198.51.100.77", "the adverts of 'A' have a foreign source, which its peers may drop"),
        ("mcast_src_ip 198.51.100.77\ntrack_src_ip", "'A' stays in FAULT"),
        ("unicast_src_ip 198.51.100.77\nunicast_peer {\n198.51.100.78\n}", "'A' stays in FAULT"),
    ],
)
def test_foreign_source_of_adverts_is_reported_with_its_consequence(tmp_path, lines, consequence):
    messages = [finding["message"] for finding in run_check(tmp_path, local(lines))]
    assert f"{lines.split()[0]} 198.51.100.77 is not an address of this host: {consequence}" in messages


@pytest.mark.parametrize(("line", "count"), [(b"#!/bin/sh", 0), (b"#/bin/sh", 1)])
def test_script_without_a_shebang_is_reported(tmp_path, line, count):
    script = written(tmp_path / "script", line + b"\ntrue\n", 0o755)
    findings = run_check(tmp_path, local(f"notify {script}"))
    assert sum("has no #! line" in finding["message"] for finding in findings) == count


@pytest.mark.parametrize(("line", "count"), [("", 1), ("net_namespace blue\n", 0)])
def test_interface_in_another_network_namespace_is_not_reported_missing(tmp_path, line, count):
    findings = run_check(tmp_path, line + local(interface="nowhere0"))
    assert sum(MISSING in finding["message"] for finding in findings) == count


@pytest.mark.skipif(os.geteuid() != 0, reason="only root rejects the links of other users")
@pytest.mark.parametrize(
    "text",
    [
        *(HEAD % f"{name} PATH" for name in ("reload_time_file", "notify_fifo", "state_dump_file")),
        "track_file f {\nfile PATH\n}\n",
    ],
)
def test_link_of_another_user_that_root_does_not_follow_is_reported(tmp_path, text):
    for name in ("private", "public"):
        (tmp_path / name).mkdir(0o700)
    (tmp_path / "public").chmod(0o777)
    (tmp_path / "private/file").touch()
    (link := tmp_path / "public/link").symlink_to(tmp_path / "private")
    for owner, hints in ((65534, 1), (0, 0)):
        os.lchown(link, owner, owner)
        findings = run_check(tmp_path, text.replace("PATH", f"{link}/file"))
        assert sum("chown -h root" in finding["hint"] for finding in findings) == hints


def test_missing_library_password_file_and_invalid_expect_regex_are_reported(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "pg8000", None)
    checks = f"PGSQL_CHECK {{\nuser u\npassword_file {tmp_path}/none\n}}\nTCP_CHECK {{\nexpect_regex (\n}}"
    hints = {each["message"]: each["hint"] for each in run_check(tmp_path, HEAD % "" + SERVICE % (80, "NAT", 80, checks))}
    assert hints["PGSQL_CHECK cannot run: missing Python library pg8000"] == f"{sys.executable} -m pip install pg8000"
    assert any(message.startswith("cannot use the secret of a health check: cannot read") for message in hints)
    assert any(message.endswith("the check always fails") for message in hints)
