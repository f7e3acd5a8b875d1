"""The warning about directories that other users control, and the order of the rules for ``no_accept``."""

from unittest.mock import AsyncMock, Mock

import pytest

from relevo.daemon import host_setup
from relevo.daemon.options import Options
from relevo.fsm.reporting import Incident
from relevo.model.problem_kinds import IncidentKind
from tests.unit.config.compile_shortcuts import with_instance
from tests.unit.daemon.fake_daemon import FakeDaemon


@pytest.mark.parametrize(("user", "owner_of_root", "warns"), [(0, 0, True), (1000, 0, False), (0, 65534, False)])
@pytest.mark.parametrize("name", ["run", "state"])
async def test_only_the_root_of_the_host_is_warned_about_a_directory(tmp_path, monkeypatch, name, user, owner_of_root, warns):
    daemon = FakeDaemon(tmp_path)
    daemon.options, daemon.report = Options("-", tmp_path / "run", tmp_path / "state"), Mock()
    monkeypatch.setattr(host_setup, "os", Mock(geteuid=lambda: user, stat=lambda _: Mock(st_uid=owner_of_root)))
    monkeypatch.setattr(host_setup, "insecure_reason", {str(tmp_path / name): "it is writable"}.get)
    monkeypatch.setattr(host_setup, "use_scripts", Mock())
    await host_setup.Paths(daemon).open()
    text = f"other users can replace the {name} directory {tmp_path / name} and take control of the daemon: it is writable"
    assert [call.args[0] for call in daemon.report.call_args_list] == [Incident(text, kind=IncidentKind.CONTINUED)] * warns
    host_setup.use_scripts.assert_called_once()


async def test_rules_exist_from_before_the_first_vip_until_the_stop(tmp_path, monkeypatch):
    apply = AsyncMock(side_effect=["busy", "", "", ""])
    monkeypatch.setattr(host_setup.firewall, "apply", apply)
    monkeypatch.setattr(host_setup, "NetlinkMonitor", Mock())
    daemon, vips = FakeDaemon(tmp_path), frozenset({"192.0.2.1"})
    daemon.configuration = with_instance("no_accept").configuration
    firewall = host_setup.Firewall(daemon)
    await firewall.open()
    for local in (frozenset(), frozenset(), vips):  # a retry, no change, and a takeover
        firewall._local = local
        await firewall._update_rules()
    await firewall.shutdown()
    dropped_and_absent = [(call.args[1], call.args[3]) for call in apply.call_args_list]
    assert dropped_and_absent == [(vips, vips), (vips, vips), (vips, set()), (set(), set())]
