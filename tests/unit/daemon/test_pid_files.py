"""The daemon writes its PID files atomically, and reports a failure."""

from msgspec.structs import replace

from relevo.daemon.pid_files import PidFiles
from relevo.daemon.worker_component import ProcessStarted
from tests.unit.daemon.fake_daemon import FakeDaemon


def test_pid_file_is_replaced_atomically(tmp_path):
    daemon = FakeDaemon(tmp_path)
    file = tmp_path / "vrrp.pid"
    daemon.options = replace(daemon.options, pid_files={"vrrp": file})
    files = PidFiles(daemon)
    files.receive(ProcessStarted("vrrp", 1234567))
    with file.open() as before:
        files.receive(ProcessStarted("vrrp", 7))
        assert before.read() == "1234567\n"
    assert file.read_text() == "7\n"


def test_unwritable_pid_file_raises_a_problem(tmp_path):
    daemon = FakeDaemon(tmp_path)
    daemon.options = replace(daemon.options, pid_files={"vrrp": tmp_path / "none" / "vrrp.pid"})
    PidFiles(daemon).receive(ProcessStarted("vrrp", 7))
    assert [problem.reason for problem in daemon.problems.active()] == [
        f"cannot write {tmp_path}/none/vrrp.pid: No such file or directory"
    ]
