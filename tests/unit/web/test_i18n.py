"""Everything that the pages say is there in Spanish, with the same values in its braces."""

import ast
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo import web
from relevo.fsm.check import Failure
from relevo.model.problems import Kind
from relevo.model.reason import SENTENCES, Reason
from relevo.observe import explain, plan_text
from relevo.observe.snapshot import BalancerSnapshot
from relevo.web import pages
from relevo.web.i18n import preferred, say
from relevo.web.spanish import SPANISH
from tests.unit.observe.test_health import NOW, REFUSED, server, service

FOLDER = Path(web.__file__).parent
TERMS = {"tls", "not http", "status", "digest", "regex", "number in a file", "bfd session", "agent says"}
"""Failures of checks by the names of their settings, which are the same in Spanish."""
EVENT_STATES = {
    "done",
    "refused",
    "failed",
    "started",
    "stopping",
    "ended",
    "restarted",
    "in sync",
    "not in sync",
    "had died",
    "set",
}
"""The states of events that are words, and no names in capitals."""
SPEAKERS = {"Sentence": (0,), "translate": (0,), "word": (1,), "plain": (1,), "problem": (1, 3)}
"""Functions, and which of their arguments are said."""


def said() -> set[str]:
    """The words of the templates, and what the code gives to those who translate, or keeps for them in tables."""
    words = set()
    for template in (FOLDER / "templates").iterdir():
        words |= {text for _, text in re.findall(r"""\b_\((["'])(.*?)\1\)""", template.read_text(encoding="utf-8"))}
    for module in (*FOLDER.glob("*.py"), *Path(explain.__file__).parent.glob("*.py")):
        for node in ast.walk(ast.parse(module.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call):
                places = SPEAKERS.get(getattr(node.func, "id", getattr(node.func, "attr", "")), ())
                arguments = [node.args[place] for place in places if place < len(node.args)]
                words |= {argument.value for argument in arguments if isinstance(argument, ast.Constant)}
    questions = ast.walk(ast.parse((FOLDER / "action_forms.py").read_text(encoding="utf-8")))
    words |= {
        constant.value for constant in questions if isinstance(constant, ast.Constant) and str(constant.value).endswith("?")
    }
    reasons = {
        text for text in (*SENTENCES.values(), *Failure, *(kind.advice for kind in Kind)) if re.search("[a-z]{2}", text)
    } - TERMS
    words |= {*plan_text.HEADINGS.values(), plan_text.MORE}
    return words | reasons | EVENT_STATES | set(explain.WAITING.values()) | {label for label, _, _ in pages.PLOTS}


def test_spanish_is_complete_and_has_nothing_that_nobody_says():
    assert sorted(said() - SPANISH.keys()) == []
    assert sorted(SPANISH.keys() - said()) == []


def test_a_sentence_is_said_in_spanish_with_its_reasons_and_names_stay():
    refused = replace(REFUSED, why=Reason(Failure.REFUSED))
    virtual = service(server(1), server(2, up=False, in_plane=False, checks=(refused,)))
    sentences = explain.service(virtual, BalancerSnapshot(), NOW)
    assert [say(sentence, "es") for sentence in sentences] == [
        "UP desde hace 30 s: sus servidores pesan 1, el quórum es 1.",
        "1 de 2 servidores no reciben conexiones nuevas: 10.0.0.2:80 TCP_CHECK: conexión rechazada.",
    ]


@pytest.mark.parametrize("text", SPANISH)
def test_a_translation_has_the_same_values(text):
    assert set(re.findall(r"{\w*}", text)) == set(re.findall(r"{\w*}", SPANISH[text]))


@pytest.mark.parametrize(
    ("accepted", "language"),
    [("", "en"), ("es-ES,es;q=0.9,en;q=0.8", "es"), ("de,en;q=0.5,es;q=0.4", "en"), ("es;q=x, fr", "en"), ("," * 999, "en")],
)
def test_a_page_has_the_language_that_the_browser_prefers(accepted, language):
    assert preferred(accepted) == language
