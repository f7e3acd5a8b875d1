"""Regular expressions through libpcre2."""

from __future__ import annotations

import gc

import pytest

from relevo.host import pcre


def test_discarded_pattern_frees_its_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a configuration has more patterns than the cache holds, each search compiles one."""
    freed: list[str] = []
    library = pcre._library()
    for name in ("pcre2_code_free_8", "pcre2_match_data_free_8"):
        free = getattr(library, name)
        monkeypatch.setattr(library, name, lambda pointer, name=name, free=free: (freed.append(name), free(pointer)))
    assert pcre.Pattern("a+", ()).search(b"caat") == 1
    gc.collect()
    assert sorted(freed) == ["pcre2_code_free_8", "pcre2_match_data_free_8"]


@pytest.mark.parametrize("regex", ["^.*a+[bc]", "a+[bc]"], ids=["from one position", "from each position"])
def test_search_below_the_step_limit_is_aborted_at_the_time_limit(monkeypatch: pytest.MonkeyPatch, regex: str) -> None:
    pattern = pcre.Pattern(regex, ())
    monkeypatch.setattr(pcre, "INTERPRETER_TIME_S", 0.01)
    with pytest.raises(pcre.SearchAborted, match="time limit exceeded"):
        pattern.search(b"a" * 30_000)
    monkeypatch.undo()
    assert pattern.search(b"a" * pcre.JIT_BUFFER * 2 + b"b") == 0
