"""``relevo-ipvsadm`` on a simulated kernel, against a recorded ipvsadm session that ``tests/interop/command_lines`` verifies."""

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
from tests.unit.compat.ipvsadm.recorded_session import SESSION, Ipvsadm, replayed
from tests.unit.planes.ipvs.simulated import SimulatedIpvs, simulate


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


def test_output_matches_recorded_ipvsadm_session(ipvsadm: Ipvsadm) -> None:
    assert replayed(ipvsadm) == SESSION


def test_save_and_restore_preserve_thresholds(ipvsadm: Ipvsadm) -> None:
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
    ids=["program name prefix", "rejected line is skipped", "last line sets the status", "syntax error stops the restore"],
)
def test_restoring(ipvsadm: Ipvsadm, text: str, status: int, marks: list[int]) -> None:
    assert ipvsadm("-R", text)[0] == status
    assert [item["service"]["identity"]["mark"] for item in json.loads(ipvsadm("-j -L")[1])] == marks


@pytest.mark.parametrize("services", [1, 1000], ids=["within the buffer", "beyond it"])
def test_closed_output_pipe_is_not_an_error(ipvsadm: Ipvsadm, services: int, monkeypatch: pytest.MonkeyPatch) -> None:
    ipvsadm("-R", "".join(f"-A -f {mark + 1}\n" for mark in range(services)))
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as pipe, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", pipe)
        assert ipvsadm("-Ln") == (0, "", "")


def test_save_to_full_disk_fails(ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch) -> None:
    ipvsadm("-A -f 1")
    with open("/dev/full", "w") as full, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", full)
        assert ipvsadm("-Sn") == (1, "", "No space left on device\n")


def test_no_arguments_lists_the_table(ipvsadm: Ipvsadm) -> None:
    assert ipvsadm("") == ipvsadm("-L") != (0, "", "")


def test_connections_are_read_from_ip_vs_conn(ipvsadm: Ipvsadm, tmp_path: Path) -> None:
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


def test_names_are_resolved_in_both_directions_with_numeric_fallback(ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch) -> None:
    def fake_resolver(answers: dict[tuple[object, ...], object]) -> Callable[..., object]:
        def look_up(*query: object) -> object:
            if query not in answers:
                raise OSError("not found")
            return answers[query]

        return look_up

    monkeypatch.setattr(socket, "gethostbyname", fake_resolver({("dns.example",): "192.0.2.53"}))
    monkeypatch.setattr(socket, "gethostbyaddr", fake_resolver({("192.0.2.53",): ("dns.example", [], [])}))
    monkeypatch.setattr(socket, "getservbyname", fake_resolver({("domain", "udp"): 53}))
    monkeypatch.setattr(socket, "getservbyport", fake_resolver({(53, "udp"): "domain"}))
    saved = "-A -u dns.example:domain -s rr\n-a -u dns.example:domain -r 10.2.0.53:5353 -m -w 1\n"
    assert ipvsadm("-R", saved)[0] == 0
    assert ipvsadm("-S")[1] == saved
    assert ipvsadm("-Sn")[1] == saved.replace("dns.example:domain", "192.0.2.53:53")
    assert ipvsadm("-A -t dns.example:domain")[0] == ipvsadm("-A -u other.example:53")[0] == 2


@pytest.mark.parametrize(
    ("line", "error", "status", "said"),
    [("-C", errno.EPERM, 255, "Permission denied (you must be root)\n"), ("-L", errno.ENOMEM, 1, "Cannot allocate memory\n")],
)
def test_generic_kernel_errors_are_reported(
    ipvsadm: Ipvsadm, ipvs: SimulatedIpvs, line: str, error: int, status: int, said: str
) -> None:
    ipvs.error = error
    assert ipvsadm(line) == (status, "", said)


def test_only_help_works_without_ipvs(ipvsadm: Ipvsadm, monkeypatch: pytest.MonkeyPatch) -> None:
    def missing(family: str, version: int) -> None:
        raise HostError(f"the kernel has no {family}")

    loaded: list[str] = []
    monkeypatch.setattr(kernel, "GenericNetlink", missing)
    monkeypatch.setattr(kernel.running_kernel, "load_module", loaded.append)
    assert (ipvsadm("--help"), loaded) == ((0, program.HELP, ""), [])
    status, _, said = ipvsadm("--nonsense")
    assert (status, said.splitlines()[0], loaded) == (2, "Can't initialize ipvs: the kernel has no IPVS", ["ip_vs"])
