"""The effect of command-line options on a configuration."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.options import Options, Scope, apply_options, lock_directories
from relevo.host.files.run_dir import lock_directory, private_directory
from tests.forked import in_child

TEXT = """
    net_namespace red
    static_ipaddress {
        10.0.0.1 dev eth0
    }
    vrrp_script well {
        script /bin/true
    }
    vrrp_instance V {
        interface eth0
        virtual_router_id 1
        track_script {
            well
        }
    }
    virtual_server 192.0.2.80 80 {
        protocol TCP
        real_server 10.0.0.2 80 {
        }
    }
"""


@pytest.mark.parametrize(("scope", "vrrp", "services"), [(Scope.ALL, 1, 1), (Scope.VRRP, 1, 0), (Scope.SERVICES, 0, 1)])
@pytest.mark.parametrize(("option", "namespace"), [("", "red"), ("blue", "blue")])
def test_scope_selects_blocks_and_the_namespace_option_overrides_the_file(
    scope: Scope, vrrp: int, services: int, option: str, namespace: str
) -> None:
    effective = apply_options(
        compile_text(TEXT, "file").configuration, Options("file", Path(), Path(), scope=scope, net_namespace=option)
    )
    assert [
        *map(len, (effective.vrrp_instances, effective.trackers.scripts, effective.static.addresses, effective.virtual_servers))
    ] == [vrrp] * 3 + [services]
    assert effective.global_defs.processes.net_namespace == namespace


@pytest.mark.parametrize(("apart", "runtime", "state"), [("", "run", "state"), ("two", "run-two", "state/two")])
def test_only_a_named_daemon_switches_to_its_own_directories_and_locks_them(
    tmp_path: Path, apart: str, runtime: str, state: str
) -> None:
    def second() -> tuple[list[Path], list[bool]]:
        usual = [private_directory(tmp_path / name) for name in ("run", "state")]
        assert [*map(lock_directory, usual)] == [True, True]
        used = lock_directories(Options("file", *usual, directory_suffix=apart))
        return [used.runtime, used.state], [lock_directory(used.runtime), lock_directory(used.state)]

    assert in_child(second) == (
        [tmp_path / runtime, tmp_path / state],
        [False, False],
    )  # a directory stays locked until the process exits


@pytest.mark.parametrize(("option", "umask"), [(None, 0o077), (0o027, 0o027), (0, 0)])
def test_umask_option_overrides_the_file(option: int | None, umask: int) -> None:
    configuration = compile_text("global_defs {\numask 077\n}\n", "file").configuration
    assert apply_options(configuration, Options("file", Path(), Path(), umask=option)).global_defs.processes.umask == umask
