"""Referenced files: new content is reported as a change, without being displayed."""

from __future__ import annotations

import os
from pathlib import Path

from relevo.daemon.config.referenced_file_changes import changed_files, file_states
from relevo.model import Configuration
from relevo.model.web import Web


def test_new_token_is_a_change_but_an_identical_rewrite_is_not(tmp_path: Path) -> None:
    token = tmp_path / "token"
    configuration = Configuration(web=Web(read_token=str(token)))
    token.write_text("first")
    before = file_states(configuration)
    token.write_text("first")
    assert changed_files(before, file_states(configuration)) == []
    token.write_text("other")
    lines = [str(named.as_difference()) for named in changed_files(before, file_states(configuration))]
    assert lines == [f"~ web {token}: old content → new content"]


def test_mode_change_is_not_reported_as_new_content(tmp_path: Path) -> None:
    token = tmp_path / "token"
    configuration = Configuration(web=Web(read_token=str(token)))
    token.touch(0o600)
    before = file_states(configuration)
    token.chmod(0o644)
    ((_, _, previous, new),) = changed_files(before, file_states(configuration))
    assert (previous.partition(",")[0], new.partition(",")[0]) == ("mode 600", "mode 644")


def test_fifo_or_missing_file_does_not_block(tmp_path: Path) -> None:
    configuration = Configuration(web=Web(read_token=str(tmp_path / "token")))
    missing = file_states(configuration)
    os.mkfifo(tmp_path / "token")
    assert len(changed_files(missing, file_states(configuration))) == 1
