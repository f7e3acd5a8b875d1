"""The build computes and limits the stack usage of the eBPF programs."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from relevo.planes.ebpf import build
from relevo.planes.ebpf.stack_depth import call_chains

SOURCE = """
#define FUNCTION __attribute__((noinline)) int
static FUNCTION stores(int x) { asm volatile("*(u8 *)(r10 - 33) = r1"); return x + 1; }
FUNCTION loads(int x) { asm volatile("r5 = *(u8 *)(r10 - 96)" ::: "r5"); return stores(x); }
static FUNCTION points(int x) { asm volatile("r5 = r10; r5 += -250; r5 = 0; r5 += -400" ::: "r5"); return loads(x); }
__attribute__((section("tc"))) int relevo_test(int *x) { return points(*x); }
"""


@pytest.fixture(scope="module")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    pytest.importorskip("ziglang")
    source = tmp_path_factory.mktemp("stack") / "test.c"
    source.write_text(SOURCE)
    subprocess.run([*build.compiler(), *build.FLAGS, "-c", source, "-o", source.with_suffix(".o")], check=True)
    return source.with_suffix(".o")


def test_frames_are_rounded_up_to_32_bytes(compiled: Path) -> None:
    chain = (("relevo_test", 32), ("points", 256), ("loads", 96), ("stores", 64))
    assert call_chains(compiled.read_bytes()) == [chain[:1], chain[:2], chain[:3], chain]


def test_usage_at_the_limit_is_printed_and_accepted(compiled: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert build.check_stack(compiled) == ""
    assert capsys.readouterr().err == "build: test.o uses 448 of 448 stack bytes and 4 of 8 frames\n"
    assert build.check_stack(compiled, needs_reserve=False) == ""
    assert "448 of 512" in capsys.readouterr().err


@pytest.mark.parametrize(("limit", "usage", "text"), [("MAX_STACK_BYTES", 448, "much stack"), ("MAX_FRAMES", 4, "many frames")])
def test_chain_above_a_limit_is_named(compiled: Path, monkeypatch: pytest.MonkeyPatch, limit: str, usage: int, text: str) -> None:
    monkeypatch.setattr(build, limit, usage)
    assert build.check_stack(compiled) == ""
    monkeypatch.setattr(build, limit, usage - 1)
    assert f"too {text}: relevo_test (32 bytes), points (256 bytes)" in build.check_stack(compiled)
