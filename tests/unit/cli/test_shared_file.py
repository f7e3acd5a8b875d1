"""``relevo pair`` and ``relevo check`` with one file that has ``@ID`` lines for three nodes."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from relevo.cli.check import check
from relevo.cli.pair import pair

SHARED = """
global_defs { ; directors 10.0.0.1 10.0.0.2 10.0.0.3 ; }
vrrp_instance V { ; interface eth0 ; virtual_router_id 51
    @a priority 150 ; @b priority 100 ; @c priority 50
    track_interface { ; eth1 weight -60 ; }
    virtual_ipaddress { ; 192.0.2.1 ; }
}
virtual_server 192.0.2.1 80 { ; protocol TCP ; real_server 10.0.0.11 80 { ; TCP_CHECK { ; retry 1 ; } ; } ; }
"""
ALL_NODES = "-i a -i b -i c shared.conf"


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(command, arguments: str, text: str = SHARED) -> Result:
    Path("shared.conf").write_text(text.replace(";", "\n"))
    return CliRunner().invoke(command, arguments.split())


def test_weight_needs_to_reach_only_the_next_of_three_nodes() -> None:
    assert run(pair, ALL_NODES).output == "the files are consistent\n"
    assert "weight" in run(pair, "-i a -i c shared.conf").output


@pytest.mark.parametrize(
    ("old", "new", "message", "count"),
    [
        ("@c priority 50", "@c priority 100", "is 100 both here and at shared.conf:9 (@b)", 1),
        ("retry 1", "@c retry 5", "differs from the one in shared.conf (@a) in the health checks of 10.0.0.11:80", 2),
        ("protocol TCP", "protocol TCP ; @c sorry_server 10.0.0.9 80", "in shared.conf (@b) in sorry_server", 2),
        ("protocol TCP", "protocol TCP ; @c lb_algo sh", "lb_algo of virtual server", 2),
    ],
)
def test_difference_of_the_third_node_is_reported_once_per_pair(old: str, new: str, message: str, count: int) -> None:
    result = run(pair, ALL_NODES, SHARED.replace(old, new))
    assert message in result.output
    assert (result.exit_code, result.output.count("warning:")) == (5, count)


def test_numbers_of_files_and_ids_must_match() -> None:
    assert "there are 2 files but 3 --config-id options" in run(pair, f"{ALL_NODES} shared.conf").output


def test_generated_file_has_a_note_in_a_cluster_of_three() -> None:
    assert "more than two nodes" in run(pair, "-i a shared.conf").output
    assert "more than two nodes" not in run(pair, "-i a shared.conf", SHARED.replace(" 10.0.0.3", "")).output


def test_id_without_any_line_gets_a_note() -> None:
    note = "no @ID line applies to 'd': the file has lines for a, b, c"
    assert note in run(check, "--offline -i d shared.conf").output
    assert note in run(pair, "-i a -i d shared.conf").output
    for condition in "@d", "@^a", "@$NODE":
        assert "no @ID line" not in run(check, "--offline -i d shared.conf", SHARED.replace("@c", condition)).output


def test_check_fails_for_an_empty_file_as_a_reload_does() -> None:
    result = run(check, "--offline shared.conf", "")
    assert (result.exit_code, "the file is empty, so a reload rejects it" in result.output) == (5, True)
