"""FULLNAT's source ports are outside the kernel's ephemeral range, or are reserved while the daemon runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.planes.ebpf import local_ports


@pytest.mark.parametrize(
    ("kernels", "reserved", "ports", "meanwhile"),
    [
        ("32768 60999", "", (1024, 32_767), ""),
        ("1024 57343", "", (57_344, 65_535), ""),
        ("1024 57344", "", (49_152, 65_535), "49152-65535"),
        ("1024 65535", "8080", (49_152, 65_535), "8080,49152-65535"),
        ("1024 65535", "8080,49152-65535", (49_152, 65_535), "8080,49152-65535"),
    ],
)
def test_fullnat_ports_do_not_overlap_ephemeral_ports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kernels: str, reserved: str, ports: tuple[int, int], meanwhile: str
) -> None:
    for name, text in (("RANGE", kernels), ("RESERVED", reserved)):
        monkeypatch.setattr(local_ports, name, tmp_path / name)
        (tmp_path / name).write_text(f"{text}\n")
    ours = local_ports.LocalPorts()
    claimed, event = ours.claim()
    assert ((claimed[0], claimed[-1]), local_ports.RESERVED.read_text(), bool(event)) == (
        ports,
        f"{meanwhile}\n",
        bool(meanwhile),
    )
    ours.restore()
    assert local_ports.RESERVED.read_text() == f"{reserved}\n"
