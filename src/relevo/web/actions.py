"""Changes by the dashboard's buttons: a confirmation page that says what would remain, then the change itself.

    GET /change?do=server&service=…&server=10.0.0.1:80&mode=drain
        Give 10.0.0.1:80 no new connections?  Open connections there: 7.  1 servers remain, with weight 1.
    POST /do    …&mode=drain&once=Xy7…&known=1+False&sure=yes
        303, back to where the button was

The confirmation is a GET, so that the browser's back button resends nothing. ``once`` is an idempotency key: a double click
changes once. ``known`` is the state that the user has confirmed: if it has changed since, the question is asked again.
"""

from __future__ import annotations

import asyncio
import secrets
from functools import partial
from hashlib import blake2b
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qs, urlencode

import msgspec
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route

from relevo.api import schema
from relevo.api.schema import ReloadPlan
from relevo.errors import ControlError
from relevo.model.plan import Certainty
from relevo.observe.explain import Sentence
from relevo.observe.plan_text import HEADINGS, MORE, line_of, subjects_of
from relevo.web.access_control import Right
from relevo.web.action_forms import Form, Remains, order, what_remains
from relevo.web.daemon_client import Daemon, Feed, ask
from relevo.web.i18n import say, translate
from relevo.web.layout import Frame, language_of, local, to_login, word
from relevo.web.middleware import may, who
from relevo.web.request_body import body_of

REMEMBERED: Final = 256
"""How many idempotency keys are kept, each with the result of its change."""
OWN_FIELDS: Final = ("back", "once", "known", "sure", "reason")
"""Fields that the question writes anew; it passes all others on as they came."""


class Changing:
    """Serves the question and the change."""

    def __init__(self, daemon: Daemon, feed: Feed, frame: Frame) -> None:
        self._daemon = daemon
        self._feed = feed
        self._frame = frame
        self._done: dict[str, asyncio.Task[bytes]] = {}  # by ``once``, the oldest first

    def routes(self) -> list[BaseRoute]:
        """Return the routes."""
        return [Route("/change", self._ask), Route("/do", self._do, methods=["POST"])]

    async def _ask(self, request: Request) -> Response:
        """Ask whether somebody is sure, and say what would remain."""
        if refused := to_login(request):
            return refused
        form = parse_qs(request.url.query)
        back = _way_back(request, form)
        change = order(form)
        if change is None:
            return self._frame.problem(request, "Change", HTTPStatus.BAD_REQUEST, "Nothing was selected.", back)
        try:
            # Checks are asked only for somebody who may reload: to look sends nothing to any server.
            plan = await self._plan(form, ask_checks=may(request.scope, Right.WRITE))
            remains = await self._remains(form, plan)
        except ControlError as error:
            return self._frame.unreachable(request, error)
        sentences = [say(sentence, language_of(request)) for sentence in (change.question, *remains.sentences)]
        if _field(form, "known", remains.decisive) != remains.decisive:  # ``_do`` has sent the browser back here
            sentences.insert(0, word(request, "This has changed meanwhile:"))
        fields = [(name, value) for name, values in form.items() if name not in OWN_FIELDS for value in values]
        fields += [("back", back), ("once", secrets.token_urlsafe(9)), ("known", remains.decisive)]
        why = _field(form, "reason") if form["do"] == ["server"] else None  # only an order for a server keeps a reason
        planned = {"plan": None} if plan is None else shown(plan, language_of(request))
        return self._frame.plain(request, "Change", "confirm", said=sentences, fields=fields, back=back, why=why, **planned)

    async def _do(self, request: Request) -> Response:
        """Make a change that the user has confirmed; ask again if it would now leave something else than the question said."""
        form = parse_qs((await body_of(request)).decode("utf-8", "replace"))
        back = _way_back(request, form)
        if not may(request.scope, Right.WRITE):
            return self._frame.problem(request, "Change", HTTPStatus.FORBIDDEN, "This needs the write_token.", "/login")
        change = order(form)
        if change is None:
            return self._frame.problem(request, "Change", HTTPStatus.BAD_REQUEST, "Nothing was selected.", back)
        once = _field(form, "once")
        try:
            # A second press is not asked again, though the first one has changed what remains.
            if once not in self._done and not await self._is_agreed(form):
                # The old ``known`` goes along: by it the question sees that it is asked again, and says so.
                again = [(name, value) for name, values in form.items() if name not in ("once", "sure") for value in values]
                return RedirectResponse(f"/change?{urlencode([*again, ('back', back)])}", HTTPStatus.SEE_OTHER)
            await self._once(once, msgspec.structs.replace(change.request, by=who(request)))
        except ControlError as error:
            return self._frame.problem(request, "Change", HTTPStatus.CONFLICT, str(error), back)
        return RedirectResponse(back, HTTPStatus.SEE_OTHER)

    async def _plan(self, form: Form, *, ask_checks: bool = False) -> schema.ReloadPlan | None:
        return await ask(self._daemon, schema.Plan(ask_checks=ask_checks)) if form["do"][0] == "reload" else None

    async def _remains(self, form: Form, plan: schema.ReloadPlan | None) -> Remains:
        """Return what would remain after a reload, or an order for a server; other changes take nothing away."""
        if plan is not None:
            return agreed_to(plan)
        return what_remains(form, await self._feed.snapshot()) if form["do"] == ["server"] else Remains([], "")

    async def _is_agreed(self, form: Form) -> bool:
        """Whether the user has confirmed, and what the question said is still true."""
        if form.get("sure") != ["yes"]:
            return False
        if "known" not in form:  # a page of a former release
            return True
        remains = await self._remains(form, await self._plan(form))
        return form["known"] == [remains.decisive]

    async def _once(self, key: str, request: schema.Request) -> None:
        """Send a request, unless one with this idempotency key was sent: then wait for the result of that one."""
        task = self._done.get(key) or asyncio.ensure_future(self._daemon.ask(request))
        if key:
            self._done[key] = task
            if len(self._done) > REMEMBERED:
                del self._done[next(iter(self._done))]
        await asyncio.shield(task)  # a browser that has gone does not take the change back


def _field(form: Form, name: str, default: str = "") -> str:
    return form[name][0] if name in form else default


def _way_back(request: Request, form: Form) -> str:
    """Return the page on which the button was. It is always one of this dashboard, whatever the request names."""
    return local(_field(form, "back", request.headers.get("referer", "")))


# The plan of a reload on the page that asks whether it is meant: findings first, then what it means, then what it does.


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
