"""No view of a configuration shows the data that a health check sends."""

import msgspec
import pytest

from relevo.model.config_diff import changed_settings, differences
from relevo.model.config_json import without_secrets
from relevo.node.recorder.redaction import Redactor
from relevo.observe.effective_settings import of_service
from tests.recordings import encodings
from tests.unit.config.compile_shortcuts import with_server

SECRET = "Zq7-k9Xw-4Tv"
URL = "HTTP_GET {\nurl {\npath /\n%s\n}\n}"


@pytest.mark.parametrize("previous", ["", f"{SECRET}-old"])
@pytest.mark.parametrize(
    ("block", "keyword"),
    [(URL, "header Cookie"), (URL, "body"), ("TCP_CHECK {\n%s\n}", "send"), ("PGSQL_CHECK {\nuser u\n%s\n}", "password")],
)
def test_added_or_changed_secret_is_masked(block: str, keyword: str, previous: str) -> None:
    old, new = (with_server(block % (value and f"{keyword} {value}")).configuration for value in (previous, SECRET))
    changes = differences(old, new)
    views = (
        new,
        changes,
        changed_settings(old, new),
        without_secrets(new),
        of_service(new.virtual_servers[0]),
        Redactor().redact(msgspec.to_builtins(new, builtin_types=(bytes,))),
    )
    assert changes
    assert [view for view in views for form in encodings(SECRET.encode()) if form in repr(view).encode()] == []
