"""The diagnosis of hidden processes and files, from the mounts of the daemon."""

import errno
from pathlib import Path
from unittest.mock import patch

import pytest

from relevo.host import visibility

HIDDEN = (
    "/proc is mounted with hidepid={}, which hides the processes of other users; restart the daemon as root with CAP_SYS_PTRACE"
)


def mounted(*mounts):
    lines = (f"22 1 0:20 {root} {directory} rw - type source {options}\n" for root, directory, options in mounts)
    return patch.object(Path, "read_bytes", return_value="".join(lines).encode())


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("rw", "the daemon is not permitted to read the processes of other users in /proc"),
        ("rw,hidepid=invisible", HIDDEN.format("invisible")),
        ("gid=7,hidepid=invisible", HIDDEN.format("invisible") + ", or with SupplementaryGroups=7 in its systemd unit"),
        ("gid=7,hidepid=ptraceable", HIDDEN.format("ptraceable")),
    ],
)
def test_remedy_depends_on_the_options_of_the_last_mount(options, reason):
    with mounted(("/", "/proc", "hidepid=noaccess"), ("/", "/proc", options), ("/", "/sys", "rw")):
        assert visibility.hidden_processes_reason() == reason


@pytest.mark.parametrize(("number", "hidden"), [(errno.ENOENT, True), (errno.EACCES, True), (errno.EMFILE, False)])
def test_shortage_of_descriptors_does_not_hide_processes(number, hidden):
    with patch.object(Path, "read_bytes", side_effect=OSError(number, "")):
        assert visibility.processes_are_hidden() is hidden


def test_only_a_temporary_directory_of_systemd_is_private():
    with mounted(("/systemd-private-1/tmp", "/tmp", "rw"), ("/", "/var/tmp", "rw")):
        assert [visibility.private_directory_of(path) for path in ("/tmp/a", "/var/tmp/a", "/run/a")] == ["/tmp", "", ""]
