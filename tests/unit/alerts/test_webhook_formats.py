"""Each chat service gets its own format, and text from servers or the configuration is never interpreted as markup."""

from __future__ import annotations

import json
from typing import Any

import pytest

from relevo.alerts.alert_texts import StoredAlert
from relevo.alerts.webhook_formats import MAX_LISTED_ALERTS, receiver_of, request_body

WORKFLOW = "https://a.example:443/powerautomate/automations/direct/workflows/1f/triggers/manual/paths/invoke/?api-version=1"
CONNECTOR = "https://a.example/webhookb2/1f@2e/IncomingWebhook/3d/4c"
GOOGLE_CHAT = "https://a.example/v1/spaces/AAAA/messages?key=1&token=2"
GENERIC_KEYS = {"text", "router_id", "alerts"}
HOSTILE = "<users/all> <https://a.example|here> ``` **bold** [here](https://a.example) {{{DATE(2017-02-14T06:00:00Z)}}"


def posted(url: str, reason: str = "refused", subject: str = "web_1_a - DOWN", count: int = 1) -> bytes:
    return request_body(receiver_of(url), [StoredAlert(0.0, subject, f"=> failed <=\n\nReason: {reason}", "")] * count, "lb1")


def card_of(body: bytes) -> Any:
    (attachment,) = json.loads(body)["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    return attachment["content"]


@pytest.mark.parametrize(
    ("url", "keys"),
    [
        ("https://hooks.slack.com/services/T/B/x", {*GENERIC_KEYS, "mrkdwn"}),
        ("https://hooks.slack.com/workflows/T/A/1/x", GENERIC_KEYS),
        ("https://a.example/hooks/x?from=/workflows/", GENERIC_KEYS),
        ("https://a.example/workflows/1f/triggers/manual/paths/invoke", {*GENERIC_KEYS, "type", "attachments"}),
        (WORKFLOW, {*GENERIC_KEYS, "type", "attachments"}),
        (CONNECTOR, {"type", "attachments"}),
        (GOOGLE_CHAT, {"text"}),
    ],
)
def test_url_selects_format(url: str, keys: set[str]) -> None:
    assert set(json.loads(posted(url))) == keys


def test_teams_card_uses_elements_without_markup() -> None:
    body = posted(WORKFLOW, HOSTILE)
    card = card_of(body)
    assert (json.loads(body)["type"], card["type"]) == ("message", "AdaptiveCard")
    runs = [run for block in card["body"] for run in block["inlines"]]
    assert {part["type"] for part in (*card["body"], *runs)} == {"RichTextBlock", "TextRun"}
    assert [run["text"] for run in runs] == ["[lb1] web_1_a - DOWN", HOSTILE.replace("{{{", "{ { {")]


def test_google_chat_text_cannot_mention_users_or_leave_code_block() -> None:
    opening, subject, reason, closing = json.loads(posted(GOOGLE_CHAT, HOSTILE))["text"].splitlines()
    assert (opening, subject, closing) == ("```", "[lb1] web_1_a - DOWN", "```")
    assert "users/all" in reason
    assert not set("<`") & set(reason)


@pytest.mark.parametrize("character", ["x", "\x01", "\N{FIRE}", '"'])
@pytest.mark.parametrize("url", [CONNECTOR, GOOGLE_CHAT])
def test_thousand_long_alerts_fit_into_one_message(url: str, character: str) -> None:
    body = posted(url, character * 5000, character * 5000, 1000)
    assert len(body) < 28_000
    assert f"and {1000 - MAX_LISTED_ALERTS} more".encode() in body


def test_custom_workflow_gets_every_alert() -> None:
    assert len(json.loads(posted(WORKFLOW, count=1000))["alerts"]) == 1000


def test_text_is_escaped_for_slack_but_not_for_generic_receivers() -> None:
    subject = "<!channel> & <https://a.example|here>"
    slack = json.loads(posted("https://hooks.slack.com/services/T01/B02/x", subject=subject))
    assert (slack["text"], slack["mrkdwn"]) == ("[lb1] &lt;!channel&gt; &amp; &lt;https://a.example|here&gt;", False)
    assert slack["alerts"][0]["subject"] == subject
    assert json.loads(posted("https://a.example/services/alerts/lb/in", subject=subject))["text"] == f"[lb1] {subject}"


def test_slack_text_lists_the_alerts_that_fit_and_counts_the_others() -> None:
    body = json.loads(posted("https://hooks.slack.com/services/T01/B02/x", subject="<&>" * 30, count=1000))
    *listed, last = body["text"].splitlines()
    assert 39_000 < len(body["text"]) <= 40_000
    assert set(listed) == {"[lb1] " + "&lt;&amp;&gt;" * 30}
    assert last == f"and {1000 - len(listed)} more: see relevo events"
    assert len(body["alerts"]) == 1000
