"""``relevo exabgp``: what ExaBGP runs, so that the daemon can tell it routes."""

from __future__ import annotations

import contextlib

import click

from relevo.cli.options import PATH
from relevo.model.bgp import CONTROLS, RoutingDaemon
from relevo.speakers.exabgp_process import relay


@click.command()
@click.option(
    "--socket", "path", type=PATH, default=CONTROLS[RoutingDaemon.EXABGP], show_default=True, help="`control` of the bgp block."
)
def exabgp(path: str) -> None:
    """Pass routes of the running daemon on to ExaBGP, which runs this as a process of its own.

    Write into exabgp.conf: process relevo { run /usr/sbin/relevo exabgp; encoder text; }

    In each neighbor: api { processes [ relevo ]; }
    When the daemon ends, its routes are withdrawn.
    """
    with contextlib.suppress(KeyboardInterrupt, BrokenPipeError):  # ExaBGP has ended, or somebody presses ^C in its terminal
        relay(path)
