"""File encodings and line endings do not change the meaning, and ``fmt`` and ``pair`` preserve them."""

from __future__ import annotations

import codecs
import io
import json
import os
import sys

import pytest
from click.testing import CliRunner

from relevo.cli import output
from relevo.cli.check import check
from relevo.cli.fmt import fmt
from relevo.cli.pair import pair
from relevo.config import Severity
from relevo.daemon.config.compile_file import compile_file
from relevo.daemon.config.reader_process import load_in_child
from relevo.non_utf8 import decode_lossless, encode_lossless
from relevo.wire.vrrp import secret_of
from tests.unit.config.compile_shortcuts import compiled, messages, rendered

TEXT = """\
vrrp_instance VI_1 {
    state MASTER
    interface eth0
    virtual_router_id 5
    priority 150
    authentication {
        auth_type PASS
        auth_pass secret
    }
    virtual_ipaddress {
        192.0.2.10/24
    }
}
"""
PEER = TEXT.replace("MASTER", "BACKUP").replace("150", "100")
ENCODINGS = {
    "plain": str.encode,
    "with BOM": lambda text: codecs.BOM_UTF8 + text.encode(),
    "Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "old Mac": lambda text: text.replace("\n", "\r").encode(),
    "Latin-1": lambda text: text.replace("secret", "größe").encode("latin-1"),
}
each_encoding = pytest.mark.parametrize("saved", ENCODINGS.values(), ids=ENCODINGS)


@each_encoding
def test_encoding_does_not_change_the_model_and_is_preserved(tmp_path, saved):
    file = tmp_path / "k.conf"
    file.write_bytes(saved(TEXT))
    (instance,) = compile_file(str(file), "", None).configuration.vrrp_instances
    assert (instance.name, instance.priority, len(instance.addresses)) == ("VI_1", 150, 1)
    run = CliRunner().invoke
    assert run(fmt, ["--check", str(file)]).exit_code == 0
    assert run(fmt, [str(file)]).stdout_bytes == saved(TEXT)
    assert run(pair, [str(file)]).stdout_bytes == saved(PEER)
    file.write_bytes(saved(TEXT.replace("    ", "  ")))
    assert run(fmt, ["-w", str(file)]).exit_code == 0
    assert file.read_bytes() == saved(TEXT)


@each_encoding
def test_an_included_file_is_read_like_the_main_one(tmp_path, saved):
    (tmp_path / "part").write_bytes(saved(TEXT))
    (tmp_path / "k.conf").write_bytes(saved("include part\n"))
    (instance,) = compile_file(str(tmp_path / "k.conf"), "", None).configuration.vrrp_instances
    assert instance.priority == 150


def test_non_utf8_password_is_sent_unchanged(tmp_path):
    file = tmp_path / "k.conf"
    file.write_bytes(TEXT.replace("secret", "grün").encode("latin-1"))
    reading = load_in_child(str(file), "", strict=False)
    assert secret_of(reading.configuration.vrrp_instances[0]) == b"gr\xfcn\0\0\0\0"
    assert ["auth_pass" in diagnostic for diagnostic in reading.diagnostics if ":8:19: note" in diagnostic] == [True]


def test_directories_and_environment_may_contain_any_bytes(tmp_path, monkeypatch):
    directory = os.fsdecode(bytes(tmp_path) + b"/B\xfcro")
    os.mkdir(directory)
    monkeypatch.setitem(os.environb, b"NODE", b"L\xfcB")
    with open(f"{directory}/k.conf", "w") as file:
        file.write("global_defs {\nrouter_id ${_ENV NODE}\nstartup_script ${_PWD}/x\nnonsense\n}\ninclude ${_PWD}/*.part\n")
    with open(f"{directory}/one.part", "w") as file:
        file.write(TEXT)
    found = json.loads(CliRunner().invoke(check, ["--offline", "-j", f"{directory}/k.conf"]).stdout_bytes)
    assert {encode_lossless(each["file"]) for each in found} == {os.fsencode(f"{directory}/k.conf")}
    reading = load_in_child(f"{directory}/k.conf", "", strict=False)
    known = reading.configuration.global_defs
    assert (reading.error, encode_lossless(known.router_id)) == ("", b"L\xfcB")
    assert known.processes.startup_script is not None
    assert encode_lossless(known.processes.startup_script.argv[0]) == bytes(tmp_path) + b"/B\xfcro/x"
    assert [each.name for each in reading.configuration.vrrp_instances] == ["VI_1"]


def test_invalid_utf8_is_reported_in_words_but_not_in_comments():
    found = compiled(decode_lossless(TEXT.replace("VI_1", "Büro").replace("{", "{ # für", 1).encode("latin-1")))
    (diagnostic,) = found.diagnostics.in_order()
    assert (diagnostic.severity, diagnostic.position.line, diagnostic.position.column) == (Severity.NOTE, 1, 15)
    assert "'vrrp_instance' contains a byte that is not valid UTF-8" in diagnostic.message
    assert not compiled(decode_lossless(TEXT.replace("{", "{ # für", 1).encode("latin-1"))).diagnostics.in_order()


def test_curly_quotes_do_not_group_words():
    found = compiled("vrrp_script x {\nscript \u201c/bin/true a\u201d # \u201cwhy\u201d\n}\n" + TEXT)
    assert 'note: the curly quote \u201c is part of the word, as in keepalived: only " groups words' in messages(found)
    assert not compiled(TEXT.replace("{", "{ # \u201cwhy\u201d", 1)).diagnostics.in_order()


def test_bom_inside_concatenated_files_is_a_note():
    found = compiled(f"\ufeffglobal_defs {{\nrouter_id A\n}}\n\ufeff{TEXT}")
    assert [instance.name for instance in found.configuration.vrrp_instances] == ["VI_1"]
    assert [(each.severity, each.position.line) for each in found.diagnostics.in_order()] == [
        (Severity.NOTE, 1),
        (Severity.NOTE, 4),
    ]


def test_control_characters_are_replaced_in_names_and_output():
    found = compiled(TEXT.replace("VI_1", '"VI\x1b]0;title\x07\r"'))
    assert found.configuration.vrrp_instances[0].name == "VI\N{REPLACEMENT CHARACTER}]0;title" + 2 * "\N{REPLACEMENT CHARACTER}"
    assert messages(found) == [r"warning: control character \x1b in a word: replaced with �"]
    assert rendered(found).replace("\n", "").isprintable()
    (instance,) = compiled(TEXT.replace("secret", "a\x01b")).configuration.vrrp_instances
    assert secret_of(instance)[:3] == b"a\x01b"


def test_output_supports_any_encoding_and_escapes_terminal_sequences(monkeypatch):
    printed = io.BytesIO()
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, io.TextIOWrapper(printed, "latin-1"))
    output.install_encoding_fallback()
    output.echo("Büro \x1b[2J: 1 → 2 ∞")
    output.echo("\x1b[31mDOWN\x1b[0m \x1b]0;title\x07", styled=True)
    sys.stdout.flush()
    assert printed.getvalue() == b"B\xfcro \\x1b[2J: 1 -> 2 \\u221e\nDOWN \\x1b]0;title\\x07\n"
