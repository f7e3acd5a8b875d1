"""The supervisor's messages to the VRRP process."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, cast

import pytest

from relevo.config import compile_text
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.host.files.secret_files import Key
from relevo.model import AuthHmac, Configuration, HmacKey, VrrpInstance
from relevo.model.readiness import HostReadiness
from relevo.model.reason import text_reason
from relevo.node.vrrp.effects import InstanceChanged
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess


def test_reload_and_dry_run_carry_the_keys_of_the_new_configuration(tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_bytes(b"5a" * 32)
    file.chmod(0o600)
    signatures = AuthHmac((HmacKey(1, file=str(file)),), active_key=1)
    new = Configuration(vrrp_instances=(VrrpInstance(name="V", interface="lo", virtual_router_id=1, auth_hmac=signatures),))

    async def send_both() -> list[Any]:
        component, process = VrrpComponent(FakeDaemon(tmp_path)), FakeProcess()
        component.process = process.as_process()
        component.dry_run(new)
        component.configure(new)
        return process.sent

    assert [(each.configuration, each.keys) for each in asyncio.run(send_both())] == [(new, {str(file): Key(b"5a" * 32)})] * 2


class FakeTrackers:
    """A fake tracker component without trackers."""

    def observed(self) -> tuple[()]:
        return ()


def start_of(component: VrrpComponent) -> Any:
    return cast(Any, component.entry_point()).args[1]


@pytest.mark.parametrize("how", ["undone", "master again"])
async def test_planned_failover_persists_until_undone_or_master_again(how: str, tmp_path: Path) -> None:
    component = VrrpComponent(FakeDaemon(tmp_path, FakeTrackers()))
    component.handle_message(InstanceChanged("V", "MASTER", 150, text_reason("")))
    failover = asyncio.create_task(component.fail_over("V", "anna"))
    await asyncio.sleep(0)
    component.handle_message(InstanceChanged("V", "BACKUP", 150, text_reason("")))
    await failover
    assert start_of(component).handed_over == {"V"}
    if how == "undone":
        component.undo_failover("V")
    else:
        component.handle_message(InstanceChanged("V", "MASTER", 150, text_reason("")))
    assert start_of(component).handed_over == set()


@pytest.mark.parametrize(
    ("extensions", "priority", "waiting"), [("on", 100, {"service", "gateway"}), ("off", 100, set()), ("on", 255, set())]
)
def test_obstacle_of_the_host_holds_the_instances_that_forward(extensions: str, priority: int, waiting, tmp_path: Path) -> None:
    vips = {"service": "192.0.2.1/24", "gateway": "10.0.0.1/24", "other": "198.51.100.1/24"}
    text = f"global_defs {{\nextensions {extensions}\n}}\n"
    for number, (name, vip) in enumerate(vips.items(), 1):
        settings = f"interface lo\nvirtual_router_id {number}\npriority {priority}"
        text += f"vrrp_instance {name} {{\n{settings}\nvirtual_ipaddress {{\n{vip}\n}}\n}}\n"
    text += "virtual_server 192.0.2.1 80 {\nlb_kind NAT\nreal_server 10.0.0.11 80 {\n}\n}\n"
    daemon = FakeDaemon(tmp_path, FakeTrackers())
    daemon.configuration = compile_text(text, "f").configuration
    component = VrrpComponent(daemon)
    component.receive(HostReadiness(obstacles={"TCP 192.0.2.1:80": "IP forwarding is off"}, cannot_forward=True))
    assert start_of(component).standby.obstructed == waiting
    component.receive(HostReadiness(obstacles={"mark 1": "no rule"}))
    assert not start_of(component).standby.obstructed
