"""Users, capabilities, limits and priorities, as reported by the kernel."""

from __future__ import annotations

import os
import resource
from pathlib import Path

import pytest

from relevo.host import libc
from relevo.host.processes import privileges
from relevo.host.processes.privileges import CAP_BPF, CAP_NET_ADMIN, CAP_NET_RAW, CAP_PERFMON, CAP_SYS_ADMIN
from relevo.model.process import ProcessSettings
from tests.forked import in_child


def status() -> dict[str, list[str]]:
    return {name: values for name, *values in map(str.split, Path("/proc/self/status").read_text().splitlines())}


def test_change_user_is_permanent_and_keeps_only_listed_capabilities() -> None:
    kept = frozenset({CAP_NET_RAW, CAP_BPF})
    mask = sum(1 << number for number in kept)
    if libc.effective_capabilities() & mask != mask or "4294967295" not in Path("/proc/self/uid_map").read_text():
        pytest.skip("requires root in the initial user namespace")

    def change() -> tuple[dict[str, list[str]], int]:
        os.setgroups([7])
        privileges.change_user(61_001, 61_002, kept)
        libc.no_new_privileges()
        return status(), libc.effective_capabilities()

    shown, effective = in_child(change)
    assert (shown["Uid:"], shown["Gid:"], shown["Groups:"], shown["NoNewPrivs:"]) == (["61001"] * 4, ["61002"] * 4, [], ["1"])
    assert [int(shown[f"Cap{kind}:"][0], 16) for kind in ("Prm", "Eff", "Bnd", "Inh")] == [mask, mask, effective, 0]


@pytest.mark.parametrize(
    ("held", "enough"),
    [
        ((CAP_NET_ADMIN, CAP_BPF, CAP_PERFMON), True),
        ((CAP_NET_ADMIN, CAP_SYS_ADMIN), True),
        ((CAP_NET_ADMIN, CAP_BPF), False),
        ((CAP_NET_ADMIN, CAP_PERFMON), False),
        ((CAP_SYS_ADMIN, CAP_BPF, CAP_PERFMON), False),
    ],
)
def test_capabilities_required_to_load_bpf(monkeypatch: pytest.MonkeyPatch, held: tuple[int, ...], enough: bool) -> None:
    monkeypatch.setattr(libc, "effective_capabilities", lambda: sum(1 << number for number in held))
    assert privileges.can_load_bpf() is enough


def test_failing_process_setting_does_not_block_the_others() -> None:
    def use(cpu: int) -> tuple[int, int, set[int], tuple[int, int]]:
        refused = privileges.apply_settings(ProcessSettings(nice=19, cpus=(cpu,), realtime_limit_us=9_000_000))
        return len(refused), os.nice(0), os.sched_getaffinity(0), resource.getrlimit(resource.RLIMIT_RTTIME)

    allowed = os.sched_getaffinity(0)
    assert in_child(lambda: use(max(allowed))) == (0, 19, {max(allowed)}, (9_000_000, 9_000_000))
    assert in_child(lambda: use(100_000)) == (1, 19, allowed, (9_000_000, 9_000_000))
    assert privileges.apply_settings(ProcessSettings()) == []


def test_realtime_policy_is_not_inherited() -> None:
    def enable() -> tuple[str, int, int, int]:
        refusal = privileges.enable_realtime(3)
        policy = os.sched_getscheduler(0) & ~os.SCHED_RESET_ON_FORK
        return refusal, policy, os.sched_getparam(0).sched_priority, in_child(lambda: os.sched_getscheduler(0))

    assert privileges.enable_realtime(1000), "there is no such priority"
    refusal, *scheduling = in_child(enable)
    if "not permitted" in refusal:
        pytest.skip("real-time scheduling is not permitted")
    assert (refusal, scheduling) == ("", [os.SCHED_RR, 3, os.SCHED_OTHER])


def test_descriptor_limit_is_raised_to_at_least_the_hard_limit() -> None:
    def raised() -> tuple[int, int, int]:
        resource.setrlimit(resource.RLIMIT_NOFILE, (500, 1000))
        return (
            privileges.raise_descriptor_limit(),
            privileges.raise_descriptor_limit(),
            resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        )

    assert set(in_child(raised)) in ({1000}, {privileges.MAX_DESCRIPTORS})


@pytest.mark.parametrize(("name", "changed"), [("k", True), ("kk", False)], ids=["short", "too long"])
def test_only_argv0_is_replaced(name: str, changed: bool) -> None:
    def words() -> list[bytes]:
        return Path("/proc/self/cmdline").read_bytes().rstrip(b"\0").split(b"\0")

    name = name if changed else name * len(b" ".join(words()))
    assert in_child(lambda: libc.set_argv0(name) or words()) == ([b"k", *words()[1:]] if changed else words())


@pytest.mark.parametrize("no_swap", [True, False])
def test_memory_is_locked_only_with_no_swap(monkeypatch: pytest.MonkeyPatch, no_swap: bool) -> None:
    locked: list[bool] = []
    monkeypatch.setattr(libc, "lock_memory", lambda: locked.append(True))
    assert (privileges.apply_settings(ProcessSettings(no_swap=no_swap)), any(locked)) == ([], no_swap)
