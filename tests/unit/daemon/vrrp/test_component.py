"""The supervisor's messages to the VRRP process."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, cast

import pytest

from relevo.daemon.vrrp.component import DirectorPart
from relevo.host.files.key_files import Key
from relevo.model import AuthHmac, Configuration, HmacKey, VrrpInstance
from relevo.model.reason import in_words
from relevo.node.vrrp.effects import InstanceChanged
from tests.unit.daemon.fake_daemon import House, Told


def test_reload_and_dry_run_carry_the_keys_of_the_new_configuration(tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_bytes(b"5a" * 32)
    file.chmod(0o600)
    signatures = AuthHmac((HmacKey(1, file=str(file)),), active_key=1)
    new = Configuration(vrrp_instances=(VrrpInstance(name="V", interface="lo", virtual_router_id=1, auth_hmac=signatures),))

    async def ask() -> list[Any]:
        part, told = DirectorPart(House(tmp_path)), Told()
        part.process = told.as_process()
        part.rehearse(new)
        part.match(new)
        return told.sent

    assert [(each.configuration, each.keys) for each in asyncio.run(ask())] == [(new, {str(file): Key(b"5a" * 32)})] * 2


class Trackers:
    """A fake tracker component without trackers."""

    def observed(self) -> tuple[()]:
        return ()


def start_of(part: DirectorPart) -> Any:
    return cast(Any, part.body()).args[0]


@pytest.mark.parametrize("how", ["undone", "master again"])
def test_planned_failover_persists_until_undone_or_master_again(how: str, tmp_path: Path) -> None:
    async def work() -> None:
        part = DirectorPart(House(tmp_path, Trackers()))
        part.take(InstanceChanged("V", "MASTER", 150, in_words("")))
        handing = asyncio.create_task(part.hand_over("V", "anna"))
        await asyncio.sleep(0)
        part.take(InstanceChanged("V", "BACKUP", 150, in_words("")))
        await handing
        assert start_of(part).handed_over == {"V"}
        if how == "undone":
            part.take_back("V")
        else:
            part.take(InstanceChanged("V", "MASTER", 150, in_words("")))
        assert start_of(part).handed_over == set()

    asyncio.run(work())
