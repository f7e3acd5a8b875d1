"""``relevo record`` and ``relevo replay``: files, exit statuses, and recordings of people who mean harm."""

from __future__ import annotations

import hashlib
import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo import __version__
from relevo.api import schema
from relevo.cli import record as module
from relevo.model import Configuration, VirtualAddress, VrrpInstance
from relevo.node.recorder.file import MAX_SIZE, written
from relevo.node.vrrp.inputs import SetAddress
from relevo.sim.host import Host
from relevo.sim.lan import Simulation

INSTANCE = VrrpInstance(name="V", interface="eth0", virtual_router_id=51, addresses=(VirtualAddress(address="10.0.0.100"),))


def recording(instance: VrrpInstance = INSTANCE, until: float = 10.0) -> bytes:
    """A node that becomes master."""
    simulation = Simulation()
    host = Host("lb1", simulation)
    host.kernel.add(SetAddress(host.kernel.add_link("eth0").index, "10.0.0.1", 24))
    host.attach("eth0", "lan")
    host.start(Configuration(vrrp_instances=(instance,)))
    simulation.run(until)
    return written({"director": host.recording}, __version__, "lb1", until)


def run(*words: str, before: str = "pass") -> subprocess.CompletedProcess[str]:
    program = f"import sys; from relevo.cli import replay; {before}; from relevo.cli.main import main; main()"
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=50, check=False)


def test_decisions_are_shown_with_their_reasons_and_compared(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    file.write_bytes(recording())
    done = run("replay", str(file))
    assert (done.returncode, done.stderr) == (0, "2 events; 2 decisions were made again, all as in the recording\n")
    assert [line.split("  ", 1)[1] for line in done.stdout.splitlines()] == [
        "instance  V  BACKUP  started",
        "instance  V  MASTER  no advert received for 3.61 s",
    ]
    answer = json.loads(run("replay", "-j", str(file)).stdout)
    assert [event["state"] for event in answer["events"]] == ["BACKUP", "MASTER"]
    assert (answer["compared"], "recorded" in answer) == (2, False)


@pytest.mark.parametrize(
    ("release", "old", "new", "status"),
    [
        ("0.1.9", b"", b"", 0),
        ("0.1.9", b'"3.61 s"', b'"3.61 seconds"', 0),
        (__version__, b'"3.61 s"', b'"3.61 seconds"', 1),
        ("0.1.9", b'"no_advert"', b'"owner"', 1),
    ],
)
def test_recording_of_another_release_is_replayed_and_only_its_wording_may_differ(
    release: str, old: bytes, new: bytes, status: int, tmp_path: Path
) -> None:
    lines = recording().replace(__version__.encode(), release.encode()).replace(old, new).splitlines(keepends=True)[:-1]
    end = {"note": "end", "notes": len(lines), "sha256": hashlib.sha256(b"".join(lines)).hexdigest()}
    file = tmp_path / "lb1.recording"
    file.write_bytes(b"".join(lines) + json.dumps(end).encode() + b"\n")
    done = run("replay", str(file))
    assert done.returncode == status, done.stderr
    assert ("Relevo 0.1.9 wrote this recording" in done.stderr) == (status == 1 and release == "0.1.9")


def test_the_first_other_decision_is_shown_and_fails(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    file.write_bytes(recording())
    patient = "from relevo.fsm.vrrp.machine import VrrpMachine as M; M.master_down_s = lambda self: 9.0"
    done = run("replay", str(file), before=patient)
    assert done.returncode == 1
    first, recorded, replayed = done.stderr.splitlines()
    assert first == "relevo: the first decision that is not as in the recording:"
    assert recorded.endswith("instance  V  MASTER  no advert received for 3.61 s")
    assert replayed == "  replayed: nothing"


def test_files_that_cannot_be_replayed_have_a_sentence_each(tmp_path: Path) -> None:
    large, pipe, damaged = tmp_path / "large", tmp_path / "pipe", tmp_path / "damaged"
    with large.open("wb") as file:
        file.truncate(1 << 30)
    os.mkfifo(pipe)
    damaged.write_bytes(recording()[:-100])
    said = {
        large: f"it is larger than any recording, which has at most {MAX_SIZE >> 20} MB",
        pipe: "it is not a file",
        tmp_path: "it cannot be read: Is a directory",
        tmp_path / "none": "it cannot be read: No such file or directory",
        damaged: "its end is missing\n  hint: copy it once more",
    }
    for file, reason in said.items():
        done = run("replay", str(file))
        assert (done.returncode, done.stderr) == (4, f"relevo: {file}: {reason}\n")


def test_names_in_a_recording_do_not_steer_the_terminal(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    file.write_bytes(recording(replace(INSTANCE, name="V\x1b[2J")))
    done = run("replay", str(file))
    assert "\x1b" not in done.stdout
    assert r"V\x1b[2J" in done.stdout


def test_a_replay_that_would_never_end_ends(tmp_path: Path) -> None:
    """So late, a second more is no other time, and a timer that is set anew is due at once."""
    *lines, _ = recording().splitlines(keepends=True)
    content = b"".join([*lines, b'{"note":"called","at":1e300}\n'])
    end = {"note": "end", "notes": len(lines) + 1, "sha256": hashlib.sha256(content).hexdigest()}
    file = tmp_path / "lb1.recording"
    file.write_bytes(content + json.dumps(end).encode())
    done = run("replay", str(file), before="replay.MAX_S = 1")
    assert (done.returncode, done.stderr) == (4, f"relevo: {file}: its replay takes more than 1 s\n")


@pytest.fixture
def daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ask_daemon", lambda _, __: schema.Recording("content\n"))


@pytest.mark.usefixtures("daemon")
def test_a_recording_is_its_owners_and_replaces_nothing_by_itself(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    assert CliRunner().invoke(module.record, [str(file)]).exit_code == 0
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == ("content\n", 0o600)
    file.write_text("mine")
    refused = CliRunner().invoke(module.record, [str(file)])
    assert str(refused.exception) == f"{file} exists"
    assert file.read_text() == "mine"
    assert CliRunner().invoke(module.record, ["--force", str(file)]).exit_code == 0
    assert file.read_text() == "content\n"
    assert CliRunner().invoke(module.record, ["-"]).stdout_bytes == b"content\n"


@pytest.mark.usefixtures("daemon")
def test_force_replaces_neither_a_link_nor_a_pipe(tmp_path: Path) -> None:
    """/dev/stdout is a link, and root could remove it."""
    link, pipe = tmp_path / "link", tmp_path / "pipe"
    os.mkfifo(pipe)
    link.symlink_to(__file__)
    for path in (link, pipe):
        assert "is not a regular file" in str(CliRunner().invoke(module.record, ["--force", str(path)]).exception)
    assert (link.is_symlink(), pipe.is_fifo()) == (True, True)


def test_a_lower_limit_of_memory_stays(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    file.write_bytes(recording())
    done = run("replay", str(file), before="import resource; resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))")
    assert done.returncode == 0, done.stderr


def test_whoever_reads_the_output_in_a_pager_has_no_limit_of_time(tmp_path: Path) -> None:
    file = tmp_path / "lb1.recording"
    file.write_bytes(recording())
    done = run("replay", str(file), before="import signal; replay._show = lambda *_: print(signal.alarm(0))")
    assert done.stdout == "0\n"
