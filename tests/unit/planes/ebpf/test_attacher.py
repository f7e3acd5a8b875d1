"""The audit and the stop on a simulated kernel, which has tc filters but no TCX, like Linux before 6.6."""

import errno
from unittest.mock import Mock

import pytest

from relevo.planes.ebpf import attach
from relevo.planes.ebpf.select_interfaces import Device
from relevo.planes.interface import PlaneEvent
from tests.unit.planes.ebpf.maps import Hash

RUNNING, STOPPED = 11, 12
LOOPBACK = Device("lo", 1, "", 0)
ATTACHED = "tc (XDP is disabled by ebpf_hooks)"
REJECTED = "nothing attached (cannot attach to TC: Out of memory)"


class Kernel:
    def __init__(self):
        self.interfaces = [LOOPBACK]
        self.filters = {}
        self.priorities = {attach.PRIORITY}
        self.rejects = False

    def devices(self):
        return self.interfaces

    def add_filter(self, index, program):
        if self.rejects:
            raise OSError(errno.ENOMEM, "Out of memory")
        self.filters[index] = program

    def remove_filter(self, index):
        del self.filters[index]

    def filter_program_ids(self, index):
        return {self.filters.get(index)}

    def filter_priorities(self, index):
        return self.priorities


@pytest.fixture
def kernel(monkeypatch):
    kernel = Kernel()
    for name in ("devices", "add_filter", "remove_filter", "filter_program_ids", "filter_priorities"):
        monkeypatch.setattr(attach, name, getattr(kernel, name))
    monkeypatch.setattr(attach, "addressed_first", lambda devices: devices[::-1])
    unsupported = Mock(side_effect=OSError(errno.EINVAL, "Invalid argument"))
    monkeypatch.setattr(attach, "syscall", Mock(program_id=int, attached_programs=unsupported, link_create=unsupported))
    return kernel


@pytest.fixture
def instance(tmp_path):
    maps = {name: Hash() for name in ("exits", "devices", "restart_deadline")}
    programs = {"relevo_tc": RUNNING, "relevo_tc_stopped": STOPPED}
    yield Mock(path=tmp_path, programs=programs, maps=maps, jiffies=lambda: 2**32 - 1000, settings=Mock(hz=250))
    for each in maps.values():
        each.close()


@pytest.fixture
def attacher(kernel, instance):
    attacher = attach.Attacher(instance, "tc")
    assert attacher.audit() == [PlaneEvent(f"ebpf: lo: {ATTACHED}")]
    return attacher


@pytest.mark.parametrize("after_tc_filters", [False, True])
def test_intact_filter_is_not_added_again(kernel, attacher, after_tc_filters):
    kernel.rejects = True
    assert attacher.audit(after_tc_filters=after_tc_filters) == []


def test_lost_filter_is_restored_and_reported(kernel, attacher):
    kernel.filters.clear()
    assert attacher.audit() == [PlaneEvent("ebpf: a program was missing on lo; attached it again", restored=True)]
    assert kernel.filters == {1: RUNNING}


def test_rejected_filter_is_a_problem_until_it_is_accepted(kernel, attacher):
    kernel.filters, kernel.rejects = {}, True
    for _ in range(2):
        assert attacher.audit() == [PlaneEvent(f"lo: {REJECTED}", subject="lo", detached=True)]
    kernel.rejects = False
    assert attacher.audit() == [PlaneEvent(f"ebpf: lo: {ATTACHED}")]


def test_interface_that_is_removed_during_the_audit_is_no_problem(kernel, attacher):
    kernel.interfaces.append(Device("gone", 2**30, "veth", 0))
    kernel.rejects = True
    assert attacher.audit() == [PlaneEvent(f"ebpf: gone: {REJECTED}")]


def test_interface_that_reuses_an_index_is_new(kernel, attacher):
    kernel.interfaces, kernel.filters = [Device("new", 1, "veth", 0)], {}
    assert attacher.audit() == [PlaneEvent(f"ebpf: new: {ATTACHED}")]


def test_new_interfaces_are_attached_in_the_preferred_order(kernel, attacher):
    kernel.interfaces += [Device("spare", 2, "veth", 0), Device("addressed", 3, "veth", 0)]
    attacher.audit()
    assert list(kernel.filters) == [1, 3, 2]


def test_earlier_foreign_filter_is_a_problem_of_the_interface(kernel, attacher):
    kernel.priorities.add(attach.PRIORITY - 1)
    (event,) = attacher.audit()
    assert (event.subject, event.detached) == ("lo", False)
    assert "other tc filters run before Relevo's" in event.text


def test_filter_of_a_replaced_program_is_not_reported_as_lost(kernel, instance, attacher):
    instance.programs["relevo_tc"] = 13
    attacher.follow_programs()
    assert not any(event.restored for event in attacher.audit())
    assert kernel.filters == {1: 13}


@pytest.mark.parametrize(
    ("may_restart", "rejects", "filters", "deadline"),
    [(True, False, {1: STOPPED}, 4000), (True, True, {}, 4000), (False, False, {}, 0)],
)
def test_stop_leaves_a_filter_only_for_a_restart(kernel, instance, attacher, may_restart, rejects, filters, deadline):
    links = instance.path / attach.LINKS
    for name in ("tc-7", "tc_stopped-8", "xdp-9"):
        (links / name).touch()
    kernel.rejects = rejects
    attacher.detach(may_restart=may_restart)
    assert kernel.filters == filters
    assert instance.maps["restart_deadline"].values == {bytes(4): deadline.to_bytes(4, "little")}
    assert {file.name for file in links.iterdir()} == ({"tc_stopped-8", "xdp-9"} if may_restart else {"xdp-9"})

    attach.Attacher(instance, "tc").audit()
    assert instance.maps["restart_deadline"].values == {bytes(4): bytes(4)}
    assert [file.name for file in links.iterdir()] == ["xdp-9"]
