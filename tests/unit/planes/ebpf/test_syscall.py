"""The bpf(2) wrappers on an unsupported architecture."""

from __future__ import annotations

import errno

import pytest

from relevo.planes.ebpf import syscall


def test_unsupported_architecture_raises_enosys(monkeypatch: pytest.MonkeyPatch) -> None:
    """On 32-bit ARM, ``data_plane auto`` must fall back to another data plane."""
    monkeypatch.setattr(syscall, "_MACHINE", "armv7l")
    with pytest.raises(OSError, match="Function not implemented") as refused:
        syscall.try_ring_buffer()
    assert refused.value.errno == errno.ENOSYS
