"""A missing or extra brace anywhere in a file does not lose any block."""

import pytest

from tests.unit.config.compile_shortcuts import compiled, messages

SERVICE = "virtual_server 192.0.2.1 %d {\nprotocol TCP\n%s}\n"
SERVER = "real_server 10.0.0.%d 80 {\nweight 2\nTCP_CHECK {\nretry 2\n}\n}\n"
INSTANCE = "vrrp_instance VI {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}\n"
WHOLE = INSTANCE + SERVICE % (80, SERVER % 1 + SERVER % 2) + SERVICE % (443, SERVER % 3)
LINES = WHOLE.splitlines()
EXPECTED = compiled(WHOLE).configuration


def changed(lines: dict[int, str]) -> str:
    return "\n".join(lines.get(number, line) for number, line in enumerate(LINES))


def with_brace(brace: str) -> list[int]:
    return [number for number, line in enumerate(LINES) if line.endswith(brace)]


@pytest.mark.parametrize("number", with_brace("{"))
def test_missing_opening_brace_is_repaired(number: int) -> None:
    result = compiled(changed({number: LINES[number][:-1]}))
    assert (result.configuration, result.diagnostics.truncation_reason) == (EXPECTED, "")
    assert [(diagnostic.severity, diagnostic.position.line) for diagnostic in result.diagnostics] == [("warning", number + 1)]


@pytest.mark.parametrize("number", [number for number, line in enumerate(LINES) if line != "192.0.2.1"])
def test_a_brace_that_opens_nothing_is_ignored(number: int) -> None:
    result = compiled(changed({number: LINES[number] + "\n{"}))
    assert (result.configuration, result.diagnostics.truncation_reason) == (EXPECTED, "")
    assert messages(result) == ["warning: '{' opens no block: ignored, as in keepalived"]


def test_missing_and_extra_brace_do_not_cancel_out() -> None:
    first, *_, last = with_brace("{")
    assert compiled(changed({first: LINES[first] + " {", last: LINES[last][:-1]})).configuration == EXPECTED


@pytest.mark.parametrize("number", with_brace("}"))
def test_missing_closing_brace_is_repaired_and_marks_the_file_truncated(number: int) -> None:
    result = compiled(changed({number: ""}))
    assert result.configuration == EXPECTED
    assert "is never closed" in result.diagnostics.truncation_reason


@pytest.mark.parametrize("text", [WHOLE, WHOLE.replace("VI {", "VI"), WHOLE.replace("VI {", "VI { {")])
def test_file_ending_inside_a_block_is_truncated_despite_other_repairs(text: str) -> None:
    for length in range(text.rindex("protocol"), text.rindex("}\n}\n")):
        assert compiled(text[:length]).diagnostics.truncation_reason, text[:length]


def test_block_with_commented_out_keyword_is_ignored() -> None:
    result = compiled(WHOLE + "# " + (SERVICE % (25, SERVER % 4)).replace(" {", "\n{", 1))
    assert (result.configuration, messages(result)) == (EXPECTED, ["error: '{' without a keyword before it"])
