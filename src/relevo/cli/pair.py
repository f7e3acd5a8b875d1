"""``relevo pair`` generates the peer's configuration file, or reports inconsistencies between the files of two nodes."""

from __future__ import annotations

import sys
from typing import NoReturn

import click

from relevo.cli.load_config import compile_or_exit, exit_unreadable
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo, json_of
from relevo.config import PositionIndex, exit_status, render
from relevo.config.tools.diagnostics_export import diagnostic_as_dict
from relevo.config.tools.generate_peer_config import generate_peer
from relevo.config.tools.pair_check import Node, check_pair
from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import read_decoded_configuration
from relevo.host.files.host_facts import collect_host_facts
from relevo.host.files.read_includes import read_included


@click.command()
@click.argument("file", type=PATH)
@click.argument("other", type=PATH, required=False)
@click.option("-j", "--json", "as_json", is_flag=True, help="With OTHER, print the diagnostics as JSON.")
@config_id_option
def pair(file: str, other: str | None, as_json: bool, config_id: str | None) -> None:
    """Generate or check the configuration file of the peer node.

    With FILE alone, print the peer's file: states, priorities and the nodes' own addresses are swapped, and router_id gets a
    different number. Settings that you must review, and tracker weights that could never cause a failover, are reported on
    standard error.

    With OTHER, the peer's existing file, report settings that are inconsistent between the two files: virtual_router_id, version,
    authentication, addresses, intervals, unicast peers and TTLs, priorities, weights, connection sync and services.

    Exit 0 if there are no warnings or errors, 4 if a file cannot be read, and 5 if FILE and OTHER are inconsistent.
    """
    if other is not None:
        _compare(file, other, as_json, config_id)
    try:
        written = read_decoded_configuration(file)
        peer = generate_peer(written.text, file, read_included, collect_host_facts(file, config_id))
    except ConfigurationError as error:
        exit_unreadable(error)
    for diagnostic in peer.diagnostics.in_order():
        echo(render(diagnostic, {}) + "\n", err=True)
    if peer.suggested_directors:
        advice = "if both nodes run Relevo, add this to global_defs on both to reduce the failover time after a crash to 0.4 s"
        echo(f"note: {advice}:\n  {peer.suggested_directors}\n", err=True)
    echo(written.to_bytes(peer.text), nl=False)


def _compare(file: str, other: str, as_json: bool, config_id: str | None) -> NoReturn:
    nodes = []
    for name in (file, other):
        positions = PositionIndex()
        nodes.append(Node(name, compile_or_exit(name, config_id, positions), positions))
    diagnostics = check_pair(*nodes)
    ordered = diagnostics.in_order()
    if as_json:
        echo(json_of([diagnostic_as_dict(diagnostic) for diagnostic in ordered]))
    else:
        for diagnostic in ordered:
            echo(render(diagnostic, diagnostics.sources) + "\n", err=True)
        echo(f"{len(ordered)} issue{'s' * (len(ordered) != 1)} found" if ordered else "the files are consistent")
    sys.exit(exit_status(ordered))
