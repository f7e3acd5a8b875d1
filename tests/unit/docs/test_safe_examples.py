"""Every configuration in the guides and in ``examples`` is safe as printed: it does not rely on a default that would harm."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_network

import pytest

from relevo.config import compile_text
from relevo.model import Configuration, Forwarding
from tests.unit.docs.code_blocks import ROOT, blocks

MAX_DELAY_LOOP_S = 30
"""The default of 60 s leaves a dead server in service for too long."""
HAS_CONFIGURATION = re.compile(r"^(global_defs|vrrp_instance|virtual_server|bgp) [^\n]*\{", re.M)
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs/guides").glob("*.md"))]
EXAMPLES = {
    f"{page.stem}-{number}": block
    for page in PAGES
    for number, block in enumerate(blocks(page))
    if HAS_CONFIGURATION.search(block)
} | {f"{file.parent.name}/{file.stem}": file.read_text() for file in sorted(ROOT.glob("examples/*/*.conf"))}


def omissions(text: str, model: Configuration) -> Iterator[str]:
    if model.directors.addresses and not model.directors.key_file:
        yield "directors without a key"
    if model.global_defs.mail.server and "smtp_alert" not in text:
        yield "email without smtp_alert, so no failover is reported"
    if text.count("lb_kind") < len(model.virtual_servers):
        yield "no lb_kind, so NAT applies without its return route"
    for service in model.virtual_servers:
        if service.single_writer and not (model.directors.addresses and model.vrrp_instances):
            yield "single_writer without directors or an instance"
        if service.local_addresses and not model.vrrp_instances and "static_ipaddress" not in text:
            yield "source addresses that no node has"
        for server in service.possible_servers:
            if not any(0 < check.timing.delay_loop_s <= MAX_DELAY_LOOP_S for check in server.checks):
                yield f"{server.endpoint} has no frequent check"
            subnet = ip_network(f"{service.endpoint.address}/24", strict=False)
            if server.forwarding is Forwarding.DR and not model.bgp and not ip_network(server.endpoint.address).overlaps(subnet):
                yield f"{server.endpoint} uses DR from another subnet"


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_is_safe_as_printed(name: str) -> None:
    assert sorted(set(omissions(EXAMPLES[name], compile_text(EXAMPLES[name], name).configuration))) == []


def test_example_for_writers_and_readers_is_short_and_lets_readers_fall_back_to_the_primary() -> None:
    (text,) = (block for block in blocks(ROOT / "docs/guides/databases.md") if " 5433 " in block)
    assert len(re.sub(r"(?ms)^vrrp_instance.*?^}\n", "", text).splitlines()) <= 35
    writers, readers = compile_text(text, "databases").configuration.virtual_servers
    assert [[check.role for check in server.checks] for server in writers.real_servers] == 3 * [["primary"]]
    assert [[check.role for check in server.checks] for server in readers.real_servers] == 3 * [["replica", "primary"]]
