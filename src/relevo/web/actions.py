"""Actions behind the dashboard's buttons: a confirmation page that shows the impact, then the change itself.

    GET /change?do=server&service=…&server=10.0.0.1:80&mode=drain
        Drain 10.0.0.1:80 (no new connections)?  Active connections: 7.  Remaining servers: 1 (total weight 1).
    POST /do    …&mode=drain&once=Xy7…&known=1+False&sure=yes
        303, back to the page with the button

The confirmation is a GET, so that the browser's back button resends nothing. ``once`` is an idempotency key, so a double click
makes one change. ``known`` is the state that the user has confirmed. If it has changed since, the prompt is shown again.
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
"""Fields that the confirmation page sets. It passes all other fields through unchanged."""


class Changing:
    """Serves the confirmation page and applies the change."""

    def __init__(self, daemon: Daemon, feed: Feed, frame: Frame) -> None:
        self._daemon = daemon
        self._feed = feed
        self._frame = frame
        self._done: dict[str, asyncio.Task[bytes]] = {}  # by ``once``, the oldest first

    def routes(self) -> list[BaseRoute]:
        """Return the routes."""
        return [Route("/change", self._ask), Route("/do", self._do, methods=["POST"])]

    async def _ask(self, request: Request) -> Response:
        """Show the confirmation page with the impact of the change."""
        if refused := to_login(request):
            return refused
        form = parse_qs(request.url.query)
        back = _way_back(request, form)
        change = order(form)
        if change is None:
            return self._frame.problem(request, "Change", HTTPStatus.BAD_REQUEST, "Nothing was selected.", back)
        try:
            # Trial checks run only for users who may reload, so a read-only user cannot cause traffic to a server.
            plan = await self._plan(form, ask_checks=may(request.scope, Right.WRITE))
            remains = await self._remains(form, plan)
        except ControlError as error:
            return self._frame.unreachable(request, error)
        sentences = [say(sentence, language_of(request)) for sentence in (change.question, *remains.sentences)]
        if _field(form, "known", remains.decisive) != remains.decisive:  # ``_do`` has sent the browser back here
            sentences.insert(0, word(request, "The state has changed; please confirm again:"))
        fields = [(name, value) for name, values in form.items() if name not in OWN_FIELDS for value in values]
        fields += [("back", back), ("once", secrets.token_urlsafe(9)), ("known", remains.decisive)]
        why = _field(form, "reason") if form["do"] == ["server"] else None  # only a server override stores a reason
        planned = {"plan": None} if plan is None else shown(plan, language_of(request))
        return self._frame.plain(request, "Change", "confirm", said=sentences, fields=fields, back=back, why=why, **planned)

    async def _do(self, request: Request) -> Response:
        """Apply a confirmed change. Show the prompt again if the impact has changed since it was confirmed."""
        form = parse_qs((await body_of(request)).decode("utf-8", "replace"))
        back = _way_back(request, form)
        if not may(request.scope, Right.WRITE):
            return self._frame.problem(request, "Change", HTTPStatus.FORBIDDEN, "This action requires the write_token.", "/login")
        change = order(form)
        if change is None:
            return self._frame.problem(request, "Change", HTTPStatus.BAD_REQUEST, "Nothing was selected.", back)
        once = _field(form, "once")
        try:
            # A second click does not repeat the prompt, although the first click has changed the impact.
            if once not in self._done and not await self._is_agreed(form):
                # The old ``known`` is passed on, so that the confirmation page can report that the state has changed.
                again = [(name, value) for name, values in form.items() if name not in ("once", "sure") for value in values]
                return RedirectResponse(f"/change?{urlencode([*again, ('back', back)])}", HTTPStatus.SEE_OTHER)
            await self._once(once, msgspec.structs.replace(change.request, by=who(request)))
        except ControlError as error:
            return self._frame.problem(request, "Change", HTTPStatus.CONFLICT, str(error), back)
        return RedirectResponse(back, HTTPStatus.SEE_OTHER)

    async def _plan(self, form: Form, *, ask_checks: bool = False) -> schema.ReloadPlan | None:
        return await ask(self._daemon, schema.Plan(ask_checks=ask_checks)) if form["do"][0] == "reload" else None

    async def _remains(self, form: Form, plan: schema.ReloadPlan | None) -> Remains:
        """Return the impact of a reload or a server override. Other actions remove no capacity."""
        if plan is not None:
            return agreed_to(plan)
        return what_remains(form, await self._feed.snapshot()) if form["do"] == ["server"] else Remains([], "")

    async def _is_agreed(self, form: Form) -> bool:
        """Whether the user has confirmed, and the confirmed impact is still current."""
        if form.get("sure") != ["yes"]:
            return False
        if "known" not in form:  # sent by a page of an older release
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
        await asyncio.shield(task)  # a browser that disconnects does not cancel the change


def _field(form: Form, name: str, default: str = "") -> str:
    return form[name][0] if name in form else default


def _way_back(request: Request, form: Form) -> str:
    """Return the URL of the page with the button. The URL is always local, regardless of the request."""
    return local(_field(form, "back", request.headers.get("referer", "")))


# -- the reload plan on the confirmation page: diagnostics, then client impact, then operations --------------------------


MOST: Final = 50
"""Maximum lines in each list. ``relevo plan`` prints all of them."""


def agreed_to(plan: ReloadPlan) -> Remains:
    """Return the impact of a reload. If the file is edited before the user confirms, the prompt is shown again."""
    sentences = []
    if plan.refused:
        sentences.append(Sentence("The reload would be rejected: {reason}", reason=plan.refused))
    elif not plan.changes:
        sentences.append(Sentence("The file matches the running configuration."))
    return Remains(
        sentences, blake2b(msgspec.json.encode((plan.refused, plan.changes, plan.findings)), digest_size=8).hexdigest()
    )


def shown(plan: ReloadPlan, language: str) -> dict[str, Any]:
    """Return the template values for a plan."""
    lines: dict[Certainty, list[str]] = {certainty: [] for certainty in Certainty}
    lines[Certainty.HAPPENS] += [line_of(step) for step in plan.steps if step.breaks]
    lines[Certainty.NOT_KNOWN] += plan.problems
    for consequence in plan.consequences or ():
        subjects = subjects_of(consequence, partial(translate, language=language))
        lines[consequence.certainty].append(f"{subjects}: {say(consequence.why, language)}")
    meanings = [(HEADINGS[kind], lines[kind], "" if kind is Certainty.HARMLESS else "problems") for kind in Certainty]
    return {"plan": plan, "meanings": meanings, "operations": list(map(line_of, plan.steps)), "most": MOST, "more": MORE}
