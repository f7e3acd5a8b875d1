"""The faults that Relevo repairs by itself. Each event returns what its fault has cost the clients."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable
from typing import Final, NamedTuple

from relevo.planes import registry
from relevo.planes.ebpf.loader.pins import remove_pins
from tests.deployments.events import SYNC_DELAY_S
from tests.deployments.observer import Observer
from tests.deployments.rules import Symptom
from tests.deployments.site import MASTER_DOWN_S, DeploymentSite
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

MEASURED_S: Final = 25.0
"""The time after a fault in which clients are counted. It includes the slowest repair, and the failback after it."""


class Loss(NamedTuple):
    failed_share: float
    """Of the new connections."""
    ended_sessions: int


def stopped_vrrp_process(site: DeploymentSite, observer: Observer) -> Loss:
    return _measure(site, observer, lambda: _stop_worker(site, "vrrp"))


def stopped_balancer(site: DeploymentSite, observer: Observer) -> Loss:
    """The kernel keeps forwarding, so the repair has nothing to gain here."""
    return _measure(site, observer, lambda: _stop_worker(site, "balancer"))


def stopped_proxy(site: DeploymentSite, observer: Observer) -> Loss:
    return _measure(site, observer, lambda: _stop_worker(site, "proxy"))


def cleared_table(site: DeploymentSite, observer: Observer) -> Loss:
    return _measure(site, observer, lambda: site.master().machine.shell("ipvsadm -C"))


def removed_pins(site: DeploymentSite, observer: Observer) -> Loss:
    pins = registry.pin_directory(site.master().run_dir)
    return _measure(site, observer, lambda: remove_pins(pins))


def removed_pin_root(site: DeploymentSite, observer: Observer) -> Loss:
    """Only a rebuild can create this directory. The nodes of a site share it."""
    pins = registry.pin_directory(site.master().run_dir)
    return _measure(site, observer, lambda: remove_pins(pins.parent))


def inaccessible_pins(site: DeploymentSite, observer: Observer) -> Loss:
    pins = registry.pin_directory(site.master().run_dir)
    return _measure(site, observer, lambda: pins.chmod(0), lambda: pins.chmod(0o700))


def failing_rebuild(site: DeploymentSite, observer: Observer) -> Loss:
    pins = registry.pin_directory(site.master().run_dir)

    def is_replaced() -> bool:
        remove_pins(pins)
        with contextlib.suppress(FileExistsError):  # the daemon has restored it already
            pins.symlink_to("missing/directory")
        return pins.is_symlink()

    return _measure(site, observer, lambda: wait_until(is_replaced, LIMIT_S, "the pin directory is replaced"), pins.unlink)


def _stop_worker(site: DeploymentSite, role: str) -> None:
    pid = site.master().worker_pid(role)
    os.kill(pid, signal.SIGSTOP)


def _measure(
    site: DeploymentSite, observer: Observer, cause: Callable[[], object], undo: Callable[[], object] = lambda: None
) -> Loss:
    observer.wait_for_session_age(SYNC_DELAY_S)
    earlier = len(observer.violations)
    with observer.step("the fault occurs", can_serve=False, observe_s=MEASURED_S):
        cause()
        begun_at = observer.now
    ended = sum(violation.symptom is Symptom.ENDED for violation in observer.violations[earlier:])
    loss = Loss(observer.failed_share(begun_at, begun_at + MEASURED_S), ended)
    if site.has_repairs:
        with observer.step("the fault ends", detection_s=MASTER_DOWN_S, may_end=site.all_servers):
            undo()
            site.wait_for_election()
    return loss
