"""The reload confirmation page shows the plan."""

from __future__ import annotations

import re

import msgspec
import pytest

from relevo.api import schema
from relevo.daemon.web.component import rejection_reason
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.model.web import Web
from relevo.web.access_control import AccessPolicy
from tests.unit.web.fake_client import EVIL, FakeClient, FakeDaemon

TOKEN = "t" * 32


class DaemonWithPlan(FakeDaemon):
    result = schema.VerificationResult.APPLIED
    plan = schema.ReloadPlan(
        findings=[f"f:3: error: {EVIL}"],
        consequences=[Consequence(Impact.NOT_KNOWN, ("V",), Reason(ReasonKind.MUST_AGREE, ("advert_int",)))],
    )

    async def request(self, request):
        response = await super().request(request)
        if isinstance(request, schema.VerifiedReload) and request.wait:
            return msgspec.json.encode(schema.Verification(1, result=self.result, reason=EVIL))
        return msgspec.json.encode(self.plan) if isinstance(request, schema.Plan) else response


def writer(daemon):
    return FakeClient(daemon, AccessPolicy(write_token=TOKEN), authorization=f"Bearer {TOKEN}")


def test_diagnostics_and_impact_are_escaped_and_precede_the_button():
    page = FakeClient(DaemonWithPlan())("/change?do=reload", accept_language="es").body
    assert (
        page.index("f:3: error: &lt;script") < page.index("V: advert_int debe coincidir en todos los nodos") < page.index("/do")
    )


def test_trial_checks_run_only_with_write_permission():
    daemon = DaemonWithPlan()
    FakeClient(daemon)("/change?do=reload")
    writer(daemon)("/change?do=reload")
    assert [request.run_checks for request in daemon.requests if isinstance(request, schema.Plan)] == [False, True]
    assert rejection_reason(schema.Plan(run_checks=True), Web())
    assert rejection_reason(schema.Plan(former=True), Web(write_token="/t"))


def test_file_edited_after_the_prompt_requires_a_new_confirmation():
    daemon = DaemonWithPlan()
    (known,) = re.findall(r'name="known" value="(\w+)"', writer(daemon)("/change?do=reload").body)
    reloads = []
    for daemon.plan in (schema.ReloadPlan(findings=["another"]), DaemonWithPlan.plan):
        writer(daemon)("/do", "POST", f"do=reload&sure=yes&known={known}".encode())
        reloads.append(sum(isinstance(request, schema.VerifiedReload) for request in daemon.requests))
    assert reloads == [0, 1]


def test_reload_that_is_rolled_back_shows_the_cause():
    daemon = DaemonWithPlan()
    confirmed = writer(daemon).confirmed_form("do=reload")
    assert writer(daemon)("/do", "POST", confirmed).status == 303
    daemon.result = schema.VerificationResult.ROLLED_BACK
    assert "Rolled back: &lt;script" in writer(daemon)("/do", "POST", confirmed).body
    assert not rejection_reason(schema.VerifiedReload(), Web(write_token="/t"))
    assert rejection_reason(schema.VerifiedReload(all_nodes=True), Web(write_token="/t"))


@pytest.mark.parametrize(
    ("plan", "is_rejected"),
    [
        (schema.ReloadPlan(refused="cause"), True),
        *((schema.ReloadPlan(**{field: ["cause"]}), True) for field in ("problems", "rejections", "outages", "failed_trials")),
        (schema.ReloadPlan(rejections=["cause"], existing_problems=["cause"]), False),
    ],
)
def test_reload_that_verification_would_reject_has_no_button(plan, is_rejected):
    daemon = DaemonWithPlan()
    daemon.plan = plan
    page = writer(daemon)("/change?do=reload").body
    assert ("The reload would be rejected: cause" in page, 'name="sure"' in page) == (is_rejected, not is_rejected)
