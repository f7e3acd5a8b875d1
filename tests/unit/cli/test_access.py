"""``relevo access``: what it asks of the daemon, and what it shows."""

from __future__ import annotations

from typing import Any

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import access
from relevo.model.access import Access, Listing, Listings

FOUND = Listings(
    denied=2,
    allowed=1,
    first=(
        Listing(prefix="192.0.2.0/24", access=Access.DENY, packets=17, from_file=True),
        Listing(prefix="2001:db8::1", access=Access.ALLOW),
    ),
)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    requests: list[Any] = []
    monkeypatch.setattr(access, "ask_daemon", lambda _, request: requests.append(request) or FOUND)
    return requests


def test_it_changes_and_shows_what_is_listed(asked: list[Any]) -> None:
    done = CliRunner().invoke(access.access, ["deny", "192.0.2.0/24", "192.0.2.7", "--limit", "2"])
    assert asked == [schema.Access(deny=["192.0.2.0/24", "192.0.2.7"], limit=2)]
    assert done.stdout.splitlines() == [
        "2 denied, 1 always allowed",
        f"  deny   {'192.0.2.0/24':<39}  {17:>12}  from a file",
        f"  allow  {'2001:db8::1':<39}  {0:>12}",
    ]


def test_an_action_needs_a_prefix(asked: list[Any]) -> None:
    assert CliRunner().invoke(access.access, ["deny"]).exit_code == 2
    assert CliRunner().invoke(access.access, []).exit_code == 0
    assert CliRunner().invoke(access.access, ["forget", "::/0"]).exit_code == 0
    assert asked == [schema.Access(limit=20), schema.Access(forget=["::/0"], limit=0)]
