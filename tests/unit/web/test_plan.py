"""The reload confirmation page shows the plan."""

from __future__ import annotations

import re

import msgspec

from relevo.api import schema
from relevo.daemon.web.component import refusal
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.model.web import Web
from relevo.web.access_control import Access
from tests.unit.web.fake_client import EVIL, Asker, FakeDaemon

TOKEN = "t" * 32


class Planning(FakeDaemon):
    plan = schema.ReloadPlan(
        findings=[f"f:3: error: {EVIL}"],
        consequences=[Consequence(Certainty.NOT_KNOWN, ("V",), Reason(Why.MUST_AGREE, ("advert_int",)))],
    )

    async def ask(self, request):
        answer = await super().ask(request)
        return msgspec.json.encode(self.plan) if isinstance(request, schema.Plan) else answer


def writer(daemon):
    return Asker(daemon, Access(write_token=TOKEN), authorization=f"Bearer {TOKEN}")


def test_diagnostics_and_impact_are_escaped_and_precede_the_button():
    page = Asker(Planning())("/change?do=reload", accept_language="es").body
    assert (
        page.index("f:3: error: &lt;script") < page.index("V: advert_int debe coincidir en todos los nodos") < page.index("/do")
    )


def test_trial_checks_run_only_with_write_permission():
    daemon = Planning()
    Asker(daemon)("/change?do=reload")
    writer(daemon)("/change?do=reload")
    assert [request.ask_checks for request in daemon.asked if isinstance(request, schema.Plan)] == [False, True]
    assert refusal(schema.Plan(ask_checks=True), Web())
    assert refusal(schema.Plan(former=True), Web(write_token="/t"))


def test_file_edited_after_the_prompt_requires_a_new_confirmation():
    daemon = Planning()
    (known,) = re.findall(r'name="known" value="(\w+)"', writer(daemon)("/change?do=reload").body)
    reloads = []
    for daemon.plan in (schema.ReloadPlan(findings=["another"]), Planning.plan):
        writer(daemon)("/do", "POST", f"do=reload&sure=yes&known={known}".encode())
        reloads.append(sum(isinstance(request, schema.Reload) for request in daemon.asked))
    assert reloads == [0, 1]
