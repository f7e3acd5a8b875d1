"""keepalived's options, as getopt_long reads them."""

from __future__ import annotations

import pytest

from relevo.compat.keepalived.options import LONG, SHORT, UNNEEDED, BadOption, read


def test_every_option_is_read() -> None:
    arguments = read(["-nlD", "-ffile", "-p", "pid", "--vrrp_pid=v", "--config-i", "me", "-tlog", "--dont-fork", "--", "-x"])
    assert arguments.flags == {"n", "l", "D"}
    assert arguments.values == {"f": "file", "p": "pid", "r": "v", "i": "me", "t": "log"}
    assert arguments.rest == ["-x"]
    assert read(["-t", "-f", "x"]).values == {"t": "", "f": "x"}
    letters = {kind.rstrip("=?") for kind in LONG.values()}
    assert set(SHORT) - {":"} == {letter for letter in letters if len(letter) == 1}
    assert UNNEEDED.keys() <= letters
    for wrong in ("--no", "--p"):  # several begin so
        with pytest.raises(BadOption):
            read([wrong])


@pytest.mark.parametrize(
    ("words", "values", "rest"),
    [
        ("-t log", {"t": ""}, ["log"]),
        ("--config-test log", {"t": ""}, ["log"]),
        ("--config-test=log", {"t": "log"}, []),
        ("--pid=one two", {"p": "one"}, ["two"]),
        ("-f one -f -two", {"f": "-two"}, []),
        ("--core-dump - -- -f", {}, ["-", "-f"]),
    ],
)
def test_which_word_is_a_value(words: str, values: dict[str, str], rest: list[str]) -> None:
    arguments = read(words.split())
    assert (arguments.values, arguments.rest) == (values, rest)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("-nZ", "Unknown option -Z"),
        ("-:", "Unknown option -:"),
        ("--nope=1", "Unknown option --nope=1"),
        ("-nf", "Missing parameter for option -f"),
        ("--pi", "Missing parameter for option --pid"),
        ("--pid= file", "Missing parameter for option --pid"),
    ],
)
def test_a_wrong_option_is_named(words: str, said: str) -> None:
    with pytest.raises(BadOption, match=f"^{said}$"):
        read(words.split())
