"""A reload rejects each documented file with one misspelt keyword or one deleted brace, unless its model is unchanged."""

import contextlib
import itertools
import random
import re

import pytest

from relevo.cli.setup.configuration_text import configuration_text
from relevo.cli.setup.parameters import Parameters, Scheme, parse_check, validate
from relevo.config import HostEnvironment, compile_text
from relevo.config.language.registry import BLOCKS
from relevo.daemon.config.compile_file import blocking_error
from relevo.daemon.config.list_mistakes import mistakes_of, outline_of
from relevo.daemon.config.load_protocol import LoadResult, SourceFile, SourceFiles
from relevo.daemon.config.validate_candidate import new_mistakes
from relevo.errors import ConfigurationError
from relevo.model.subnet_interface import HostAddress
from tests.scale import FRESH, sized
from tests.unit.docs.code_blocks import ROOT, blocks

KEYWORDS = {name for block in BLOCKS.values() for name in block.table}
OPTIONS = {"dev", "label", "scope", "via", "reverse", "symmetric", "type", "port"}
"""Words that select a setting in the middle of a line."""
ADDRESSES = (HostAddress("eth0", "192.0.2.1", 24), HostAddress("eth0", "2001:db8::1", 64))


def init_files():
    """Yield the file for each valid combination of options, with a random IP version."""
    chance = random.Random(FRESH)
    for scheme, has_servers, role in itertools.product(("", *Scheme), (False, True), ("", "primary")):
        prefix, length = chance.choice((("192.0.2.", 24), ("2001:db8::", 64)))
        login = "monitor@" if scheme in (Scheme.POSTGRESQL, Scheme.MYSQL) else ""
        check = parse_check(f"{scheme}://{login}:8008") if scheme else None
        servers = (f"{prefix}11", f"{prefix}12") if has_servers else ()
        nodes = f"{prefix}1", f"{prefix}2"
        parameters = Parameters(f"{prefix}80", length, 80, nodes, check, servers, 8008 if has_servers else 0, role, has_servers)
        with contextlib.suppress(ConfigurationError):
            validate(parameters)
            yield "-".join(filter(None, ("init", scheme, "servers" * has_servers, role))), configuration_text(parameters)


def documented_files():
    for file in sorted((ROOT / "examples").rglob("*.conf")):
        yield f"{file.parent.name}-{file.stem}", file.read_text()
    for page in ROOT / "README.md", *sorted((ROOT / "docs" / "guides").glob("*.md")):
        for number, block in enumerate(blocks(page)):
            if re.search(r"^(global_defs|vrrp_\w+|virtual_server\w*|web|bgp|bfd_instance) .*\{", block, re.M):
                yield f"{page.stem}-{number}", block


FILES = dict((*init_files(), *documented_files()))


def mutations(text, chance):
    """Yield the line number and the text for each deleted brace, and for a slight and a gross misspelling of each keyword."""
    for match in re.finditer(r'[#!].*|"(?:\\.|[^"\n])*"|[^\s{}]+|[{}]', text):
        word, replacements = match[0], []
        if word in "{}":
            replacements = [""]
        elif word in KEYWORDS | OPTIONS:
            index = chance.randrange(len(word))
            replacements = [word[:index] + word[index + 1 :], "xyzzy"]
        for replacement in replacements:
            if replacement not in KEYWORDS:
                yield text.count("\n", 0, match.start()), text[: match.start()] + replacement + text[match.end() :]


def compiled(text):
    return compile_text(text, "file", environment=HostEnvironment(addresses=lambda: ADDRESSES))


def loaded(result):
    texts = SourceFiles([SourceFile("file")])
    return LoadResult(mistakes=tuple(mistakes_of(result)), outline=outline_of(result), texts=texts)


def is_rejected(new, running):
    return blocking_error(new, strict=False) or new_mistakes(loaded(running), loaded(new))


@pytest.mark.parametrize("name", FILES)
def test_mutation_is_rejected_or_changes_nothing(name):
    chance, running = random.Random(f"{FRESH}{name}"), compiled(FILES[name])
    everything = list(mutations(FILES[name], chance))
    assert everything
    applied = []
    for line, text in chance.sample(everything, sized(min(8, len(everything)), len(everything))):
        new = compiled(text)
        if new.configuration != running.configuration and not is_rejected(new, running):
            applied.append(text.splitlines()[line].strip())
    assert not applied, applied
