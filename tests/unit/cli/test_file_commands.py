"""Commands that work on files without a daemon: their output, the files that they write, and their exit statuses."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from relevo.cli import fmt
from relevo.cli.check import check, config
from relevo.cli.diff import diff
from relevo.cli.pair import pair

TIDY = """\
vrrp_instance V {
    state MASTER
    interface eth0
    virtual_router_id 51
    priority 150
    authentication {
        auth_type PASS
        auth_pass sesame
    }
    virtual_ipaddress {
        192.0.2.80
    }
}
"""
UNTIDY = TIDY.replace("    ", "\t").replace("priority ", "priority   ").replace("\n", "\r\n")


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    texts = {
        "idle": "global_defs {\n}\n",
        "tidy": TIDY,
        "untidy": UNTIDY,
        "other": TIDY.replace("51", "52"),
        "wrong": f"{TIDY}@lb1 nonsense\n",
    }
    for name, text in texts.items():
        Path(name).write_bytes(text.encode())


def run(line: str) -> Result:
    name, *words = line.split()
    return CliRunner().invoke(
        {"check": check, "fmt": fmt.fmt, "diff": diff, "config": config, "pair": pair}[name], words, catch_exceptions=False
    )


@pytest.mark.parametrize(
    ("line", "status", "out", "err"),
    [
        ("check --offline tidy", 0, "1 VRRP instance", ""),
        ("check --offline -i lb1 wrong", 5, "1 warning", "nonsense"),
        ("check --offline -i lb1 -q wrong", 5, "", ""),
        ("check --offline -q idle", 0, "", ""),
        ("check --offline -q --strict idle", 5, "", ""),
        ("check --offline -q --strict tidy", 0, "", ""),
        ("check --offline --sarif tidy", 0, '"version":"2.1.0"', ""),
        ("fmt --check tidy", 0, "", ""),
        ("fmt --check untidy", 1, "", ""),
        ("fmt untidy", 0, TIDY, ""),
        ("fmt missing", 4, "", "missing"),
        ("diff tidy untidy", 0, "", ""),
        ("diff tidy other", 1, "51 → 52", ""),
        ("diff -j tidy untidy", 0, "[]", ""),
        ("diff tidy missing", 2, "", "missing"),
        ("config wrong -i lb2", 0, '"priority": 150', ""),
        ("config -j wrong -i lb1", 0, '"priority":150', "nonsense"),
        ("config --schema", 0, '"$ref": ', ""),
        ("config -j --schema", 0, '"$ref":"', ""),
        ("config missing", 4, "", "missing"),
        ("pair missing", 4, "", "missing"),
        ("pair tidy other", 5, "issue", "virtual_router_id"),
        ("pair -j tidy other", 5, '"severity":', ""),
    ],
)
def test_command_has_the_expected_exit_status_and_output(line: str, status: int, out: str, err: str) -> None:
    done = run(line)
    assert (done.exit_code, bool(done.stdout), bool(done.stderr)) == (status, bool(out), bool(err)), done.output
    assert (out in done.stdout, err in done.stderr) == (True, True), done.output
    assert Path("untidy").read_bytes() == UNTIDY.encode()


def test_config_masks_secrets() -> None:
    printed = run("config tidy").stdout
    assert (json.loads(printed)["vrrp_instances"][0]["name"], "sesame" in printed) == ("V", False)


def test_generated_peer_file_is_consistent_with_its_source() -> None:
    Path("backup").write_text(run("pair tidy").stdout)
    assert "state BACKUP" in Path("backup").read_text()
    done = run("pair tidy backup")
    assert (done.exit_code, done.output) == (0, "the files are consistent\n")


def test_fmt_keeps_line_endings_and_writes_only_changed_files() -> None:
    before = Path("tidy").stat().st_ino
    assert run("fmt -w untidy").output == run("fmt -w tidy").output == ""
    assert (Path("untidy").read_bytes(), Path("tidy").stat().st_ino) == (TIDY.replace("\n", "\r\n").encode(), before)


def test_fmt_does_not_write_if_the_meaning_would_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fmt, "formatted", lambda text: text.replace("150", "15"))
    assert (run("fmt -w tidy").exit_code, Path("tidy").read_text()) == (4, TIDY)


def test_fmt_accepts_random_numbers_without_a_seed() -> None:
    Path("drawn").write_text("global_defs {\nrouter_id lb${_RANDOM 1 999999999}\n}\n")
    assert run("fmt drawn").output == "global_defs {\n    router_id lb${_RANDOM 1 999999999}\n}\n"
