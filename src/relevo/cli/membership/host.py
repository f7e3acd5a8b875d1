"""Executes a ``HostStep`` on this host, as root. A step raises ``RelevoError``, or returns its answer or its findings."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from relevo import __version__
from relevo.cli.membership.host_steps import CheckCandidate, CheckFiles, CheckFirewall, FindUnit, HostStep, Start, Stop
from relevo.cli.setup import check_firewall, check_host, installation
from relevo.daemon.config.compile_file import compile_file
from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.options import Options
from relevo.errors import HostError
from relevo.firewall.cluster_traffic import dropped_from_peers
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.systemd_unit import PLANNED_UNIT, UNIT
from relevo.host.network.local_addresses import local_addresses
from relevo.model import Configuration


def run_step(step: HostStep) -> list[str]:
    match step:
        case CheckCandidate():
            _check_candidate(step)
        case CheckFiles():
            return _check_files(step)
        case CheckFirewall():
            return _check_firewall(step)
        case FindUnit():
            return [check_host.unit_in_use()]
        case Start():
            _start(step)
        case Stop():
            _stop(step)
    return []


def _check_candidate(step: CheckCandidate) -> None:
    if step.version != __version__:
        raise HostError(f"it has Relevo {__version__}, not {step.version}", hint="install the same release on all nodes")
    check_host.require_service_manager()
    if check_host.unit_in_use() == UNIT:
        check_host.require_unused_keepalived_unit()
    local = local_addresses()
    if step.address not in local:
        raise HostError(f"{step.address} leads to a host that does not have this address")
    if others := sorted(local.intersection(step.members)):
        raise HostError(f"it is already the node {others[0]}", hint=f"first remove {others[0]} from that host")
    if not os.path.lexists(DEFAULT_CONFIGURATION):
        check_host.require_stopped_service()
    else:
        _require_own_file(step.members)


def _require_own_file(members: list[str]) -> None:
    if set(compile_file(DEFAULT_CONFIGURATION).configuration.directors.addresses).isdisjoint(members):
        hint = "if it is unused, run sudo systemctl disable --now relevo there, and move the file away"
        raise HostError(f"its {DEFAULT_CONFIGURATION} does not belong to this cluster", hint=hint)


def _check_files(step: CheckFiles) -> list[str]:
    PLANNED_UNIT.set(step.unit)
    loaded = asyncio.run(load_async(DEFAULT_CONFIGURATION, Options(DEFAULT_CONFIGURATION, Path(), Path())))
    if error := loaded.error or loaded.blocking or loaded.ignored_errors:
        return [error]
    return [*loaded.host_findings, *incomplete_peer_lists(loaded.configuration, step.unicast_instances)]


def incomplete_peer_lists(configuration: Configuration, unicast_instances: list[str]) -> list[str]:
    """A node that misses a peer's adverts becomes a second master. The peers may be in another network than ``directors``."""
    instances = (each for each in configuration.vrrp_instances if each.name in unicast_instances)
    lists = {f"unicast_peer of {each.name}": each.unicast_peers for each in instances}
    if (sync := configuration.global_defs.lvs_sync_daemon) is not None and sync.peers:
        lists["lvs_sync_daemon"] = sync.peers
    local, peer_count = local_addresses(), len(configuration.directors.addresses) - 1
    return [f"{name} does not list every other node" for name, peers in lists.items() if len(set(peers) - local) < peer_count]


def _check_firewall(step: CheckFirewall) -> list[str]:
    dropped = dropped_from_peers(compile_file(step.file).configuration, step.peers)
    return [*dict.fromkeys(each.description for each in dropped), *check_firewall.commands_to_allow(dropped)]


def _start(step: Start) -> None:
    if (previous := check_host.unit_in_use()) != step.unit:
        installation.systemctl("disable", previous)  # the units conflict, so the start of one stops the other
    if check_host.unit_property(step.unit, "ActiveState") == "active":  # a restart would move its VIPs
        installation.systemctl("reload", step.unit)
    installation.Installation().start_service(step.unit)


def _stop(step: Stop) -> None:
    _require_own_file(step.members)
    unit = check_host.unit_in_use()
    installation.systemctl("disable", unit)
    installation.stop_service(unit)
