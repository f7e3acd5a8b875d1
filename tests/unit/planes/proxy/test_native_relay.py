"""Loading the native relay: supported architectures, error messages and library dependencies."""

from __future__ import annotations

import platform
import shutil
import subprocess
from pathlib import Path

import pytest

from relevo.planes.proxy import native_relay
from relevo.planes.proxy.object_paths import ARCHITECTURES, object_file
from tests.unit.planes.proxy.harness import library_of


def test_unsupported_architecture_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    with pytest.raises(OSError, match="architecture riscv64 is not supported"):
        native_relay.load()


def test_missing_or_invalid_object_is_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def object_path(machine: str) -> Path:
        return tmp_path / machine

    monkeypatch.setattr(native_relay, "object_file", object_path)
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    with pytest.raises(OSError, match="the library has not been built"):
        native_relay.load()
    object_path("x86_64").write_bytes(b"\x7fELF and no more")
    with pytest.raises(OSError, match=str(object_path("x86_64"))):
        native_relay.load()


@pytest.mark.parametrize("machine", ARCHITECTURES)
def test_objects_have_no_library_or_symbol_version_dependencies(machine: str) -> None:
    library_of("compiled")  # skips the test if it has not been built
    readelf = shutil.which("readelf")
    if readelf is None:
        pytest.skip("readelf is not installed")
    done = subprocess.run([readelf, "-dV", str(object_file(machine))], capture_output=True, text=True, check=True)
    assert "REQUIRED" not in done.stdout
    assert "No version information found" in done.stdout
