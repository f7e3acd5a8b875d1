"""The Spanish catalogue: it is a valid PO file, covers every dashboard text, and keeps the placeholders."""

import ast
import re
from pathlib import Path

import pytest
from babel.messages.pofile import read_po
from msgspec.structs import replace

from relevo import web
from relevo.model.problem_kinds import Kind
from relevo.model.reason import SENTENCES, SHORTER_SENTENCES, Reason
from relevo.model.server_states import Failure
from relevo.model.snapshot import BalancerSnapshot
from relevo.observe import explain
from relevo.observe.event_history import EventState
from relevo.observe.explain.routers import WAITING
from relevo.observe.wording import RESOURCE_LABELS
from relevo.reload import plan_text
from relevo.web.action_forms import BUTTONS, PROMPTS
from relevo.web.i18n import LABEL_WORDS, LOCALE, WHOLE_LABELS, preferred_language, translate, translate_label, translate_message
from relevo.web.pages.overview import CHARTS
from relevo.web.pages.service import SERVER_CHARTS
from relevo.web.rendering import Layout, translate_for
from tests.unit.observe.snapshots import NOW, REFUSED, server, service

DIRECTORY = Path(web.__file__).parent
with (LOCALE / "es" / "LC_MESSAGES" / "relevo.po").open("rb") as source:
    SPANISH = {message.id: message.string for message in read_po(source, abort_invalid=True) if message.id}
TERMS = {"tls", "not http", "status", "digest", "regex", "number in a file", "bfd session", "agent says"}
"""Check failures that are named after a setting, and are therefore not translated."""
EVENT_STATES = {state.value for state in EventState if not state.isupper()}
"""The event states that are translated. States in capitals are not."""
TRANSLATING_CALLS = {
    explain.Sentence.__name__: (0,),
    translate.__name__: (0,),
    translate_for.__name__: (1,),
    Layout.static_page.__name__: (1,),
    Layout.error_page.__name__: (1, 3),
}
"""The functions that take translatable texts, with the positions of those arguments."""


def translatable_texts() -> set[str]:
    """Return every translatable text of the templates, the function calls and the tables in the code."""
    texts = set()
    for template in (DIRECTORY / "templates").iterdir():
        texts |= {text for _, text in re.findall(r"""\b_\((["'])(.*?)\1[,)]""", template.read_text(encoding="utf-8"))}
    for module in (*DIRECTORY.rglob("*.py"), *Path(explain.__file__).parent.glob("*.py")):
        for node in ast.walk(ast.parse(module.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call):
                positions = TRANSLATING_CALLS.get(getattr(node.func, "id", getattr(node.func, "attr", "")), ())
                arguments = [node.args[position] for position in positions if position < len(node.args)]
                texts |= {argument.value for argument in arguments if isinstance(argument, ast.Constant)}
    for labels in (PROMPTS, BUTTONS, CHARTS, SERVER_CHARTS, RESOURCE_LABELS, WAITING):
        texts |= set(labels.values())
    reasons = {
        text
        for text in (*SENTENCES.values(), *SHORTER_SENTENCES.values(), *Failure, *(kind.advice for kind in Kind))
        if re.search("[a-z]{2}", text)
    } - TERMS
    texts |= {*plan_text.HEADINGS.values(), plan_text.MORE, *LABEL_WORDS, *WHOLE_LABELS}
    return texts | reasons | EVENT_STATES


def test_spanish_has_no_missing_or_unused_translation():
    assert sorted(translatable_texts() - SPANISH.keys()) == []
    assert sorted(SPANISH.keys() - translatable_texts()) == []


def test_compiled_catalogue_has_every_translation_and_no_header():
    assert {text: translate(text, "es") for text in SPANISH} == SPANISH, "run make docs"
    assert translate("", "es") == ""


def test_sentence_and_nested_reasons_are_translated_but_names_are_not():
    refused = replace(REFUSED, why=Reason(Failure.CONNECTION_REFUSED))
    virtual = service(server(1), server(2, up=False, in_plane=False, checks=(refused,)))
    sentences = explain.service(virtual, BalancerSnapshot(), NOW)
    assert [translate_message(sentence, "es") for sentence in sentences] == [
        "UP desde hace 30 s: peso total de los servidores 1, quórum 1.",
        "1 de 2 servidores no reciben conexiones nuevas: 10.0.0.2:80 TCP_CHECK: conexión rechazada.",
    ]


def test_override_is_translated_but_its_reason_is_not():
    drained = server(1, override="drain", overridden_by="anna", overridden_at=NOW - 5, override_reason="disk swap")
    (remark,) = explain.remarks(drained, NOW)
    assert translate_message(remark, "es") == "drenado por anna, hace 5.0 s: disk swap"


@pytest.mark.parametrize(
    ("label", "spanish"),
    [
        ("server web1 of shop drain on all nodes (web1)", "server web1 de shop drain en todos los nodos (web1)"),
        ("clock", "reloj"),
        ("clock (10.0.0.1:123) of proof (UDP 192.0.2.80:123)", "clock (10.0.0.1:123) de proof (UDP 192.0.2.80:123)"),
    ],
)
def test_words_in_the_label_of_an_event_are_translated_but_names_are_not(label, spanish):
    assert translate_label(label, "es") == spanish


def test_translations_have_the_same_placeholders():
    placeholders = re.compile(r"{\w*}").findall
    assert SPANISH
    assert [text for text, spanish in SPANISH.items() if set(placeholders(text)) != set(placeholders(spanish))] == []


@pytest.mark.parametrize(
    ("accepted", "language"),
    [("", "en"), ("es-ES,es;q=0.9,en;q=0.8", "es"), ("de,en;q=0.5,es;q=0.4", "en"), ("es;q=x, fr", "en"), ("," * 999, "en")],
)
def test_accept_language_selects_the_language(accepted, language):
    assert preferred_language(accepted) == language
