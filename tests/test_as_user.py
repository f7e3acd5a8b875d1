"""Let an unprivileged user run the tests that need namespaces, as root of a user namespace."""

from __future__ import annotations

import os

import pytest

from tests.conftest import in_user_namespace


@pytest.mark.parametrize(
    "tests",
    [("-k", "namespaces or keepalived or bad_input", "tests/netns", "tests/interop"), ("-m", "namespaces", "tests/unit")],
    ids=["netns and interop", "unit"],
)
def test_namespace_tests_pass_in_a_user_namespace(namespace_refusal: str, tests: tuple[str, ...]) -> None:
    if os.geteuid() == 0:
        pytest.skip("root ran them directly")
    if namespace_refusal:
        pytest.skip(f"no network namespaces: {namespace_refusal}")
    done = in_user_namespace("-q", "-n", "4", "--dist", "worksteal", *tests)
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:]
    assert " passed" in done.stdout
