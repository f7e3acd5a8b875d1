"""The guides: their commands parse, their configurations compile, the Spanish translations match, and the site builds."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections import Counter
from pathlib import Path

import click
import pytest

from relevo.cli.commands import relevo
from relevo.config.text.diagnostics import Severity
from relevo.daemon.config.compile_file import compile_file
from tests.unit.docs.code_blocks import ROOT, blocks

ENGLISH = sorted((ROOT / "docs" / "guides").glob("*.md"))
SPANISH = ROOT / "docs" / "es"

CONFIGURATION = re.compile(r"(global_defs|vrrp_instance|vrrp_sync_group|virtual_server|web|bgp|bfd_instance) .*\{")
IGNORED = (Severity.NOTE, Severity.FATAL)  # an excerpt of a file has nothing to run
DIAGRAM = re.compile(r"[│┴─]")
PLACEHOLDER = re.compile(r"\b(CLIENT|ADDRESS)\b")
COMMIT_HASH = re.compile(r"\b(?=[a-f]*[0-9])(?=[0-9]*[a-f])[0-9a-f]{7,40}\b")
MAX_WORDS = 32_000


def commands() -> list[tuple[str, str]]:
    """Return every ``relevo`` command that a guide has in a block, with the guide's name."""
    return [
        (page.stem, line.removeprefix("sudo "))
        for page in ENGLISH
        for block in blocks(page)
        for line in block.splitlines()
        if line.startswith(("relevo ", "sudo relevo "))
    ]


def usage_error(line: str, *, complete: bool) -> str:
    """Return the usage error of a command line, or an empty string. Arguments may be missing unless it is ``complete``."""
    there = str(ROOT / "examples" / "two-node-nat" / "master.conf")
    words = [
        there if word.endswith(".conf") else word for word in shlex.split(PLACEHOLDER.sub("192.0.2.1", line), comments=True)[1:]
    ]
    command: click.Command = relevo
    context = click.Context(command)
    while isinstance(command, click.Group):
        if not words and not complete:
            return ""  # the text names the whole group
        found = command.get_command(context, words.pop(0))
        if found is None:
            return "there is no such command"
        command = found
    required = [param for param in command.params if param.required]
    try:
        for param in required:
            param.required = complete
        command.make_context(line, words)
    except click.exceptions.Exit:  # --help
        pass
    except click.ClickException as error:
        return error.format_message()
    finally:
        for param in required:
            param.required = True
    return ""


@pytest.mark.parametrize(("guide", "line"), commands())
def test_command_in_a_code_block_parses(guide: str, line: str) -> None:
    assert usage_error(line.split(" > ", maxsplit=1)[0], complete=True) == "", guide


def test_commands_in_the_text_of_every_page_parse() -> None:
    faults = {}
    for page in (ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")):
        named = [span for span in _code(page) if span.startswith("relevo ") and not re.search(r"[…\[]|\.\.\.", span)]
        faults |= {f"{page.name}: {span}": fault for span in named if (fault := usage_error(span, complete=False))}
    assert faults == {}


@pytest.mark.parametrize("page", ENGLISH, ids=lambda page: page.stem)
def test_configuration_in_a_guide_compiles_without_warnings(page: Path, tmp_path: Path) -> None:
    for number, block in enumerate(blocks(page)):
        if CONFIGURATION.match(block):
            file = tmp_path / f"{number}.conf"
            file.write_text(block, encoding="utf-8")
            assert [str(each) for each in compile_file(str(file)).diagnostics if each.severity not in IGNORED] == []


def test_examples_of_the_configuration_syntax_expand_to_servers(tmp_path: Path) -> None:
    *_, variables, loop = blocks(ROOT / "docs" / "reference" / "configuration-syntax.md")
    for text, hosts in ((variables, [11]), (loop, [11, 12, 13, 14])):
        (file := tmp_path / "example.conf").write_text(text, encoding="utf-8")
        compiled = compile_file(str(file))
        (service,) = compiled.configuration.virtual_servers
        assert [str(each) for each in compiled.diagnostics if each.severity is not Severity.NOTE] == []
        assert [str(server.endpoint) for server in service.real_servers] == [f"192.0.2.{host}:80" for host in hosts]
        assert all(server.checks for server in service.real_servers)


def test_shared_file_of_the_cluster_guide_keeps_connections_during_an_upgrade(tmp_path: Path) -> None:
    """``ansible.md`` promises it. Without the key and the delay, new connections break when the master returns."""
    (text,) = filter(CONFIGURATION.match, blocks(ROOT / "docs" / "guides" / "cluster.md"))
    (file := tmp_path / "first.conf").write_text(text, encoding="utf-8")
    model = compile_file(str(file)).configuration
    sync = model.global_defs.lvs_sync_daemon
    assert sync is not None and sync.key_file
    assert model.global_defs.plane == "auto", "it selects ebpf for the key, but never bypasses a firewall"
    assert all(instance.has_keyed_sync for instance in model.vrrp_instances)
    assert "FULLNAT" not in {server.forwarding for service in model.virtual_servers for server in service.real_servers}


def test_guides_stay_within_their_word_limit() -> None:
    """Move detail to the reference instead of shortening the sentences."""
    assert sum(len(page.read_text(encoding="utf-8").split()) for page in ENGLISH) <= MAX_WORDS


@pytest.mark.parametrize("page", [*ENGLISH, *sorted(SPANISH.glob("*.md"))], ids=lambda page: f"{page.parent.name}/{page.stem}")
def test_guide_names_no_commit_or_earlier_release(page: Path) -> None:
    """They belong in ``upgrade-notes.md``. Hexadecimal data in a code block is not a commit."""
    _, *earlier = re.findall(r"^## ([\d.]+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.M)
    text = page.read_text(encoding="utf-8")
    versions = re.findall(r"(?<![\d.])\d+\.\d+\.\d+(?!\.?\d)", text)
    assert earlier
    assert [version for version in versions if version in earlier] == []
    assert COMMIT_HASH.findall(re.sub(r"^```.*?^```$", "", text, flags=re.M | re.S)) == []


def _code(page: Path) -> Counter[str]:
    """Return the commands, keywords and names in the text of a page."""
    text = re.sub(r"^```.*?^```$", "", page.read_text(encoding="utf-8"), flags=re.M | re.S)
    return Counter(re.findall(r"`([^`]+)`", re.sub(r"\s+", " ", text)))


def _numbers(page: Path) -> Counter[str]:
    """Return the numbers in the text of a page, without the decimal and thousands separators, which depend on the language."""
    text = re.sub(r"^```.*?^```$|\]\([^)]*\)", "", page.read_text(encoding="utf-8"), flags=re.M | re.S)
    return Counter(re.findall(r"\d+", re.sub(r"(?<=\d)(?:[.,](?=\d)|\s(?=\d{3}\b))", "", text)))


def _comparable(page: Path) -> list[str]:
    """Return the blocks without comments and drawings, which are translated."""
    return [re.sub(r" +#.*", "", block) for block in blocks(page) if not DIAGRAM.search(block)]


@pytest.mark.parametrize("page", ENGLISH, ids=lambda page: page.stem)
def test_spanish_guide_has_the_same_structure_code_and_numbers(page: Path) -> None:
    other = SPANISH / page.name
    assert _comparable(other) == _comparable(page)
    english, spanish = (path.read_text(encoding="utf-8") for path in (page, other))
    for part in (r"^#+ ", r"^\|", r"\n\n\*\*", r"^- ", r"\]\("):
        assert len(re.findall(part, spanish, re.M)) == len(re.findall(part, english, re.M)), part
    assert _code(other) == _code(page)
    assert _numbers(other) == _numbers(page)


def test_every_page_is_in_the_table_of_contents() -> None:
    listed = (ROOT / "docs" / "index.md").read_text(encoding="utf-8").splitlines()
    pages = [f"{page.parent.name}/{page.stem}" for page in (ROOT / "docs").glob("*/*.md")]
    assert pages and [page for page in pages if page not in listed] == []


@pytest.mark.full
def test_the_site_is_built_without_a_warning(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "sphinx", "-q", "-W", "--keep-going", ROOT / "docs", tmp_path],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    page = (tmp_path / "es" / "getting-started.html").read_text(encoding="utf-8")
    assert not re.findall(r'(?:src|href)="https?://(?!127\.0\.0\.1)[^"]*\.(?:js|css|woff2?)', page), (
        "the site loads resources from another host"
    )
