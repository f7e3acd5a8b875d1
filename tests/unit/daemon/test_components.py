"""The component list: each entry resolves to its component, and each worker runs when a configuration needs it."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.config import compile_text
from relevo.daemon import supervisor as supervisors
from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.components import COMPONENTS, ROLES
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.daemon.options import Options
from relevo.daemon.sandbox import Role, confine
from relevo.daemon.worker_component import WorkerComponent
from relevo.model import Configuration, GlobalDefs
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon

WORKERS = [entry for entry in COMPONENTS if entry.needed is not None and entry.roles]
SERVICE = "virtual_server 192.0.2.1 80 {{\n protocol TCP\n {} \n}}\n"


@pytest.mark.parametrize("entry", WORKERS, ids=lambda entry: entry.name)
def test_entry_creates_its_component(entry, tmp_path):
    component = entry.create(FakeDaemon(tmp_path, Mock()))
    assert isinstance(component, WorkerComponent)
    assert component.entry is entry
    assert {role.name for role in entry.roles} == {entry.name}


@pytest.mark.parametrize(
    ("text", "plane", "expected"),
    [
        ("", "proxy", []),
        ("vrrp_instance VI {\n interface lo\n virtual_router_id 1\n}\n", "ipvs", ["vrrp"]),
        (SERVICE.format("real_server 10.0.0.1 80 {\n}"), "ipvs", ["balancer"]),
        (SERVICE.format("real_server 10.0.0.1 80 {\n}"), "proxy", ["proxy", "balancer"]),
        (SERVICE.format("discover dns web.example\n real_server * 80 {\n}"), "ipvs", ["balancer", "discovery"]),
        ("global_defs {\n enable_dbus\n}\n", "ipvs", []),
        (
            "global_defs {\n enable_dbus\n}\nvrrp_instance VI {\n interface lo\n virtual_router_id 1\n}\n",
            "ipvs",
            ["dbus", "vrrp"],
        ),
        ("web {\n listen 127.0.0.1 8080\n}\n", "ipvs", ["web"]),
    ],
)
def test_configuration_selects_its_workers_in_start_order(text, plane, expected):
    configuration = compile_text(text, "a.conf").configuration
    assert [entry.name for entry in WORKERS if entry.needed(configuration, plane)] == expected


def test_roles_are_sorted_by_uid():
    assert [role.fallback_uid for role in ROLES] == sorted(role.fallback_uid for role in ROLES)


def test_optional_components_are_not_imported():
    script = "import sys, relevo.daemon.supervisor\nprint(*(name for name in sys.modules if name.startswith('relevo.')))"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    optional = (f"daemon.{name}.component" for name in ("web", "bgp", "dbus", "discovery", "proxy"))
    unwanted = ("web", "discovery", "config", *optional)
    assert [name for name in loaded if name.startswith(tuple(f"relevo.{each}" for each in unwanted))] == []


# -- a complete new worker, apart from its line in the list ------------------------------------------------------------

ROLE = Role("idler", "relevo-idler", 64900, "waits", families=(socket.AF_UNIX,))
IDLER = ComponentSpec(
    "idler",
    "tests.unit.daemon.test_components:IdlerComponent",
    lambda configuration, _: configuration.global_defs.router_id == "idle",
    (ROLE,),
)


class IdlerComponent(WorkerComponent[Stop]):
    entry, from_worker, to_worker = IDLER, Ready, Stop

    def entry_point(self) -> Callable[[socket.socket], None]:
        return serve


def serve(sock: socket.socket) -> None:
    channel: AsyncChannel[Stop] = AsyncChannel(sock, Stop, worker=True)
    confine(ROLE)

    async def run() -> None:
        await channel.open()
        channel.send(Ready())
        await anext(channel.messages(), None)

    asyncio.run(run())


async def test_new_worker_needs_only_its_package_and_a_list_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker is started, listed, restarted and stopped, although nothing else in the daemon refers to it."""
    monkeypatch.setattr(supervisors, "COMPONENTS", (*COMPONENTS, IDLER))
    idle = Configuration(global_defs=GlobalDefs(router_id="idle"))
    supervisor = supervisors.Supervisor(Options("-", tmp_path, tmp_path), Configuration())
    supervisor.starting = False
    assert [step.name for step in (await supervisor._apply(idle)).steps] == ["idler"]
    component = supervisor.find(IdlerComponent)
    (first,) = (await supervisor.snapshot()).workers
    await async_wait_until(lambda: component._ready, 10)
    component.force_stop()
    await async_wait_until(lambda: component.process is not None and component.process.pid != first.pid, 10)
    (second,) = (await supervisor.snapshot()).workers
    assert (first.role, first.restarts, second.restarts) == ("idler", 0, 1)
    await supervisor._apply(Configuration())
    await async_wait_until(lambda: component.process is None, 10)
