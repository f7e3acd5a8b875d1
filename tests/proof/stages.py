"""The stages of ``make proof``. Each test file belongs to the group with the longest matching path, so none is left out."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.platforms import PLATFORMS


@dataclass(frozen=True)
class Group:
    """Test files that run in the same way."""

    name: str
    paths: tuple[str, ...]
    processes: int = 1
    """With more than one, each has its own network namespace, and the tests marked ``alone`` run afterwards."""
    parts: int = 1
    """The number of stages among which the tests are distributed."""
    variants: tuple[str, ...] = ()
    """Instead of parts: one stage for each of these test parameters."""
    reads: tuple[str, ...] = ()
    """Files and directories that the tests use, but neither import nor name in a string."""


MANUAL: Final = ("docs", "README.md", "CHANGELOG.md", "SECURITY.md")
"""The documentation in the packages."""
GROUPS: Final = (
    Group("unit", ("tests", "tests/interop/command_lines"), processes=3),
    Group("simulation", ("tests/sim",), processes=2, parts=3),
    Group("writer", ("tests/sim/test_single_writer.py",), processes=2),
    Group("netns", ("tests/netns",), processes=4, parts=2),
    Group(
        "local-services",
        (
            "tests/netns/test_local_services.py",
            "tests/netns/test_address_providers.py",
            "tests/interop/databases/test_roles_of_nodes.py",
        ),
        reads=("docs/guides", "examples"),
    ),
    Group("changes", ("tests/netns/test_verified_changes.py",)),
    Group("ipvs-changes", ("tests/uml/test_verified_changes.py",)),
    Group("interrupted-changes", ("tests/netns/test_interrupted_changes.py",)),
    Group("change-histories", ("tests/netns/test_change_histories.py",), processes=3),
    Group("interop", ("tests/interop",), processes=4),
    Group("configurations", ("tests/interop/test_config_vs_keepalived.py",), processes=2),
    Group("failover", ("tests/interop/test_failover_vs_keepalived.py",)),
    Group("heartbeats", ("tests/interop/test_heartbeats_vs_vrrp.py",)),
    Group("recommended", ("tests/interop/test_recommended_vs_keepalived.py",), reads=("docs/guides", "examples")),
    Group("firewalls", ("tests/interop/firewalls", "tests/uml/test_firewalls.py"), reads=("docs/guides",)),
    Group("releases", ("tests/releases",), processes=3),
    Group("outages", ("tests/deployments/node_faults", "tests/uml/test_outages.py")),
    Group("blame", ("tests/deployments/node_faults/test_blame.py",)),
    Group("deployments", ("tests/deployments",), processes=2, parts=2, reads=("README.md", "docs/guides")),
    Group("deployment-faults", ("tests/deployments/test_faults.py",), processes=2, parts=3, reads=("README.md", "docs/guides")),
    Group("deployment-repairs", ("tests/deployments/test_repairs.py",), processes=2, parts=2, reads=("README.md", "docs/guides")),
    Group("deployment-outages", ("tests/deployments/test_outages.py",), processes=2, parts=3, reads=("README.md", "docs/guides")),
    Group(
        "deployment-bystanders",
        ("tests/deployments/test_bystanders.py",),
        processes=2,
        parts=2,
        reads=("README.md", "docs/guides"),
    ),
    Group("deployment-kernels", ("tests/deployments/test_kernels.py",), processes=2, reads=("README.md", "docs/guides")),
    Group("wheel", ("tests/test_package.py",), reads=MANUAL),
    Group("packages", ("tests/platforms/packages",), reads=MANUAL),
    Group("databases", ("tests/interop/databases",)),
    Group("packets", ("tests/uml/test_packets_vs_ipvs.py",), processes=2, parts=2),
    Group("plane-changes", ("tests/uml/test_plane_changes.py",)),
    Group("host-effects", ("tests/uml/test_host_effects.py",), parts=3),
    Group("large-table", ("tests/uml/test_large_table.py",)),
    Group("ipvs", ("tests/uml",), parts=2),
    Group("oldest-kernel", ("tests/uml/test_oldest_kernel.py",), parts=2),
    Group("system", ("tests/system",), reads=MANUAL),
    Group("linux", ("tests/platforms/test_kernels.py",), variants=PLATFORMS),
    Group("process-events", ("tests/platforms/test_process_events.py",)),
    Group("python-versions", ("tests/platforms/test_python_versions.py",)),
    Group("ansible", ("tests/system/test_ansible.py",)),
    Group("sudo-changes", ("tests/system/test_changes_with_sudo.py",), reads=("docs/guides",)),
    Group("init", ("tests/system/test_init_and_join.py",), parts=2, reads=("README.md",)),
    Group("upgrade", ("tests/platforms/test_rolling_upgrade.py",), variants=("ipvs", "ebpf")),
    Group("soak", ("tests/deployments/soak",), processes=3),
)


@dataclass(frozen=True)
class Stage:
    """A name, and the arguments of the pytest runs that belong to it."""

    name: str
    runs: tuple[tuple[str, ...], ...]
    reads: tuple[str, ...] = ()


def group_of(file: Path, groups: Sequence[Group]) -> Group:
    matches = {path: group for group in groups for path in group.paths if file.is_relative_to(path)}
    return matches[max(matches, key=len)]


def pytest_runs(group: Group, files: Sequence[Path]) -> list[tuple[str, ...]]:
    if not files:  # pytest would run all tests
        return []
    if group.processes == 1 or os.geteuid() != 0:  # only root can give each process a network namespace
        return [tuple(map(str, files))]
    parallel = ("-n", str(group.processes), "--dist", "worksteal", "-m", "not alone", *map(str, files))
    timed = [str(file) for file in files if "mark.alone" in file.read_text()]
    return [parallel, ("-m", "alone", *timed)] if timed else [parallel]


def list_stages(groups: Sequence[Group] = GROUPS) -> list[Stage]:
    """Return the stages for the test files below the working directory."""
    files = sorted(Path("tests").rglob("test_*.py"))
    stages = []
    for group in groups:
        runs = pytest_runs(group, [file for file in files if group_of(file, groups) is group])
        if group.variants:
            stages += [
                Stage(f"{group.name}-{each}", tuple(("-k", each, *run) for run in runs), group.reads) for each in group.variants
            ]
            continue
        for part in range(1, group.parts + 1):
            name = group.name if group.parts == 1 else f"{group.name}-{part}"
            stages.append(Stage(name, tuple((f"--part={part}/{group.parts}", *run) for run in runs), group.reads))
    return stages
