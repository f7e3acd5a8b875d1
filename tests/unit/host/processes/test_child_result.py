"""The caller of a child process gets its result, or the cause of its failure."""

import os

import pytest

from relevo.errors import ControlError
from relevo.host.processes.child_result import result_of_child


async def run(work):
    return await result_of_child(work, "relevo-test", "testing", ControlError)


async def test_result_comes_from_another_process():
    assert int(await run(lambda: str(os.getpid()))) != os.getpid()


@pytest.mark.parametrize(
    ("work", "message"), [(lambda: int("x"), "testing failed: ValueError"), (lambda: os._exit(0), "was testing died")]
)
async def test_failure_names_its_cause(work, message):
    with pytest.raises(ControlError, match=message):
        await run(work)
