"""The ipvs data plane with 120,000 entries, which Linux before 6.14 lists in quadratic time."""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from relevo.api import schema
from relevo.host.running_kernel import kernel_version
from relevo.model import ServerMode
from relevo.planes.ipvs import kernel, listing
from tests.netns.master_change.rig import FILLER_PORTS, TRANSFER_LIMIT_S, PartitionablePair, Setup, without_reused_ports
from tests.support.daemon import LIMIT_S, RELEVO
from tests.support.site import KEEPALIVED
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ENTRIES = 120_000
CHANGES = 10
RATE = 20
HELD = 40
STEADY_S = 1.0
"""The time between two changes, in which connections open that the master has not synced."""


@contextlib.contextmanager
def filled_pair(refusal, **options):
    """Node a is master, and only it has the entries. The file has only keepalived's keywords."""
    if reason := refusal or kernel.unavailable_reason():
        pytest.skip(reason)
    with PartitionablePair(Setup(plane="auto", key=False, advert_s=1.0, filler=ENTRIES, **options)) as pair:
        pair.start()
        pair.fill_table()
        yield pair


@pytest.fixture(scope="module", params=["NAT", "DR"])
def rig(request, namespace_refusal):
    with filled_pair(namespace_refusal, forwarding=request.param) as pair:
        assert pair.entries() >= ENTRIES
        yield pair


def run_under_load(rig, changes):
    with rig.loaded(RATE, HELD) as result:
        for change in changes:
            time.sleep(STEADY_S)
            started = time.monotonic()
            change()
            print(f"{change.__name__}: {time.monotonic() - started:.1f} s")  # noqa: T201
    print(f"lost {len(result.losses)}, completed {result.completed}, held {result.held} of {HELD}")  # noqa: T201
    return result


def test_listing_does_not_delay_the_removal_of_a_server(rig):
    undisturbed_s = rig.removal_s()
    delays = []
    with ThreadPoolExecutor() as pool:
        listed = pool.submit(rig.a.request, schema.Connections(limit=1), TRANSFER_LIMIT_S)
        while not listed.done():
            delays.append(rig.removal_s() - undisturbed_s)
            time.sleep(0.2)
    print(f"longest delay of {len(delays)} removals: {max(delays):.2f} s")  # noqa: T201
    assert listed.result().total >= ENTRIES
    assert max(delays) <= 0.5


def test_preemptions_and_planned_failovers_lose_no_connection(rig):
    changes = [*[rig.fail_over] * CHANGES, *[rig.preempt_by_priority] * (CHANGES - 1), rig.preempt_by_boot]
    result = run_under_load(rig, changes)
    print(*result.losses, sep="\n")  # noqa: T201
    assert without_reused_ports(result.losses, rig.setup) == [], rig.logs()
    assert result.held == HELD
    assert rig.entries() > 0.9 * ENTRIES, "the listing omits only as many entries as expire meanwhile"


def test_one_arm_nat_loses_no_more_connections_than_with_keepalived(namespace_refusal):
    """keepalived has no planned failover, so only preemptions are compared."""
    losses = {}
    for command in (RELEVO, KEEPALIVED):
        with filled_pair(namespace_refusal, one_arm=True, programs=(command, command)) as pair:
            losses[command] = len(run_under_load(pair, [pair.preempt_by_priority] * CHANGES).losses)
    assert losses[RELEVO] <= losses[KEEPALIVED]


def test_all_udp_flows_of_a_removed_server_expire(namespace_refusal):
    if kernel_version() < listing.LINEAR_SINCE:
        pytest.skip("this kernel does not list so large a table for a removed server")
    with filled_pair(namespace_refusal) as pair:
        assert pair.flows_of_first_filler() == ENTRIES // len(FILLER_PORTS)
        pair.set_filler_server(ServerMode.MAINT)
        wait_until(lambda: pair.flows_of_first_filler() == 0, LIMIT_S, "the flows have expired", interval_s=2)
