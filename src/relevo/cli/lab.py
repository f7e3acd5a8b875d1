"""``relevo lab``: the cluster of configuration files on this machine.

``up`` keeps it running for somebody who wants to look at it; ``drill`` takes it through the checks of an administrator, and ends.
Both make the same ``Cluster``, and ``relevo.lab`` says what that consists of. Results go to standard output, progress to standard
error.

A lab has processes, namespaces and addresses on this machine, which nothing but the end of the cluster's ``with`` block removes.
So whatever ends the command must pass through there, signals too.
"""

from __future__ import annotations

import contextlib
import gc
import signal
import sys
import threading
import time
from collections.abc import Iterator
from importlib.util import find_spec
from itertools import zip_longest
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click
import msgspec
from click.shell_completion import CompletionItem

from relevo.config import Severity, compile_text, render
from relevo.daemon.config.configuration import compile_file, flat_text
from relevo.errors import LabError
from relevo.lab.backends import choose_stage
from relevo.lab.cluster import Cluster
from relevo.lab.dashboards import Dashboards
from relevo.lab.drill import Drill, Outcome
from relevo.lab.sanitise_config import seal
from relevo.lab.servers import nginx
from relevo.lab.topology import plan

if TYPE_CHECKING:
    from rich.console import Console

LIBRARIES: Final = ("aiosmtpd", "pyroute2", "rich")
"""The extra ``lab`` of the distribution. They are imported on use: help, completion and the manual work without them."""


class _DefaultUp(click.Group):
    """``relevo lab FILES`` means ``relevo lab up FILES``."""

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] not in self.commands:
            args = ["up", *args]
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        return super().shell_complete(ctx, incomplete) or [CompletionItem(incomplete, type="file")]


@click.group(cls=_DefaultUp, no_args_is_help=True)
def lab() -> None:
    """Build the cluster of FILES (one director each) with its servers and a client. Nothing is left behind."""
    gc.enable()  # main() turned it off, for commands that end soon


_files = click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False))
_stage = click.option(
    "--stage",
    type=click.Choice(["auto", "namespaces", "loopback"]),
    default="auto",
    show_default=True,
    help="What the machines are made of.",
)
_speed_up = click.option(
    "--speed-up",
    "--hurry",
    "speed_up",
    type=click.FloatRange(1, 100),
    default=1.0,
    help="Divide delay_loop and persistence_timeout by this (--hurry is the former name).",
)
_config_ids = click.option(
    "-i", "--config-id", "config_ids", multiple=True, metavar="ID", help="For @ID lines: once for each file, in their order."
)


@lab.command()
@_files
@_stage
@_speed_up
@click.option("--web", is_flag=True, help="With the dashboards of the directors, for a browser on this machine.")
@_config_ids
def up(files: tuple[str, ...], stage: str, speed_up: float, web: bool, config_ids: tuple[str, ...]) -> None:
    """Start the cluster and keep it running until Ctrl-C."""
    _require_libraries()
    console = _progress_console()
    ended = _end_on_signals()
    with contextlib.suppress(KeyboardInterrupt), _plan_cluster(files, config_ids, stage, speed_up, console, web=web) as cluster:
        cluster.start_servers()
        for director in cluster.topology.directors:
            cluster.start_director(director)
        for host in cluster.topology.hosts():
            services = " ".join(f"{service.kind}:{service.port}" for service in host.services)
            click.echo(f"{host.name:<14} {host.address:<16} {services}")
        for director in cluster.topology.directors:
            click.echo(f"relevo status --run-dir {cluster.run_dir(director)}")
        if web:
            for name, address in Dashboards(cluster.stage, cluster.topology.directors).addresses.items():
                click.echo(f"dashboard of {name}: {address}")
        console.print("Ctrl-C removes it.")
        while not ended.is_set():
            time.sleep(1.0)
    console.print("Removed.")


@lab.command()
@_files
@_stage
@_speed_up
@click.option("-j", "--json", "as_json", is_flag=True, help="Outcomes as JSON.")
@click.option("--details", is_flag=True, help="Also show the table of services and the subjects of the mails.")
@click.option("--keep-logs", type=click.Path(file_okay=False), help="Copy the directors' logs to this folder.")
@_config_ids
def drill(
    files: tuple[str, ...],
    stage: str,
    speed_up: float,
    as_json: bool,
    details: bool,
    keep_logs: str | None,
    config_ids: tuple[str, ...],
) -> None:
    """Run an administrator's checks on the cluster; exit 1 when one of them fails."""
    _require_libraries()
    console = _progress_console()
    _end_on_signals()
    begun = time.monotonic()
    if keep_logs:
        _make_log_folder(keep_logs)
    try:
        with _plan_cluster(files, config_ids, stage, speed_up, console) as cluster:
            outcomes = list(_drill(cluster, console))
            if keep_logs:
                _keep_logs(cluster, keep_logs)
    except KeyboardInterrupt:
        console.print("Interrupted; the lab is removed.")
        sys.exit(130)
    passed = sum(outcome.passed for outcome in outcomes)
    if as_json:
        click.echo(msgspec.json.encode([_json_fields(outcome) for outcome in outcomes]))
    else:
        _show(outcomes, details)
        click.echo(f"{passed} of {len(outcomes)} steps passed in {time.monotonic() - begun:.0f} s")
    sys.exit(0 if passed == len(outcomes) else 1)


def _drill(cluster: Cluster, console: Console) -> Iterator[Outcome]:
    """Run the steps and show progress: a line for each step, and on a terminal a live line below them."""
    from rich.markup import escape

    with console.status("") if console.is_terminal else contextlib.nullcontext() as status:
        for outcome in Drill(cluster, status.update if status else lambda _: None).run():
            mark = "[green]ok[/]    " if outcome.passed else "[red]FAILED[/]"
            console.print(f"{mark} {outcome.seconds:6.1f} s  {escape(outcome.name)}", highlight=False)
            console.print(f"                 {outcome.measured}", style="dim", highlight=False, markup=False)
            yield outcome


def _make_log_folder(folder: str) -> None:
    """Make the folder before the drill: an error after it would cost its outcomes."""
    try:
        Path(folder).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise LabError(f"cannot keep logs in {folder}: {error.strerror}") from error


def _keep_logs(cluster: Cluster, folder: str) -> None:
    for director in cluster.topology.directors:
        (Path(folder) / f"{director.name}.log").write_text(cluster.log_text(director), encoding="utf-8")


def _show(outcomes: list[Outcome], details: bool) -> None:
    from rich.console import Console
    from rich.markup import escape
    from rich.table import Table

    table = Table("", "step", "measured", "s", box=None, pad_edge=False, header_style="bold")
    for outcome in outcomes:
        mark = "[green]ok[/]" if outcome.passed else "[red]FAILED[/]"
        # To rich, an IPv6 address in brackets is markup.
        table.add_row(mark, escape(outcome.name), escape(outcome.measured), f"{outcome.seconds:.1f}")
    console = Console() if sys.stdout.isatty() else Console(width=160)  # rich breaks lines after 80 characters in a file too
    console.print(table)
    for outcome in outcomes:
        if details and outcome.detail:
            click.echo(f"\n{outcome.name}:\n{outcome.detail}")


def _json_fields(outcome: Outcome) -> dict[str, Any]:
    return {
        "step": outcome.name,
        "passed": outcome.passed,
        "measured": outcome.measured,
        "seconds": round(outcome.seconds, 3),
        "detail": outcome.detail,
    }


def _plan_cluster(
    files: tuple[str, ...], config_ids: tuple[str, ...], stage: str, speed_up: float, console: Console, *, web: bool = False
) -> Cluster:
    """Return the cluster of the files, which is not started yet, and say how it differs from real machines."""
    if len(config_ids) > len(files):
        raise click.UsageError("there are more ids than files")
    nodes: list[tuple[str, str | None]] = list(zip_longest(files, config_ids))
    for file, config_id in nodes:
        compiled = compile_file(file, config_id)
        for finding in compiled.findings.in_order():
            if finding.severity not in (Severity.NOTE, Severity.WARNING):
                console.print(render(finding, compiled.sources), style="red", markup=False, highlight=False)
    chosen = choose_stage(stage)
    console.print(f"Stage: {chosen.description}.", highlight=False)
    if nginx() is None:
        console.print("nginx is not installed: the web servers are Relevo's own small one.", highlight=False)
    if speed_up != 1.0:
        console.print(f"Sped up: check intervals and persistence are divided by {speed_up:g}.", highlight=False)
    own_network = chosen.name != "loopback"
    sealed = [seal(flat_text(file, config_id), own_network=own_network) for file, config_id in nodes]
    if left_out := sorted({keyword for copy in sealed for keyword in copy.left_out}):
        console.print(f"Left out, so that nothing reaches beyond the lab: {', '.join(left_out)}.", highlight=False)
    topology = plan([(file, compile_text(copy.text, file).configuration) for file, copy in zip(files, sealed, strict=True)])
    for director, (_, config_id), copy in zip(topology.directors, nodes, sealed, strict=True):
        director.config_id, director.text = config_id, copy.text
    return Cluster(topology, chosen, speed_up=speed_up, web=web)


def _require_libraries() -> None:
    """Say what to install before anything is built, not in the middle of a drill."""
    if missing := [library for library in LIBRARIES if find_spec(library) is None]:
        hint = "install Relevo with them, in its clone: pip install '.[lab]' (or pipx install --force, or uv tool install)"
        raise LabError(f"the lab needs libraries that are not installed: {', '.join(missing)}", hint=hint)


def _progress_console() -> Console:
    from rich.console import Console

    return Console(stderr=True, soft_wrap=True)


def _end_on_signals() -> threading.Event:
    """Handle SIGTERM and SIGHUP like Ctrl-C, so that the lab is removed; the event says that one of them came.

    Python drops an exception that is raised in a destructor, and then the event is all that is left of a signal.
    """
    ended = threading.Event()

    def unwind(number: int, frame: FrameType | None) -> NoReturn:
        ended.set()
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        # A script's shell has what it starts in the background ignore SIGINT: ^C is not meant for it.
        if number is not signal.SIGINT or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, unwind)
    return ended
