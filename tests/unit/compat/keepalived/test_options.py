"""keepalived's options, as getopt_long reads them."""

from __future__ import annotations

import pytest

from relevo.compat.keepalived.options import HELP, BadOption, read


def test_every_option_is_read() -> None:
    arguments = read(["-nlD", "-ffile", "-p", "pid", "--vrrp_pid=v", "--config-i", "me", "-tlog", "--dont-fork", "--", "-x"])
    flags = {"dont-fork": "", "log-console": "", "log-detail": ""}
    assert arguments.given == flags | {"use-file": "file", "pid": "pid", "vrrp_pid": "v", "config-id": "me", "config-test": "log"}
    assert arguments.rest == ["-x"]
    assert read(["-t", "-f", "x"]).given == {"config-test": "", "use-file": "x"}
    for wrong in ("--no", "--p"):  # several begin so
        with pytest.raises(BadOption):
            read([wrong])


@pytest.mark.parametrize(
    ("words", "values", "rest"),
    [
        ("-t log", {"config-test": ""}, ["log"]),
        ("--config-test log", {"config-test": ""}, ["log"]),
        ("--config-test=log", {"config-test": "log"}, []),
        ("--pid=one two", {"pid": "one"}, ["two"]),
        ("-f one -f -two", {"use-file": "-two"}, []),
        ("--core-dump - -- -f", {"core-dump": ""}, ["-", "-f"]),
    ],
)
def test_which_word_is_a_value(words: str, values: dict[str, str], rest: list[str]) -> None:
    arguments = read(words.split())
    assert (arguments.given, arguments.rest) == (values, rest)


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


def test_every_option_that_the_help_names_is_accepted() -> None:
    for word in HELP.partition("Accepted without effect:")[2].split():
        read([word, "value"])
