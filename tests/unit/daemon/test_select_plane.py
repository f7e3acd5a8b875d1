"""Data plane selection: kernel programs are loaded before the daemon relies on them."""

import asyncio
import os

import pytest
from msgspec.structs import replace

from relevo.daemon.select_plane import PlaneSelector, try_load
from relevo.errors import PlaneError
from relevo.model import Configuration, Endpoint, GlobalDefs, Protocol, VirtualServer
from relevo.planes import registry, selection
from relevo.planes.ebpf.loader import load_or_adopt
from tests.unit.fake_reporter import FakeReporter

SERVED = Configuration(virtual_servers=(VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP),))
OWNER = (os.getuid(), os.getgid())


class FakePlane:
    """A fake data plane that the kernel accepts or rejects."""

    def __init__(self, prepare):
        self.prepare = prepare


def refuse(_):
    raise PlaneError("tc.bpf.o: rejected\n  relevo_tc: a remark\n  relevo_tc: invalid func unknown#255")


@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        (lambda _: None, ""),
        (refuse, "tc.bpf.o: rejected; relevo_tc: invalid func unknown#255"),
        (lambda _: os._exit(9), "the process that was loading it died"),
    ],
    ids=["accepted", "refused", "died"],
)
def test_loading_a_plane_returns_why_it_failed(prepare, reason):
    assert asyncio.run(try_load(FakePlane(prepare), OWNER)) == reason


@pytest.fixture
def lines(monkeypatch):
    """The log of a system without IPVS, on which eBPF appears available until it is loaded."""
    monkeypatch.setattr(registry, "unavailable_reason", lambda name: "no ipvs" if name == "ipvs" else "")
    monkeypatch.setattr(registry, "make", lambda *_: FakePlane(refuse))
    return FakeReporter()


def test_proxy_is_selected_and_logged_if_the_kernel_rejects_ebpf(tmp_path, lines):
    selector = PlaneSelector(tmp_path, lines)
    assert asyncio.run(selector.choose(Configuration())).name == "ebpf", "nothing is loaded without virtual servers"
    assert lines == []
    assert asyncio.run(selector.choose(SERVED)).name == "proxy"
    reason = "auto: no ipvs; ebpf is unavailable: tc.bpf.o: rejected; relevo_tc: invalid func unknown#255"
    assert lines[0] == f"data plane: proxy ({reason})"
    assert lines.problems == [f"data plane proxy is degraded: {reason}"]
    assert selection.choose(SERVED, selector.refused).name == "proxy", "a reload must not select another data plane"


@pytest.mark.parametrize(
    ("has_ipvs", "has_rules", "is_rejected", "name"),
    [(True, True, True, "ipvs"), (True, False, True, "ebpf"), (True, True, False, "ebpf"), (False, True, True, "proxy")],
)
async def test_ebpf_is_not_selected_if_the_firewall_needs_a_rejected_program(
    tmp_path, monkeypatch, has_ipvs, has_rules, is_rejected, name
):
    monkeypatch.setattr(registry, "unavailable_reason", lambda name: "no ipvs" if name == "ipvs" and not has_ipvs else "")
    monkeypatch.setattr(registry, "make", lambda *_: FakePlane(lambda _: None))
    monkeypatch.setattr(selection, "_loss_on_this_host", lambda *_: "")
    monkeypatch.setattr("relevo.firewall.ruleset.Ruleset.has_input_rules", lambda _, own_table: has_rules)
    monkeypatch.setattr(load_or_adopt, "try_load_netfilter", lambda: is_rejected and refuse(None))
    denying = replace(SERVED, global_defs=GlobalDefs(deny_file="/dev/null"))
    selector = PlaneSelector(tmp_path, FakeReporter())
    choice = await selector.choose(denying)
    assert (choice.name, "firewall: tc.bpf.o" in choice.reason) == (name, name != "ebpf")
    assert selection.choose(denying, selector.refused).name == name


def test_explicitly_configured_plane_has_no_fallback(tmp_path, lines):
    named = Configuration(virtual_servers=SERVED.virtual_servers, global_defs=GlobalDefs(plane="ebpf"))
    with pytest.raises(PlaneError, match=r"^data_plane ebpf: tc\.bpf\.o: rejected; relevo_tc: invalid func unknown#255$"):
        asyncio.run(PlaneSelector(tmp_path, lines).choose(named))
    assert lines == []
