"""Running clusters with the usual configurations: plain VRRP, heartbeats, and a VIP that follows a local service."""

from msgspec.structs import replace

from relevo.model import Configuration, VirtualAddress, VrrpInstance
from relevo.node.vrrp.heartbeat.last_candidate import OFFER_S
from tests.sim.rig import VIP, Cluster, block, compiled, vrrp_instance

KEY = "directors_key file:/key"
TRACK = block("track_script", "chk")
AT_ONCE_S = OFFER_S + 0.03


def plain_vrrp(priorities=(150, 100), *, boot="abc", seed=0, **changes):
    """Return nodes that have just started. ``changes`` are fields of their instance VI_1."""
    addresses = (VirtualAddress(address=VIP, prefix_length=24),)
    instance = replace(VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=51, addresses=addresses), **changes)
    cluster = Cluster(*(Configuration(vrrp_instances=(replace(instance, priority=each),)) for each in priorities), seed=seed)
    cluster.boot(boot[: len(priorities)])
    return cluster


def with_heartbeats(
    priorities=(150, 100), *, more=KEY, instance="", above="", below="", cable=False, synced=False, heartbeats=True
):
    """Return nodes that have elected a master. With ``cable`` the heartbeats use a dedicated network.

    ``more`` has lines of ``global_defs``, and ``instance`` those of V. ``above`` and ``below`` are other blocks; in the latter,
    ``$priority`` is the node's. With ``synced``, the instances behave as if connection sync made a failover harmless.
    """
    directors = " ".join(f"10.0.{int(cable)}.{number + 1}" for number in range(len(priorities)))
    head = above + block("global_defs", f"directors {directors}" * heartbeats, more)
    files = [compiled(head + vrrp_instance(each, instance) + below.replace("$priority", str(each))) for each in priorities]
    cluster = Cluster(*(map(_without_tolerance, files) if synced else files))
    for name in cluster.hosts:
        cluster.boot(name)
        cluster.run(0.03)
    cluster.run_until(5.0).clear_events()
    return cluster


def _without_tolerance(file):
    return replace(file, vrrp_instances=tuple(replace(each, tolerates_silence=False) for each in file.vrrp_instances))


def with_local_service(passes_on, passing="ab", priorities=(150, 100), *, lines="nopreempt", **options):
    """Return nodes whose master is a. ``passing`` are those on which the script passes at first."""
    script = block("vrrp_script chk", "script /bin/true", f"passes_on {passes_on}")
    cluster = with_heartbeats(priorities, instance=f"{lines}\n{TRACK}", above=script, **options)
    for name in cluster.hosts:
        cluster.report(name, int(name in passing))
    assert cluster.run(5) == "a"
    cluster.clear_events()
    return cluster


def promote(cluster, name):
    cluster.report(name, 0, has_other_role=True)
    cluster.report(name, 1)
    cluster.run(1)
