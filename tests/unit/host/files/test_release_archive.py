"""A process imports and reads the files that were installed when it created the archive."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from relevo.host.files import release_archive
from tests.forked import in_child


def install(directory: Path, release: str, *modules: str) -> Path:
    package = directory / "toy"
    shutil.rmtree(package, ignore_errors=True)
    (package / "data").mkdir(parents=True)
    (package / "data" / release).write_text(release)
    for module in ("__init__", *modules):
        (package / f"{module}.py").write_text(f"RELEASE = {release!r}\n")
    return package


def release_of(module: str) -> str:
    try:
        return importlib.import_module(f"toy.{module}").RELEASE
    except ImportError as error:
        return str(error)


@pytest.mark.parametrize("directory", [release_archive.DIRECTORY, "/missing"])
def test_replaced_removed_and_added_files_do_not_affect_a_process(
    directory: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(release_archive, "DIRECTORY", directory)

    def upgrade() -> object:
        package = install(tmp_path, "old", "replaced", "removed")
        release_archive.use(*release_archive.create(["toy"]))
        install(tmp_path, "new", "replaced", "added")
        return [release_of(name) for name in ("replaced", "removed", "added")], release_archive.read_directory(package / "data")

    assert in_child(upgrade) == (["old", "old", "No module named 'toy.added'"], {"old": b"old"})


def test_removed_extension_module_is_loaded_from_the_archive(tmp_path: Path) -> None:
    shutil.copytree(Path(importlib.import_module("markupsafe").__file__ or "").parent, tmp_path / "markupsafe")
    script = (
        "import shutil; from relevo.host.files import release_archive; "
        "release_archive.use(*release_archive.create(['markupsafe'])); "
        "shutil.rmtree('markupsafe'); import markupsafe._speedups as module; print(module.__file__, module.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("/proc/self/fd/"), done.stderr


def test_archive_is_read_only_and_a_sandboxed_process_has_no_access(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    install(tmp_path, "old", "late")

    def confined() -> object:
        release_archive.use(*release_archive.create(["toy"]))
        (descriptor,) = release_archive.descriptors()
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.write(descriptor, b"code")
        release_archive.close()
        return os.path.exists(f"/proc/self/fd/{descriptor}"), release_of("late").partition(":")[0]

    assert in_child(confined) == (False, "cannot import toy in the sandbox")


LIBRARIES_OF_THE_DAEMON = """
import importlib, pkgutil, sys
before = set(sys.modules)
import relevo
from relevo.daemon.components import ROLES
from relevo.model.checks import PROBE_TYPES
optional = {f"relevo.probes.{kind.probe}" for kind in PROBE_TYPES if kind.libraries}
names = [module.name for module in pkgutil.walk_packages(relevo.__path__, "relevo.", lambda _: None)
         if module.name.split(".")[1] not in ("__main__", "cli", "lab", "sim") and module.name not in optional]
for name in (*names, *(module for role in ROLES for module in role.modules)):
    importlib.import_module(name)
print(*{name.partition(".")[0] for name in sys.modules.keys() - before} - sys.stdlib_module_names - {"__mp_main__"})
"""


@pytest.mark.slow
def test_archive_contains_every_library_that_the_daemon_imports() -> None:
    done = subprocess.run([sys.executable, "-c", LIBRARIES_OF_THE_DAEMON], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert set(done.stdout.split()) - set(release_archive.PACKAGES) == set()
