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


LONG_LINE = b'{"name": "component", "status": "up"}, ' * 520


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The CPU times that a search reads; the last one repeats."""
    times = [5.0]
    monkeypatch.setattr(pcre.time, "thread_time", lambda: times.pop(0) if times[1:] else times[0])
    return times


@pytest.mark.usefixtures("clock")
def test_short_match_is_found_anywhere_on_a_long_line() -> None:
    pattern = pcre.Pattern("status.*down", ())
    assert pattern.search(LONG_LINE) is None
    for position in (0, *range(4105, 4120), 10_000, len(LONG_LINE)):
        assert pattern.search(LONG_LINE[:position] + b"status down" + LONG_LINE[position:]) is not None, position


@pytest.mark.usefixtures("clock")
def test_end_of_a_buffer_is_neither_the_end_of_a_line_nor_inside_a_character() -> None:
    assert pcre.Pattern("a.*b$", ()).search(b"a" + b"b" * 5000 + b"c") is None
    for position in range(pcre.BUFFER - 6, pcre.BUFFER + 1):
        assert pcre.Pattern("a\U0001f7e2b", ("utf",)).search(b"-" * position + "a\U0001f7e2b".encode()) == position
    assert [pcre.Pattern("^$", ()).search(b"", start) for start in (0, 1)] == [0, None]


def test_slow_search_skips_full_buffers_and_is_then_aborted(clock: list[float]) -> None:
    pattern, page = pcre.Pattern("status.*down", ()), b"status down" + LONG_LINE
    for elapsed_s, offset in ((0.019, 0), (0.021, None), (0.19, None)):
        clock[:] = [5.0, 5.0 + elapsed_s]
        assert pattern.search(page) == offset
    clock[:] = [5.0, 5.21]
    with pytest.raises(pcre.SearchAborted, match="time limit exceeded"):
        pattern.search(page)


@pytest.mark.usefixtures("clock")
def test_exhausted_stack_aborts_the_search_unless_a_later_buffer_matches() -> None:
    pattern, page = pcre.Pattern("x(a|b)*c", ()), b"x" + b"ab" * 1900 + b"c"
    with pytest.raises(pcre.SearchAborted, match="stack limit"):
        pattern.search(page)
    assert pattern.search(page, stack_bytes=1 << 20) == 0
    assert pattern.search(page.ljust(5000) + b"xc") == 5000
