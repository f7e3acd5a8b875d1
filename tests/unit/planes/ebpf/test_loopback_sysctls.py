"""The sysctls that the eBPF data plane sets on ``lo``."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.planes.ebpf import loopback_sysctls
from relevo.planes.ebpf.loopback_sysctls import SourceValidation


@pytest.mark.parametrize(
    ("everywhere", "before", "expected"),
    [("0", "0", "0"), ("1", "0", "2"), ("0", "1", "2"), ("1", "1", "2"), ("2", "1", "1")],
)
def test_strict_rp_filter_is_loosened_on_lo_and_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, everywhere: str, before: str, expected: str
) -> None:
    """Red Hat systems set ``rp_filter`` on each interface, but not on ``all``."""
    monkeypatch.setattr(loopback_sysctls, "_SYSCTL_ROOT", tmp_path)
    sysctls = {"all": {"rp_filter": everywhere}, "lo": {"rp_filter": before, "accept_local": "0"}}
    for interface, values in sysctls.items():
        directory = tmp_path / "ipv4" / "conf" / interface
        directory.mkdir(parents=True)
        for name, value in values.items():
            (directory / name).write_text(f"{value}\n")
    source = SourceValidation()
    source.relax()
    sysctl = tmp_path / "ipv4" / "conf" / "lo" / "rp_filter"
    assert sysctl.read_text() == f"{expected}\n"
    source.restore()
    assert sysctl.read_text() == f"{before}\n"


@pytest.mark.parametrize(("name", "shown"), [("señal".encode(), "señal"), (b"se\xf1al", "se\U0010fef1al")])
def test_router_advertisement_route_is_found_for_any_interface_name_encoding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: bytes, shown: str
) -> None:
    monkeypatch.setattr(loopback_sysctls, "_SYSCTL_ROOT", tmp_path)
    monkeypatch.setattr(loopback_sysctls, "_ROUTES", tmp_path / "ipv6_route")
    anywhere = b"0" * 32
    route = b"%s 00 %s 00 %s 00000400 00000001 00000000 00450003 %8s\n" % (anywhere, anywhere, anywhere, name)
    (tmp_path / "ipv6_route").write_bytes(route)
    accept_ra = tmp_path / "ipv6" / "conf" / os.fsdecode(name) / "accept_ra"
    accept_ra.parent.mkdir(parents=True)
    accept_ra.write_text("1\n")
    assert loopback_sysctls.interface_with_ra_route() == shown
    accept_ra.write_text("2\n")
    assert loopback_sysctls.interface_with_ra_route() == ""
