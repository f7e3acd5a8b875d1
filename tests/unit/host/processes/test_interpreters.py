"""The file that an interpreter runs, which ``enable_script_security`` must check too."""

import shlex

import pytest

from relevo.host.processes.interpreters import operands


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/bin/bash +x -o pipefail /a b", ["/a", "b"]),
        ("sh a=b c", ["a=b", "c"]),
        ("sh -c -e /a b", ["/a"]),
        ("sh -c '/a; /b'", []),
        ("sh -c", []),
        ("env -u A B=1 -S 'sh -e' '/a b'", ["sh", "-e", "/a b"]),
        ("python3.11 -S '/a b'", ["/a b"]),
        ("python -c /a", []),
        ("cat /a", []),
    ],
)
def test_options_and_inline_code_are_not_files(command, expected):
    assert list(operands(shlex.split(command))) == expected
