"""``relevo exabgp``: the ExaBGP API process that relays the daemon's routes."""

from __future__ import annotations

import contextlib

import click

from relevo.cli.options import PATH
from relevo.model.bgp import DEFAULT_CONTROL_PATHS, RoutingDaemon
from relevo.speakers.exabgp_process import relay


@click.command()
@click.option(
    "--socket",
    "path",
    type=PATH,
    default=DEFAULT_CONTROL_PATHS[RoutingDaemon.EXABGP],
    show_default=True,
    help="The daemon's socket; must match `control` in the bgp block.",
)
def exabgp(path: str) -> None:
    """Relay the daemon's BGP routes to ExaBGP. ExaBGP starts this command as an API process.

    Add to exabgp.conf: process relevo { run /usr/sbin/relevo exabgp; encoder text; }
    Add to each neighbor: api { processes [ relevo ]; }

    When the daemon exits, its routes are withdrawn.
    """
    with contextlib.suppress(KeyboardInterrupt, BrokenPipeError):  # ExaBGP has exited, or Ctrl-C was pressed in its terminal
        relay(path)
