"""The compiled relay as an object: who can have it, and what is said where it cannot be."""

from __future__ import annotations

import platform
import shutil
import subprocess
from pathlib import Path

import pytest

from relevo.planes.proxy import native_relay
from relevo.planes.proxy.objects import MACHINES, object_file
from tests.unit.planes.proxy.rig import library_of


def test_another_machine_relays_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    with pytest.raises(OSError, match="there is none for riscv64"):
        native_relay.load()


def test_an_object_that_is_refused_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def placed(machine: str) -> Path:
        return tmp_path / machine

    monkeypatch.setattr(native_relay, "object_file", placed)
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    with pytest.raises(OSError, match="it was not built"):
        native_relay.load()
    placed("x86_64").write_bytes(b"\x7fELF and no more")
    with pytest.raises(OSError, match=str(placed("x86_64"))):
        native_relay.load()


@pytest.mark.parametrize("machine", MACHINES)
def test_no_object_depends_on_a_library_or_on_the_release_of_one(machine: str) -> None:
    library_of("compiled")  # skips where none was built
    readelf = shutil.which("readelf")
    if readelf is None:
        pytest.skip("readelf is not installed")
    done = subprocess.run([readelf, "-dV", str(object_file(machine))], capture_output=True, text=True, check=True)
    assert "NEEDED" not in done.stdout
    assert "No version information found" in done.stdout
