"""Which data plane the daemon has: programs for the kernel are tried before anybody counts on them."""

import asyncio
import os

import pytest

from relevo.daemon.select_plane import PlaneChooser, refusal
from relevo.errors import PlaneError
from relevo.model import Configuration, Endpoint, GlobalDefs, Protocol, VirtualServer
from relevo.planes import registry
from tests.unit.fake_reporter import Heard

SERVED = Configuration(virtual_servers=(VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP),))
OWNER = (os.getuid(), os.getgid())


class Loaded:
    """A plane that the kernel accepts or refuses."""

    def __init__(self, prepare):
        self.prepare = prepare


def refuse(_):
    raise PlaneError("tc.bpf.o: rejected\n  relevo_tc: a remark\n  relevo_tc: invalid func unknown#255")


@pytest.mark.parametrize(
    ("prepare", "why"),
    [
        (lambda _: None, ""),
        (refuse, "tc.bpf.o: rejected; relevo_tc: invalid func unknown#255"),
        (lambda _: os._exit(9), "the process that loaded it has died"),
    ],
    ids=["accepted", "refused", "died"],
)
def test_a_plane_is_tried_before_anybody_counts_on_it(prepare, why):
    assert asyncio.run(refusal(Loaded(prepare), OWNER)) == why


@pytest.fixture
def lines(monkeypatch):
    """The log of a system that has eBPF and no IPVS, until it is tried."""
    monkeypatch.setattr(registry, "_unavailable_reason", lambda name: "no ipvs" if name == "ipvs" else "")
    monkeypatch.setattr(registry, "make", lambda *_: Loaded(refuse))
    return Heard()


def test_where_the_kernel_refuses_the_programs_the_proxy_serves_and_the_log_says_why(tmp_path, lines):
    chooser = PlaneChooser(tmp_path, lines)
    assert asyncio.run(chooser.choose(Configuration())).name == "ebpf", "nothing is served: nothing is loaded"
    assert lines == []
    assert asyncio.run(chooser.choose(SERVED)).name == "proxy"
    why = "auto: no ipvs; no ebpf: tc.bpf.o: rejected; relevo_tc: invalid func unknown#255"
    assert lines[0] == f"data plane: proxy ({why})"
    assert lines.held == [f"data plane proxy does not do all that the file asks for: {why}"]
    assert registry.choose(SERVED, chooser.refused).name == "proxy", "a reload must not ask for another plane"


def test_the_plane_that_the_file_names_is_the_one_or_none(tmp_path, lines):
    named = Configuration(virtual_servers=SERVED.virtual_servers, global_defs=GlobalDefs(plane="ebpf"))
    with pytest.raises(PlaneError, match=r"^data_plane ebpf: tc\.bpf\.o: rejected; relevo_tc: invalid func unknown#255$"):
        asyncio.run(PlaneChooser(tmp_path, lines).choose(named))
    assert lines == []
