"""Nested quotes, and quotes around words that need none."""

import re

import msgspec
import pytest

from relevo.config import compile_text
from tests.unit.config.compile_shortcuts import CORPUS, SECURED, corpus_text, messages, with_globals, with_instance


@pytest.mark.parametrize(
    ("written", "arguments"),
    [
        (r'''"/bin/x '\"a b\"' c"''', ('"a b"', "c")),
        (r'''"/bin/x ' a\x20b\\x20'"''', (r" a b\x20",)),
        (r'"/bin/x -c \"awk {a} # b\""', ("-c", "awk {a} # b")),
        (r'''"/bin/x \"echo \\\"a\\\" 'b'\""''', ("""echo "a" 'b'""",)),
        (r'"/bin/x a\0b \x00 c"', ("a", "", "c")),
        (r'"/bin/x 5\" disk"', ('5"', "disk")),
        (r"""'/bin/x "a b" c\\d'""", ("a b", r"c\d")),
    ],
)
def test_command_supports_escaped_quotes(written: str, arguments: tuple[str, ...]) -> None:
    result = with_instance(f"notify_master {written} nobody", SECURED)
    script = result.configuration.vrrp_instances[0].notify.master
    assert script is not None
    assert (script.argv[1:], script.user, messages(result)) == (arguments, "nobody", [])


@pytest.mark.parametrize(("written", "warnings"), [(r'"ab\"', 0), (r'"ab\"cd"', 1)])
def test_other_values_end_at_an_escaped_quote_as_in_keepalived(written: str, warnings: int) -> None:
    result = with_globals(f"router_id {written}")
    assert (result.configuration.global_defs.router_id, len(result.diagnostics)) == ("ab\\", warnings)


@pytest.mark.parametrize("name", sorted(path.name for path in CORPUS.glob("*.conf")))
def test_compiler_output_contains_only_plain_strings(name: str) -> None:
    """Diagnostics and the model are sent as JSON, and the encoder rejects subclasses of ``str``."""
    text = re.sub(r'(?<!\S)[^\s"{}#!$@~]+(?!\S)', r'"\g<0>"', corpus_text(CORPUS / name))
    result = compile_text(text, name)
    assert msgspec.json.encode((result.configuration, result.diagnostics.items), enc_hook=reject_str_subclasses)


def reject_str_subclasses(value: object) -> str:
    assert not isinstance(value, str), f"{value!r} is {type(value).__name__}"
    return ""
