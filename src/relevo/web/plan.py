"""The plan of a reload on the page that asks whether it is meant: findings first, then what it means, then what it does."""

from __future__ import annotations

from functools import partial
from hashlib import blake2b
from typing import Any, Final

import msgspec

from relevo.api.schema import ReloadPlan
from relevo.model.plan import Certainty
from relevo.observe.explain import Sentence
from relevo.observe.plan import HEADINGS, MORE, line_of, subjects_of
from relevo.web.orders import Remains
from relevo.web.words import say, translate

MOST: Final = 50
"""Lines of each list: ``relevo plan`` has all."""


def agreed_to(plan: ReloadPlan) -> Remains:
    """Return what somebody agrees to: the file as it is now. If it is edited before he says yes, he is asked again."""
    sentences = []
    if plan.refused:
        sentences.append(Sentence("The reload would be refused: {reason}", reason=plan.refused))
    elif not plan.changes:
        sentences.append(Sentence("The file says what is in use."))
    return Remains(
        sentences, blake2b(msgspec.json.encode((plan.refused, plan.changes, plan.findings)), digest_size=8).hexdigest()
    )


def shown(plan: ReloadPlan, language: str) -> dict[str, Any]:
    """Return the values of the template."""
    lines: dict[Certainty, list[str]] = {certainty: [] for certainty in Certainty}
    lines[Certainty.HAPPENS] += [line_of(step) for step in plan.steps if step.breaks]
    lines[Certainty.NOT_KNOWN] += plan.problems
    for consequence in plan.consequences or ():
        subjects = subjects_of(consequence, partial(translate, language=language))
        lines[consequence.certainty].append(f"{subjects}: {say(consequence.why, language)}")
    meanings = [(HEADINGS[kind], lines[kind], "" if kind is Certainty.HARMLESS else "problems") for kind in Certainty]
    return {"plan": plan, "meanings": meanings, "operations": list(map(line_of, plan.steps)), "most": MOST, "more": MORE}
