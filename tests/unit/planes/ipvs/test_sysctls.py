"""The precedence of the IPVS sysctls, and their restoration. A directory stands for ``/proc/sys/net/ipv4/vs``."""

import pytest

from relevo.host.network import original_settings
from relevo.model import Sysctl
from relevo.model.extensions import Extension
from relevo.planes.ipvs.optional_part import Context
from relevo.planes.ipvs.sysctls import IpvsSysctls, Purpose

DEFAULTS = {
    "conn_reuse_mode": "1",
    "conntrack": "0",
    "expire_nodest_conn": "0",
    "expire_quiescent_template": "0",
    "sync_refresh_period": "0",
    "sync_threshold": "3 50",
}


class Host:
    def __init__(self, directory):
        self.directory = directory
        self.events = []
        self.set(**DEFAULTS)

    def set(self, **values):
        for name, value in values.items():
            (self.directory / name).write_text(value)

    def changed(self):
        values = {name: (self.directory / name).read_text().strip() for name in DEFAULTS}
        return {name: value for name, value in values.items() if value != DEFAULTS[name]}

    def start(self, *extensions):
        context = Context()
        context.extensions = frozenset(extensions)
        sysctls = IpvsSysctls(self.directory, context, self.events.append)
        sysctls.repair()
        return sysctls


@pytest.fixture
def host(tmp_path):
    original_settings.open_record(tmp_path / "record")
    yield Host(tmp_path)
    original_settings.close_record()


@pytest.mark.parametrize(
    ("extensions", "changed"),
    [
        ((), {}),
        ([Extension.PORT_REUSE], {"conn_reuse_mode": "2"}),
        ([Extension.PERSISTENT_DRAIN], {"expire_quiescent_template": "1"}),
    ],
)
def test_sysctl_is_set_only_for_its_extension_and_restored_at_the_stop(host, extensions, changed):
    sysctls = host.start(*extensions)
    assert host.changed() == changed
    sysctls.restore()
    assert host.changed() == {}
    assert not original_settings.has_changes(host.directory / "record")


def test_value_that_the_administrator_sets_later_survives_the_repairs_and_the_stop(host):
    sysctls = host.start(Extension.PORT_REUSE)
    sysctls.configure([Sysctl("sync_threshold", (4, 40))])
    host.set(conn_reuse_mode="0", sync_threshold="5 60")
    for step in (sysctls.repair, sysctls.restore):
        step()
        assert host.changed() == {"conn_reuse_mode": "0", "sync_threshold": "5 60"}


def test_default_that_the_administrator_sets_again_is_not_overwritten(host):
    sysctls = host.start(Extension.PORT_REUSE)
    host.set(conn_reuse_mode="1")
    sysctls.repair()
    assert host.changed() == {}


def test_value_is_set_after_another_daemon_has_restored_it(host):
    host.set(conn_reuse_mode="2")
    sysctls = host.start(Extension.PORT_REUSE)
    host.set(conn_reuse_mode="1")
    sysctls.repair()
    assert host.changed() == {"conn_reuse_mode": "2"}


def test_configured_value_overrides_an_optional_purpose_and_returns_after_a_mandatory_one(host):
    sysctls = host.start(Extension.PORT_REUSE)
    sysctls.configure([Sysctl("conn_reuse_mode", (1,)), Sysctl("expire_nodest_conn", (1,))])
    assert host.changed() == {"expire_nodest_conn": "1"}
    sysctls.select_nodest(Purpose.KEEP_ENTRIES)
    assert host.changed() == {}
    assert sysctls.always_deletes_entries
    sysctls.select_nodest(None)
    assert host.changed() == {"expire_nodest_conn": "1"}


def test_next_daemon_restores_what_it_does_not_need(host):
    host.start(Extension.PORT_REUSE, Extension.PERSISTENT_DRAIN).select_nodest(Purpose.DELETE_ENTRIES)
    sysctls = host.start(Extension.PORT_REUSE)
    assert host.changed() == {"conn_reuse_mode": "2"}
    sysctls.restore()
    assert host.changed() == {}


def test_drain_that_cannot_be_set_is_a_problem(host, monkeypatch):
    def reject(*_):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("pathlib.Path.write_text", reject)
    host.start(Extension.PORT_REUSE, Extension.PERSISTENT_DRAIN).repair()
    assert len([event for event in host.events if "conn_reuse_mode 2: Read-only" in event.text]) == 1
    assert host.events[-1].subject == "sysctls"
    assert host.events[-1].text.startswith("persistent clients stay with a drained server")
