"""``relevo pair`` prints the other node's file, or says what does not agree in the files of both."""

from __future__ import annotations

import sys
from typing import NoReturn

import click

from relevo.cli.load_config import compiled_or_exit, exit_unreadable
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo, json_of
from relevo.config import Places, exit_status, render
from relevo.config.tools.diagnostics_export import plain_finding
from relevo.config.tools.pair import peer_of
from relevo.config.tools.pair_check import look_at_pair
from relevo.config.tools.pair_node import Node
from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import read_written_configuration
from relevo.host.files.host_facts import surroundings
from relevo.host.files.includes import read_included


@click.command()
@click.argument("file", type=PATH)
@click.argument("other", type=PATH, required=False)
@click.option("-j", "--json", "as_json", is_flag=True, help="With OTHER: findings as JSON.")
@config_id_option
def pair(file: str, other: str | None, as_json: bool, config_id: str | None) -> None:
    """Print the other node's FILE: roles, priorities and the nodes' own addresses exchanged, router_id with another number.

    What only an administrator knows is reported on standard error, and so are weights that would move no address. With OTHER,
    which is the other node's file, say what must agree in both and does not: virtual_router_id, version, authentication,
    addresses, intervals, priorities, weights, services.

    Exit 0 without findings, 4 when a file cannot be read; with OTHER 5 when something does not agree.
    """
    if other is not None:
        _compare(file, other, as_json, config_id)
    try:
        written = read_written_configuration(file)
        peer = peer_of(written.text, file, read_included, surroundings(file, config_id))
    except ConfigurationError as error:
        exit_unreadable(error)
    for finding in peer.findings.in_order():
        echo(render(finding, {}) + "\n", err=True)
    if peer.lacking:
        gain = "a crash costs 0.4 s where both nodes run Relevo, and both have this in global_defs"
        echo(f"note: {gain}:\n  {peer.lacking}\n", err=True)
    echo(written.to_bytes(peer.text), nl=False)


def _compare(file: str, other: str, as_json: bool, config_id: str | None) -> NoReturn:
    nodes = []
    for name in (file, other):
        places = Places()
        nodes.append(Node(name, compiled_or_exit(name, config_id, places), places))
    findings = look_at_pair(*nodes)
    ordered = findings.in_order()
    if as_json:
        echo(json_of([plain_finding(finding) for finding in ordered]))
    else:
        for finding in ordered:
            echo(render(finding, findings.sources) + "\n", err=True)
        echo(f"{len(ordered)} finding{'s' * (len(ordered) != 1)}" if ordered else "the files agree")
    sys.exit(exit_status(ordered))
