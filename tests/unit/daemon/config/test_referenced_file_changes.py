"""Files that a configuration names: another content is a change, and is not shown."""

from __future__ import annotations

import os
from pathlib import Path

from relevo.daemon.config.referenced_file_changes import changed_files, contents_of
from relevo.model import Configuration
from relevo.model.web import Web


def test_another_token_is_a_change_and_the_same_one_written_again_is_none(tmp_path: Path) -> None:
    token = tmp_path / "token"
    configuration = Configuration(web=Web(read_token=str(token)))
    token.write_text("first")
    before = contents_of(configuration)
    token.write_text("first")
    assert changed_files(before, contents_of(configuration)) == []
    token.write_text("other")
    said = [str(named.as_difference()) for named in changed_files(before, contents_of(configuration))]
    assert said == [f"~ web {token}: its content → another content"]


def test_another_mode_is_not_called_another_content(tmp_path: Path) -> None:
    token = tmp_path / "token"
    configuration = Configuration(web=Web(read_token=str(token)))
    token.touch(0o600)
    before = contents_of(configuration)
    token.chmod(0o644)
    ((_, _, former, new),) = changed_files(before, contents_of(configuration))
    assert (former.partition(",")[0], new.partition(",")[0]) == ("mode 600", "mode 644")


def test_a_pipe_or_a_missing_file_is_not_waited_for(tmp_path: Path) -> None:
    configuration = Configuration(web=Web(read_token=str(tmp_path / "token")))
    missing = contents_of(configuration)
    os.mkfifo(tmp_path / "token")
    assert len(changed_files(missing, contents_of(configuration))) == 1
