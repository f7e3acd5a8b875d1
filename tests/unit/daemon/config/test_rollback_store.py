"""Rollback: a stored configuration compiles to the same result after its files have changed."""

from __future__ import annotations

import asyncio
import os
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.config.load_protocol import LoadResult, SourceFile, SourceFiles
from relevo.daemon.config.reader_process import load_in_child
from relevo.daemon.config.rollback_store import RollbackStore, source_digests, text_digest
from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.options import Options
from relevo.daemon.state_store import StateStore
from relevo.errors import ControlError
from relevo.host.files.state_file import StateName


def open_store(directory: Path) -> RollbackStore:
    return RollbackStore(StateStore(directory, directory, lambda _: None, lambda *_: None))


class Node:
    """A configuration with includes, and a state directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = open_store(directory)
        self.index = self.store.directory / "index.json"
        (directory / "d").mkdir()
        (directory / "main.conf").write_bytes(b"# B\xfcro\ninclude d/*.conf\ninclude nowhere.conf\n")

    def use(self, name: str, comment: str = "") -> LoadResult:
        (self.directory / "d" / "a.conf").write_text(f"global_defs {{\n router_id {name}\n}}\n# {comment}\n")
        result = load_in_child(str(self.directory / "main.conf"), None, strict=False)
        self.failure = self.store.store(result.texts, result.configuration)
        return result

    def compiled(self, texts: SourceFiles) -> LoadResult:
        return asyncio.run(load_async(texts, Options("-", self.directory, self.directory)))

    def previous(self) -> str:
        return self.compiled(self.store.previous().texts).configuration.global_defs.router_id


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_previous_configuration_is_complete_after_its_files_change(node: Node) -> None:
    good, written = node.use("good"), (node.directory / "main.conf").read_bytes()
    (node.directory / "d" / "b.conf").write_text("vrrp_sync_group G {\n}\n")
    node.use("bad")
    (node.directory / "main.conf").unlink()
    previous = open_store(node.directory).previous()  # as after a restart
    assert replace(node.compiled(previous.texts), mistakes=(), outline={}) == good  # only a reload lists them
    assert Path(previous.copy).read_bytes() == written


def test_copies_are_private_and_removed_when_unneeded(node: Node) -> None:
    for name in ("one", "two", "three"):
        node.use(name)
    files = list(node.store.directory.iterdir())
    assert stat.S_IMODE(node.store.directory.stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o600}
    assert not [file for file in files if b"router_id one" in file.read_bytes()]


def test_reload_with_an_equal_model_keeps_the_rollback_target(node: Node) -> None:
    node.use("good")
    node.use("bad")
    node.use("bad", "why does it fail?")
    assert node.previous() == "good"


def test_second_rollback_does_not_restore_the_bad_configuration(node: Node) -> None:
    node.use("good")
    node.use("bad")
    node.store.record_rollback()
    assert node.previous() == "good"
    node.use("another try")
    assert node.previous() == "good"


def test_first_configuration_has_no_rollback_target(node: Node) -> None:
    node.use("first")
    with pytest.raises(ControlError, match="no previous configuration is stored"):
        node.store.previous()


def test_index_of_a_later_release_is_left_unchanged(node: Node) -> None:
    node.store.directory.mkdir()
    node.index.write_text(later := '{"format": 2, "present": 7}')
    node.use("one")
    assert "a later release" in node.failure
    assert [file.read_text() for file in node.store.directory.iterdir()] == [later]


def test_index_that_is_damaged_while_running_is_restored(node: Node) -> None:
    node.use("one")
    node.index.write_text("{")
    node.use("two")
    node.store = open_store(node.directory)
    assert node.previous() == "one"
    assert node.index.with_suffix(".json.damaged").read_text() == "{"


def test_rollback_target_is_unknown_if_the_index_lost_the_present_configuration(node: Node) -> None:
    node.use("one")
    node.use("two")
    node.index.write_bytes(node.index.read_bytes().replace(b'"meaning', b'"' + b"\0" * 7, 1))
    node.store = open_store(node.directory)
    node.use("three")
    with pytest.raises(ControlError, match=r"index\.json was damaged"):
        node.store.previous()


def test_corrupt_copy_is_rejected(node: Node) -> None:
    node.use("good")
    node.use("bad")
    next(file for file in node.store.directory.iterdir() if b"good" in file.read_bytes()).write_text("")
    with pytest.raises(ControlError, match="is corrupt or was modified"):
        node.store.previous()


def test_rollback_target_is_correct_after_a_failed_write(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:

    node.use("old")
    node.use("good")
    with monkeypatch.context() as fault:
        fault.setattr("relevo.host.files.state_file.write_atomically", Mock(side_effect=OSError(28, "No space left on device")))
        node.use("bad")
        assert node.previous() == "good"
    node.use("worse")
    assert node.previous() == "bad"


def test_missing_stored_include_rejects_the_configuration(node: Node) -> None:
    assert "does not match any file stored for rollback" in node.compiled(SourceFiles(node.use("good").texts.files[:1])).error


@pytest.mark.parametrize(
    ("content", "is_stale", "cause"),
    [("{}", True, "disk was full"), ("{", False, "was damaged"), ('{"format":99}', False, "later release")],
)
def test_error_states_why_the_previous_configuration_is_lost(tmp_path, content, is_stale, cause) -> None:
    index = tmp_path / StateName.ROLLBACK_INDEX
    index.parent.mkdir()
    index.write_text(content)
    if is_stale:
        os.link(index, f"{index}.stale")  # the marker has the modification time of the file
    with pytest.raises(ControlError, match=cause):
        RollbackStore(StateStore(tmp_path, tmp_path, Mock())).previous()


def test_history_has_every_text_of_this_node_but_no_rejected_stage(node: Node, tmp_path: Path) -> None:
    loaded = [node.use(name) for name in "abcd"]
    include = str(tmp_path / "d/a.conf")
    assert open_store(tmp_path).history().texts[include] == [source_digests(each.texts)[include] for each in loaded]
    staged = SourceFiles([SourceFile(include, "staged")])
    node.store.record_unconfirmed(staged, loaded[0].configuration, is_staged=True)
    node.store.store(staged, loaded[0].configuration, is_confirmed=False)
    assert text_digest("staged") not in node.store.history().texts[include]
    node.store.confirm()
    assert text_digest("staged") in node.store.history().texts[include]


def test_configuration_stays_shared_across_a_restart_until_its_settings_change(node: Node, tmp_path: Path) -> None:
    node.use("a")
    assert not node.store.was_shared
    node.store.mark_as_shared()
    node.store = open_store(tmp_path)
    node.use("a", "another comment")
    assert node.store.was_shared
    node.use("b")
    assert not node.store.was_shared


def test_configuration_stays_shared_after_a_change_that_the_nodes_do_not_compare(node: Node) -> None:
    def use(name: str, router_id: int) -> None:
        text = f"global_defs {{\nrouter_id {name}\ndirectors 192.0.2.1 192.0.2.2\n}}\n"
        text += f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id {router_id}\nvirtual_ipaddress {{\n192.0.2.9\n}}\n}}\n"
        node.store.store(SourceFiles([SourceFile("file", text)]), compile_text(text, "file").configuration)

    use("first", 1)
    node.store.mark_as_shared()
    use("second", 1)
    assert node.store.was_shared
    use("second", 2)
    assert not node.store.was_shared


def test_file_that_is_rejected_during_a_verification_stays_rejected_and_keeps_the_right_fallback(
    node: Node, tmp_path: Path
) -> None:
    node.use("confirmed")
    (tmp_path / "d" / "a.conf").write_text("global_defs {\n router_id verified\n}\n")
    new = load_in_child(str(tmp_path / "main.conf"), None, strict=False)
    node.store.record_unconfirmed(new.texts, new.configuration)
    node.store.store(new.texts, new.configuration, is_confirmed=False)
    node.store.record_rejected(SourceFiles([SourceFile("main.conf", "misspelt")]), "unknown keyword")
    assert node.compiled(node.store.fallback().texts).configuration.global_defs.router_id == "confirmed"
    node.store.confirm()
    assert node.compiled(node.store.fallback().texts).configuration.global_defs.router_id == "verified"
    assert node.store.rejection() == "unknown keyword"
