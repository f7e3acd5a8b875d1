"""Conformance tests that every data plane must pass."""

import pytest

pytest.register_assert_rewrite("tests.conformance.suite")
