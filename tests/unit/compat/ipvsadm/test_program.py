"""``relevo-ipvsadm`` on a simulated kernel: the answers of the original, which ``tests/compat`` holds against a real one."""

from __future__ import annotations

import errno
import io
import json
import os
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from relevo.compat.ipvsadm import program
from relevo.errors import HostError
from relevo.planes.ipvs import kernel
from tests.unit.planes.ipvs.simulated import SimulatedIpvs, simulate

SESSION = Path(__file__).with_name("session.txt").read_text().splitlines()
PROMPT = "$ ipvsadm "
Ipvsadm = Callable[..., tuple[int, str, str]]
"""Takes a command line; returns exit status, standard output and standard error."""


def replayed(ipvsadm: Ipvsadm) -> list[str]:
    """Return the session with the answers of a program, without the blanks at the ends of lines."""
    lines = []
    for line in SESSION:
        if not line or line.startswith(("#", PROMPT)):
            lines.append(line)
        if line.startswith(PROMPT):
            status, out, err = ipvsadm(line.removeprefix(PROMPT))
            lines += map(str.rstrip, out.splitlines())
            lines += [f"[{status}] {err.strip()}"] if status or err else []
    return lines


@pytest.fixture
def ipvs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> SimulatedIpvs:
    monkeypatch.setenv("RELEVO_RUN_DIR", str(tmp_path))  # no daemon listens there
    return simulate(monkeypatch, tmp_path)


@pytest.fixture
def ipvsadm(ipvs: SimulatedIpvs, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Ipvsadm:
    def run(line: str, text: str = "") -> tuple[int, str, str]:
        monkeypatch.setattr("sys.stdin", io.StringIO(text))
        return program.main(line.split()), *capsys.readouterr()

    return run


def test_it_answers_as_the_original(ipvsadm: Ipvsadm) -> None:
    assert replayed(ipvsadm) == SESSION


def test_a_saved_table_comes_back_with_its_thresholds_which_the_original_omits(ipvsadm: Ipvsadm) -> None:
    saved = "-A -f 7 -s rr\n-a -f 7 -r 10.2.0.11:0 -g -w 1 -x 10 -y 5\n"
    assert ipvsadm("-R", saved) == (0, "", "")
    assert ipvsadm("-Sn") == (0, saved, "")


@pytest.mark.parametrize(
    ("text", "status", "marks"),
    [
        ("\nipvsadm -A -f 1\n", 0, [1]),
        ("-A -f 1\n-A -f 1\n-A -f 2\n", 0, [1, 2]),
        ("-A -f 1\n-A -f 1\n", 255, [1]),
        ("-A -f 1\n-A\n-A -f 2\n", 2, [1]),
    ],
    ids=["with the program's name", "a refused line is skipped", "the last line has the status", "a wrong line ends it"],
)
def test_restoring(ipvsadm: Ipvsadm, text: str, status: int, marks: list[int]) -> None:
    assert ipvsadm("-R", text)[0] == status
    assert [item["service"]["identity"]["mark"] for item in json.loads(ipvsadm("-j -L")[1])] == marks


@pytest.mark.parametrize("services", [1, 1000], ids=["within the buffer", "beyond it"])
def test_a_reader_that_has_left_is_no_error(ipvsadm: Ipvsadm, services: int, monkeypatch: pytest.MonkeyPatch) -> None:
    ipvsadm("-R", "".join(f"-A -f {mark + 1}\n" for mark in range(services)))
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as pipe, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", pipe)
        assert ipvsadm("-Ln") == (0, "", "")


def test_a_table_that_is_saved_to_a_full_disk_fails(ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch) -> None:
    ipvsadm("-A -f 1")
    with open("/dev/full", "w") as full, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", full)
        assert ipvsadm("-Sn") == (1, "", "No space left on device\n")


def test_no_words_list_the_table(ipvsadm: Ipvsadm) -> None:
    assert ipvsadm("") == ipvsadm("-L") != (0, "", "")


def test_connections_are_those_of_the_kernels_list(ipvsadm: Ipvsadm, tmp_path: Path) -> None:
    (tmp_path / "ip_vs_conn").write_text(
        "Pro FromIP   FPrt ToIP     TPrt DestIP   DPrt State       Expires PEName PEData\n"
        "TCP 0A010002 CEE8 0A010064 0050 0A02020C 1F90 ESTABLISHED     899\n"
        "UDP 0A010002 0000 0A010064 13C4 0A02020C 13C4 ASSURED          61 sip call-1\n"
    )
    assert ipvsadm("-Lnc")[1].splitlines() == [
        "IPVS connection entries",
        "pro expire state       source             virtual            destination",
        "TCP 14:59  ESTABLISHED 10.1.0.2:52968     10.1.0.100:80      10.2.2.12:8080",
        "UDP 01:01  ASSURED     10.1.0.2:0         10.1.0.100:5060    10.2.2.12:5060",
    ]
    title, plain, of_engine = ipvsadm("-Lnc --persistent-conn")[1].splitlines()[1:]
    assert title.endswith("destination        pe name          pe_data")
    assert plain.endswith("10.2.2.12:8080")
    assert of_engine.endswith("10.2.2.12:5060   sip                call-1")


def test_names_are_looked_up_both_ways_and_what_has_none_stays_a_number(
    ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch
) -> None:
    def knows(answers: dict[tuple[object, ...], object]) -> Callable[..., object]:
        def look_up(*question: object) -> object:
            if question not in answers:
                raise OSError("not found")
            return answers[question]

        return look_up

    monkeypatch.setattr(socket, "gethostbyname", knows({("dns.example",): "192.0.2.53"}))
    monkeypatch.setattr(socket, "gethostbyaddr", knows({("192.0.2.53",): ("dns.example", [], [])}))
    monkeypatch.setattr(socket, "getservbyname", knows({("domain", "udp"): 53}))
    monkeypatch.setattr(socket, "getservbyport", knows({(53, "udp"): "domain"}))
    saved = "-A -u dns.example:domain -s rr\n-a -u dns.example:domain -r 10.2.0.53:5353 -m -w 1\n"
    assert ipvsadm("-R", saved)[0] == 0
    assert ipvsadm("-S")[1] == saved
    assert ipvsadm("-Sn")[1] == saved.replace("dns.example:domain", "192.0.2.53:53")
    assert ipvsadm("-A -t dns.example:domain")[0] == ipvsadm("-A -u other.example:53")[0] == 2


@pytest.mark.parametrize(
    ("line", "error", "status", "said"),
    [("-C", errno.EPERM, 255, "Permission denied (you must be root)\n"), ("-L", errno.ENOMEM, 1, "Cannot allocate memory\n")],
)
def test_errors_of_any_command(ipvsadm: Ipvsadm, ipvs: SimulatedIpvs, line: str, error: int, status: int, said: str) -> None:
    ipvs.error = error
    assert ipvsadm(line) == (status, "", said)


def test_without_ipvs_there_is_help_and_nothing_else(ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch) -> None:
    def missing(family: str, version: int) -> None:
        raise HostError(f"the kernel has no {family}")

    loaded: list[str] = []
    monkeypatch.setattr(kernel, "GenericNetlink", missing)
    monkeypatch.setattr(kernel.modules, "load", loaded.append)
    assert (ipvsadm("--help"), loaded) == ((0, program.HELP, ""), [])
    status, _, said = ipvsadm("--nonsense")
    assert (status, said.splitlines()[0], loaded) == (2, "Can't initialize ipvs: the kernel has no IPVS", ["ip_vs"])
