"""Files that a configuration names: another content is a change, and is not shown."""

from __future__ import annotations

import os
from pathlib import Path

from relevo.daemon.files.contents import changed_files, contents_of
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
    assert said == [f"~ web {token}: as it was read → changed"]


def test_a_pipe_or_a_missing_file_is_not_waited_for(tmp_path: Path) -> None:
    configuration = Configuration(web=Web(read_token=str(tmp_path / "token")))
    missing = contents_of(configuration)
    os.mkfifo(tmp_path / "token")
    assert len(changed_files(missing, contents_of(configuration))) == 1
