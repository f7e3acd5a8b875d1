"""The summary line of ``relevo check``, and the warnings that only this command adds."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.config import compile_text


def test_summary_pluralises_only_countable_severities(tmp_path: Path) -> None:
    file = tmp_path / "test.conf"
    file.write_text("vrrp_instance A {\ninterface\nvirtual_router_id\n}\nvrrp_instance B {\n}\n")
    done = CliRunner().invoke(check, ["--offline", str(file)])
    assert done.stdout == "0 VRRP instances, 0 virtual servers, 0 real servers: 2 errors, 1 fatal, 2 missing\n"


NOTIFYING = (
    "global_defs {\nenable_script_security\n}\n"
    'vrrp_instance V {\ninterface lo\nvirtual_router_id 1\nno_virtual_ipaddress\nnotify "%s"\n}\n'
)


@pytest.mark.parametrize(
    ("command", "operator"),
    [
        ("/bin/ss -t | grep 80", "|"),
        ("/bin/ps aux|grep nginx", "|"),
        ("/bin/curl -s localhost 2>&1", "2>"),
        ("/bin/test -f /a && /bin/b", "&&"),
        ("/bin/systemctl is-active ssh && /bin/b", "&&"),
        ("/bin/a||/bin/b", "||"),
        ("/bin/a; /bin/b", ";"),
        ("/bin/a &", "&"),
        ("/bin/echo MASTER > /run/state", ">"),
        ("/bin/echo MASTER>>/run/state", ">>"),
        ("/bin/mail root < /a", "<"),
        ("/bin/kill $(cat /run/pid)", "$("),
        ("/bin/kill `pidof a`", "`"),
        ("/bin/sh -c 'a' | b", "|"),
        ("/bin/sh -c 'a | b > /c; d'", ""),
        (r"/bin/sh -c \"a | b\"", ""),
        ("/bin/grep -c '|' /a", ""),
        ("/bin/pgrep nginx|haproxy", ""),
        ("/bin/cut -d | -f 1 /a", ""),
        ("/bin/awk -F; -f /a", ""),
        ("/bin/find /a -exec b {} ;", ""),
        ("/bin/test a > b", ""),
        ("/bin/curl http://localhost/?a=1&b=2", ""),
        ("/bin/timeout 5 ssh host a && b", ""),
        ("</dev/tcp/127.0.0.1/80", ""),
        ("< /run/file", ""),
    ],
)
def test_shell_operator_in_a_command_is_a_warning_of_check_only(tmp_path: Path, command: str, operator: str) -> None:
    file = tmp_path / "test.conf"
    file.write_text(NOTIFYING % command)
    done = CliRunner().invoke(check, ["--offline", str(file)])
    assert done.exit_code == (5 if operator else 0)
    assert (f"test.conf:8:8: warning: '{operator}' is passed to the program" in done.stderr) == bool(operator)
    assert not list(compile_text(NOTIFYING % command, "test.conf").diagnostics)


def test_instance_without_addresses_gets_a_hint_that_names_no_virtual_ipaddress(tmp_path: Path) -> None:
    file = tmp_path / "test.conf"
    file.write_text((NOTIFYING % "/bin/true").replace("no_virtual_ipaddress\n", ""))
    done = CliRunner().invoke(check, ["--offline", str(file)])
    assert (done.exit_code, "or no_virtual_ipaddress if" in done.stderr) == (5, True)
