"""Parsing of keepalived's options, compatible with getopt_long."""

from __future__ import annotations

import pytest

from relevo.compat.keepalived.options import HELP, BadOption, parse_arguments


def test_short_long_and_abbreviated_options_are_parsed() -> None:
    arguments = parse_arguments(
        ["-nlD", "-ffile", "-p", "pid", "--vrrp_pid=v", "--config-i", "me", "-tlog", "--dont-fork", "--", "-x"]
    )
    flags = {"dont-fork": "", "log-console": "", "log-detail": ""}
    assert arguments.given == flags | {"use-file": "file", "pid": "pid", "vrrp_pid": "v", "config-id": "me", "config-test": "log"}
    assert arguments.rest == ["-x"]
    assert parse_arguments(["-t", "-f", "x"]).given == {"config-test": "", "use-file": "x"}
    for wrong in ("--no", "--p"):  # ambiguous prefixes
        with pytest.raises(BadOption):
            parse_arguments([wrong])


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
def test_option_values_are_separated_from_positional_arguments(words: str, values: dict[str, str], rest: list[str]) -> None:
    arguments = parse_arguments(words.split())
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
def test_invalid_option_error_names_the_option(words: str, said: str) -> None:
    with pytest.raises(BadOption, match=f"^{said}$"):
        parse_arguments(words.split())


def test_every_no_effect_option_in_the_help_is_accepted() -> None:
    for word in HELP.partition("Accepted without effect:")[2].split():
        parse_arguments([word, "value"])
