"""The arguments, the signals and the exit status of ``relevo lab exec``."""

import errno
import signal
from unittest.mock import Mock, call

import pytest
from click.testing import CliRunner

from relevo.cli import lab


@pytest.fixture
def system(monkeypatch):
    system = Mock()
    for name in ("relevo.cli.lab.find_lab", "relevo.cli.lab.enter_host", "signal.signal", "os.execvp"):
        monkeypatch.setattr(name, getattr(system, name.rpartition(".")[2]))
    return system


@pytest.mark.parametrize(("words", "command"), [("curl -s", "curl -s"), ("-- curl", "curl"), ("--", "--")])
def test_command_starts_in_the_host_with_default_signal_handling(system, words, command):
    CliRunner().invoke(lab.exec_, ["client", *words.split()], catch_exceptions=False)
    assert system.mock_calls[1:] == [
        call.enter_host(system.find_lab.return_value, "client"),
        call.signal(signal.SIGPIPE, signal.SIG_DFL),
        call.signal(signal.SIGXFSZ, signal.SIG_DFL),
        call.execvp(command.split()[0], command.split()),
    ]


@pytest.mark.parametrize(
    ("error", "status"),
    [(OSError(errno.ENOENT, "cause"), 127), (OSError(errno.EACCES, "cause"), 126), (ValueError("cause"), 126)],
)
def test_failure_has_the_exit_status_of_a_shell(system, error, status):
    system.execvp.side_effect = error
    result = CliRunner().invoke(lab.exec_, ["client", "curl"])
    assert (result.exit_code, result.stderr) == (status, "relevo: cannot run 'curl': cause\n")
