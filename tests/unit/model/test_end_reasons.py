"""The eBPF programs report the end of a connection by number."""

import re
from pathlib import Path

import relevo
from relevo.model.connection_log import EndReason


def test_c_code_uses_the_numbers_of_the_model():
    text = (Path(relevo.__file__).parent / "planes/ebpf/bpf/connection_log.h").read_text()
    names = re.findall(r"(?:END_)?([A-Z_]+)", re.search(r"enum end_reason \{([^}]+)", text)[1])
    assert names == [EndReason(number).name for number in range(len(names))]


def test_no_reason_is_an_alias_of_another():
    assert [reason.name for reason in EndReason] == list(EndReason.__members__)
