"""Which file runs, and under which name, if the path of a script has symbolic links."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.errors import HostError
from relevo.host.processes.resolve_script import prepare, use_scripts
from relevo.host.processes.run_command import run_for_output
from relevo.model import GlobalDefs, Script
from relevo.model.process import Processes
from tests.processes import ROOT_ONLY, write_script

RESOLVING = GlobalDefs(script_user="root", enable_script_security=True)
FOLLOWING = GlobalDefs(script_user="root", enable_script_security=True, processes=Processes(use_symlink_paths=True))


@pytest.fixture
def script(tmp_path: Path) -> Iterator[Script]:
    """Create two releases of a script that prints its release and its path. The link ``current`` leads to the first."""
    for release in ("old", "new"):
        (tmp_path / release).mkdir(0o755)
        write_script(tmp_path / release / "script", f"echo {release} $0")
    (tmp_path / "current").symlink_to("old")
    yield Script((f"{tmp_path}/current/script",))
    use_scripts((), RESOLVING)


def output(script: Script, defaults: GlobalDefs = RESOLVING) -> str:
    return asyncio.run(run_for_output(prepare(script, defaults), 30)).decode().strip()


def switch(link: Path, target: str) -> None:
    link.unlink()
    link.symlink_to(target)


def test_changed_link_takes_effect_at_the_next_reload(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    assert output(script) == f"old {tmp_path}/old/script"
    use_scripts([script], RESOLVING)
    assert output(script) == f"new {tmp_path}/new/script"


def test_use_symlink_paths_follows_the_link_at_every_run(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    use_scripts([script], FOLLOWING)
    assert output(script, FOLLOWING) == f"old {tmp_path}/current/script"
    switch(tmp_path / "current", "new")
    assert output(script, FOLLOWING) == f"new {tmp_path}/current/script"


def test_link_is_followed_again_after_its_earlier_target_was_removed(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    (tmp_path / "old/script").unlink()
    assert output(script) == f"new {tmp_path}/current/script"


@pytest.mark.usefixtures("script")
def test_script_keeps_the_name_of_a_link_in_its_own_directory(tmp_path: Path) -> None:
    (tmp_path / "old/master").symlink_to("script")
    (tmp_path / "backup").symlink_to("old/script")
    scripts = [Script((f"{tmp_path}/current/master",)), Script((f"{tmp_path}/backup",))]
    use_scripts(scripts, RESOLVING)
    assert list(map(output, scripts)) == [f"old {tmp_path}/old/master", f"old {tmp_path}/old/script"]


@pytest.mark.usefixtures("script")
def test_compiled_program_gets_its_configured_path_as_its_name(tmp_path: Path) -> None:
    (tmp_path / "shell").symlink_to("/bin/sh")
    program = Script((f"{tmp_path}/shell", "-c", "echo $0"))
    use_scripts([program], RESOLVING)
    switch(tmp_path / "shell", "/bin/false")
    assert output(program) == f"{tmp_path}/shell"


def test_script_without_shebang_runs_by_its_resolved_path(tmp_path: Path, script: Script) -> None:
    (tmp_path / "old/script").write_text("echo $0")
    use_scripts([script], RESOLVING)
    assert output(script) == f"{tmp_path}/old/script"


@ROOT_ONLY
def test_resolved_file_is_checked_at_every_run(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    os.chown(tmp_path / "old", 65_534, -1)
    with pytest.raises(HostError, match="/old is writable by users other than root"):
        output(script)


@ROOT_ONLY
def test_target_that_another_user_could_choose_is_not_used_after_the_path_is_secured(tmp_path: Path, script: Script) -> None:
    tmp_path.chmod(0o777)
    use_scripts([script], RESOLVING)
    tmp_path.chmod(0o755)
    switch(tmp_path / "current", "new")
    assert output(script).startswith("new ")
