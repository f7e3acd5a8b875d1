"""Which faults of a file prevent a reload, and what the daemon does afterwards."""

import os
import signal
from unittest.mock import Mock

import pytest

from relevo.api import schema
from relevo.config.text.diagnostics import MAX_DIAGNOSTICS
from relevo.daemon.config.validate_candidate import check_reload, load_async
from relevo.daemon.options import Options
from relevo.model.problem_kinds import Kind
from tests.unit.in_process_daemon import FIRST, SECOND, RunningDaemon, relevo, servers, service

pytestmark = pytest.mark.slow

PART = "virtual_server 192.0.2.1 81 {\nprotocol TCP\nreal_server 192.0.2.11 81 {\n}\n}\n"
FAULTY = """global_defs { data_plane memory }
old_keyword
include *.part
include absent.conf
virtual_server 192.0.2.1 80 {
    protocol TCP
    delay_loop never
    quorum 3
    real_server 192.0.2.11 80 { TCP_CHECK { retri 1 } }
    real_server 192.0.2.12 80 { TCP_CHECK { retry 2 } }
    real_server 192.0.2.13 80 { }
    real_sever 192.0.2.14 80 { }
}
"""
"""A running file that already has an error, unknown keywords and a failed include."""
COPY = "real_server 192.0.2.{} 80 {{ TCP_CHECK {{ retri 1 }} }}\n"


async def rejection(directory, running, new, *, part=PART, force=False):
    file, options = directory / "file", Options(str(directory / "file"), directory, directory)
    (directory / "a.part").write_text(PART)
    file.write_text(running)
    before = await load_async(options.file, options, check_host=False)
    (directory / "a.part").write_text(part)
    file.write_text(new)
    candidate = await load_async(options.file, options)
    return (await check_reload(candidate, before.configuration, Mock(current=lambda: before.texts), options, force=force)).error


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("old_keyword", "\n\nold_keyword\nlater_keyword 1\ninclude *.none", ""),
        ("real_server 192.0.2.13 80 { }", "", ""),  # it causes a warning about the quorum
        (COPY.format(11), COPY.format(21) + COPY.format(22), ""),
        ("retry 2", "retri 2", "unknown keyword 'retri'"),
        ("server 192.0.2.13 80 { }\n    real_sever", "sever 192.0.2.13 80 { }\n    real_server", "unknown keyword 'real_sever'"),
        ("real_server", "real_srver", "unknown keyword 'real_srver'"),  # not the empty service that results
        ("quorum 3", "quorum 3\npersistance_timeout 9", "unknown keyword 'persistance_timeout'"),
        ("quorum 3", "quorum 3\nlb_algo none", "'none'"),
        ("data_plane memory", "data_plane memory\nscript_user no-such-user", "script_user does not exist"),
        ("*.part", "*.prat", "no file matches"),
        ("absent.conf", "absent.conf\ninclude /", "cannot include '/"),
    ],
)
async def test_only_a_new_mistake_prevents_a_reload(tmp_path, old, new, cause):
    assert old in FAULTY
    error = await rejection(tmp_path, FAULTY, FAULTY.replace(old, new))
    assert (bool(error), cause in error) == (bool(cause), True), error


async def test_emptied_include_prevents_a_reload(tmp_path):
    assert "a.part: the included file is empty" in await rejection(tmp_path, FAULTY, FAULTY, part="")


async def test_new_mistake_is_found_behind_more_known_ones_than_are_printed(tmp_path):
    running = "old_keyword\n" * MAX_DIAGNOSTICS + FAULTY
    assert "'quorm'" in await rejection(tmp_path, running, running.replace("quorum", "quorm"))


async def test_unclosed_block_is_accepted_only_if_it_is_known_and_nothing_is_lost(tmp_path):
    unclosed = FAULTY.removesuffix("}\n")
    assert await rejection(tmp_path, unclosed, unclosed.replace("quorum 3", "quorum 2")) == ""
    assert "may still be being written" in await rejection(tmp_path, unclosed, unclosed.partition("    real_server")[0])
    assert "may still be being written" in await rejection(tmp_path, FAULTY, unclosed, force=True)


GOOD = "global_defs { data_plane memory }\n" + service(8041, FIRST, SECOND, check="")
MISSPELT = GOOD.replace(f"real_server {SECOND}", f"real_sever {SECOND}")


def configured(daemon):
    return set(servers(daemon.wait_for(lambda snapshot: snapshot.balancer.services)))


def test_command_and_signal_reject_a_mistake_and_force_applies_it(tmp_path):
    with RunningDaemon(tmp_path, GOOD) as daemon:
        configured(daemon)
        daemon.file.write_text(MISSPELT)
        os.kill(daemon.pid, signal.SIGHUP)
        daemon.wait_for(lambda snapshot: "real_sever" in snapshot.reload_error)
        for command in ("reload",), ("reload", "--verify"), ("plan",):
            status, out, err = daemon.relevo(*command)
            assert (status, "relevo reload --force" in out + err, configured(daemon)) == (1, True, {FIRST, SECOND})
        assert (daemon.relevo("reload", "--force").status, configured(daemon)) == (0, {FIRST})
    with RunningDaemon(tmp_path, MISSPELT) as daemon:
        assert configured(daemon) == {FIRST}


@pytest.mark.parametrize(
    "text",
    [MISSPELT, pytest.param("", marks=pytest.mark.full), GOOD.replace("lb_algo rr", "lb_algo")],
    ids=["misspelt", "empty", "fatal"],
)
def test_restart_does_not_load_a_rejected_file(tmp_path, text):
    with RunningDaemon(tmp_path, GOOD) as daemon:
        configured(daemon)
        daemon.file.write_text(text)
        assert daemon.relevo("reload").status == 1
    with RunningDaemon(tmp_path, text) as daemon:
        assert configured(daemon) == {FIRST, SECOND}
        assert Kind.VERIFICATION_FAILED in [problem.kind for problem in daemon.request(schema.Status()).raised_problems]
        assert daemon.relevo("reload").status == 1


def test_fatal_file_does_not_start_if_its_replacement_is_damaged(tmp_path):
    with RunningDaemon(tmp_path, GOOD) as daemon:
        configured(daemon)
        daemon.file.write_text(GOOD.replace("lb_algo rr", "lb_algo"))
        assert daemon.relevo("reload").status == 1
    for copy in (tmp_path / "state").rglob("*-keepalived.conf"):
        copy.unlink()
    result = relevo("run", "-f", daemon.file, "--run-dir", daemon.run_dir, "--state-dir", tmp_path / "state")
    assert (result.status, "not started" in result.err) == (2, True)
