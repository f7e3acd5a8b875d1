"""``relevo lab exec`` finds a running lab, and runs a command in one of its hosts."""

import os
import signal
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from click.testing import CliRunner

from relevo.cli.lab import exec_
from relevo.errors import LabError
from relevo.lab.cluster import DIRECTORY_PREFIX
from relevo.lab.run_in_host import enter_host, find_lab, hosts_published


@pytest.fixture
def lab(tmp_path, monkeypatch):
    """Return a function that publishes a lab on loopback addresses."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("RELEVO_RUN_DIR", "unchanged")

    def publish(name):
        directory = tmp_path / f"{DIRECTORY_PREFIX}{name}"
        directory.mkdir()
        hosts = [SimpleNamespace(name="client"), SimpleNamespace(name="director")]
        topology = SimpleNamespace(hosts=lambda: hosts, directors=hosts[1:])
        backend = SimpleNamespace(name="loopback", inside=nullcontext)
        return hosts_published(SimpleNamespace(directory=directory, topology=topology, backend=backend, run_dir=lambda _: name))

    return publish


def test_only_a_running_lab_of_this_user_is_found(lab, tmp_path, monkeypatch):
    with lab("ended"):
        pass
    with lab("first"):
        assert find_lab(None).hosts["director"].run_dir == "first"
        with lab("second"):
            assert find_lab(tmp_path / f"{DIRECTORY_PREFIX}second").hosts["director"].run_dir == "second"
            with pytest.raises(LabError, match="several labs are running"):
                find_lab(None)
        with pytest.raises(LabError, match=f"no lab is running in {tmp_path}"):
            find_lab(tmp_path)
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(LabError, match=r"no lab is running$"):
            find_lab(None)


def test_only_a_director_sets_the_run_directory(lab):
    with lab("run"):
        for host, run_dir in (("client", "unchanged"), ("director", "run")):
            enter_host(find_lab(None), host)
            assert os.environ["RELEVO_RUN_DIR"] == run_dir
        with pytest.raises(LabError, match="no host named 'router'"):
            enter_host(find_lab(None), "router")


@pytest.mark.parametrize(
    ("words", "command", "error", "status"),
    [
        (["ls", "-l"], ["ls", "-l"], FileNotFoundError(2, "cause"), 127),
        (["--", "ls"], ["ls"], PermissionError(13, "cause"), 126),
        ([""], [""], ValueError("cause"), 126),
    ],
)
def test_command_gets_default_signals_and_its_failure_has_the_status_of_a_shell(lab, monkeypatch, words, command, error, status):
    monkeypatch.setattr(os, "execvp", execvp := Mock(side_effect=error))
    monkeypatch.setattr(signal, "signal", set_handler := Mock())
    with lab("run"):
        result = CliRunner().invoke(exec_, ["director", *words])
    assert (result.exit_code, result.stderr) == (status, f"relevo: cannot run '{command[0]}': cause\n")
    assert (execvp.mock_calls, os.environ["RELEVO_RUN_DIR"]) == ([call(command[0], command)], "run")
    assert set_handler.mock_calls == [call(signal.SIGPIPE, signal.SIG_DFL), call(signal.SIGXFSZ, signal.SIG_DFL)]
