"""``relevo lab``: builds a test cluster on this host from configuration files.

``up`` keeps the cluster running for manual tests with ``exec``; ``drill`` runs the acceptance tests on it and exits. Both create
the same ``Cluster``, which ``relevo.lab`` describes. Results go to standard output, progress to standard error.

A lab creates processes, namespaces and addresses that are removed only when the cluster's ``with`` block exits. Every exit path,
including signals, must therefore unwind that block.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click
import msgspec
from click.shell_completion import CompletionItem

from relevo.config import Severity, compile_text, render
from relevo.daemon.config.compile_file import compile_file, flat_text
from relevo.errors import LabError
from relevo.lab.backends import choose_backend
from relevo.lab.client import Client, Prober
from relevo.lab.cluster import Cluster
from relevo.lab.dashboards import Dashboards
from relevo.lab.drill import Drill, StepResult
from relevo.lab.run_in_host import enter_host, find_lab, hosts_published
from relevo.lab.sanitise_config import sanitise
from relevo.lab.servers import nginx
from relevo.lab.steps.expectations import Expectations
from relevo.lab.topology import plan_topology
from relevo.model import Configuration

if TYPE_CHECKING:
    from rich.console import Console

DEMO_RATE: Final = 10
"""Requests per second that ``up --web`` sends to each service."""
DEMO_SERVICES: Final = 10
"""Number of services that receive these requests. The limit keeps the load light with a large configuration."""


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
    """Build a test cluster on this host from configuration files.

    The lab runs one node per file, the real servers and a client. Everything is removed on exit.
    """
    gc.enable()  # main() disables it for short-lived commands


_files = click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False))
_backend = click.option(
    "--backend",
    type=click.Choice(["auto", "namespaces", "loopback"]),
    default="auto",
    show_default=True,
    help="Lab backend: run the hosts in network namespaces or on loopback addresses.",
)
_speed_up = click.option(
    "--speed-up",
    type=click.FloatRange(1, 100),
    default=1.0,
    help="Divide delay_loop and persistence_timeout by this factor.",
)
_config_ids = click.option(
    "-i",
    "--config-id",
    "config_ids",
    multiple=True,
    metavar="ID",
    help="Configuration ID that selects @ID lines; repeat once per file, in order.",
)


@lab.command()
@_files
@_backend
@_speed_up
@click.option("--web", is_flag=True, help="Serve each node's dashboard to a browser on this host, and generate light traffic.")
@_config_ids
def up(files: tuple[str, ...], backend: str, speed_up: float, web: bool, config_ids: tuple[str, ...]) -> None:
    """Start the cluster and keep it running until Ctrl-C."""
    console = _progress_console()
    interrupted = _unwind_on_signals()
    with contextlib.suppress(KeyboardInterrupt), _plan_cluster(files, config_ids, backend, speed_up, console, web=web) as cluster:
        cluster.start_servers()
        for director in cluster.topology.directors:
            cluster.start_director(director)
        with hosts_published(cluster), _demo_traffic(cluster, console) if web else contextlib.nullcontext():
            _print_hosts(cluster, console)
            console.print("Press Ctrl-C to stop and remove the lab.")
            while not interrupted.is_set():
                time.sleep(1.0)
    console.print("The lab has been removed.")


def _print_hosts(cluster: Cluster, console: Console) -> None:
    """Print the hosts, and the commands and addresses with which to reach them."""
    for host in cluster.topology.hosts():
        services = " ".join(f"{service.kind}:{service.port}" for service in host.services)
        click.echo(f"{host.name:<14} {host.address:<16} {services}")
    for director in cluster.topology.directors:
        click.echo(f"relevo status --run-dir {cluster.run_dir(director)}")
    if cluster.web:
        click.echo(f"token for the dashboards: {cluster.web_token()}")
        for name, address in Dashboards(cluster.backend, cluster.topology.directors).addresses.items():
            click.echo(f"dashboard of {name}: {address}")
    expectations = Expectations(cluster)
    for service in expectations.tested_services()[:1]:
        command = f"relevo lab exec client curl http://{expectations.lab_endpoint(service.endpoint)}/"
        console.print(f"To send a request, run in another terminal: {command}", highlight=False, markup=False)


@lab.command("exec", context_settings={"allow_interspersed_args": False})
@click.option(
    "--lab",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory of the lab, if several labs are running.",
)
@click.argument("host")
@click.argument("command", nargs=-1, required=True)
def exec_(directory: Path | None, host: str, command: tuple[str, ...]) -> None:
    """Run a command in a host of a running lab.

    HOST is a name that relevo lab up has printed, such as client or director-1. COMMAND uses the network of that host, but the
    files and processes of this one. On a director, relevo commands address the daemon of that director.

    Exit with the status of COMMAND, 126 if it cannot be executed, and 127 if it is not found.
    """
    program, *arguments = command[1:] if command[0] == "--" and command[1:] else command
    enter_host(find_lab(directory), host)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(program, [program, *arguments])
    except (OSError, ValueError) as error:  # the latter is for an empty name
        click.echo(f"relevo: cannot run '{program}': {getattr(error, 'strerror', None) or error}", err=True)
        sys.exit(127 if isinstance(error, FileNotFoundError) else 126)


@contextlib.contextmanager
def _demo_traffic(cluster: Cluster, console: Console) -> Iterator[None]:
    """Send requests to the services for the duration of the context, so that the dashboards show traffic."""
    expectations, client = Expectations(cluster), Client(cluster.backend, cluster.topology.client)
    endpoints = [expectations.lab_endpoint(service.endpoint) for service in expectations.tested_services()[:DEMO_SERVICES]]
    with contextlib.ExitStack() as probers:
        for endpoint in endpoints:
            probers.enter_context(Prober(client, endpoint, 1 / DEMO_RATE, records=False).running())
            console.print(f"The client sends {DEMO_RATE} requests per second to {endpoint}.", highlight=False, markup=False)
        yield


@lab.command()
@_files
@_backend
@_speed_up
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the results as JSON.")
@click.option("--details", is_flag=True, help="Also show the virtual server table and the subjects of the email alerts.")
@click.option("--keep-logs", type=click.Path(file_okay=False), help="Copy the nodes' logs to this directory.")
@_config_ids
def drill(
    files: tuple[str, ...],
    backend: str,
    speed_up: float,
    as_json: bool,
    details: bool,
    keep_logs: str | None,
    config_ids: tuple[str, ...],
) -> None:
    """Run load balancing and failover tests on the cluster. Exit 1 if a test fails."""
    console = _progress_console()
    _unwind_on_signals()
    started_at = time.monotonic()
    if keep_logs:
        _make_log_directory(keep_logs)
    try:
        with _plan_cluster(files, config_ids, backend, speed_up, console, keeps_limits=False) as cluster:
            outcomes = list(_drill(cluster, console))
            if keep_logs:
                _keep_logs(cluster, keep_logs)
    except KeyboardInterrupt:
        console.print("Interrupted; the lab has been removed.")
        sys.exit(130)
    passed = sum(outcome.passed for outcome in outcomes)
    if as_json:
        click.echo(msgspec.json.encode([_json_fields(outcome) for outcome in outcomes]))
    else:
        _show(outcomes, details)
        click.echo(f"{passed} of {len(outcomes)} steps passed in {time.monotonic() - started_at:.0f} s")
    sys.exit(0 if passed == len(outcomes) else 1)


def _drill(cluster: Cluster, console: Console) -> Iterator[StepResult]:
    """Run the steps and show progress: a line for each step, and on a terminal a live line below them."""
    from rich.markup import escape

    with console.status("") if console.is_terminal else contextlib.nullcontext() as status:
        for outcome in Drill(cluster, status.update if status else lambda _: None).run():
            mark = "[green]ok[/]    " if outcome.passed else "[red]FAILED[/]"
            console.print(f"{mark} {outcome.seconds:6.1f} s  {escape(outcome.name)}", highlight=False)
            console.print(f"                 {outcome.measured}", style="dim", highlight=False, markup=False)
            yield outcome


def _make_log_directory(directory: str) -> None:
    """Create the directory before the drill, because a later error would discard the results."""
    try:
        Path(directory).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise LabError(f"cannot create log directory {directory}: {error.strerror}") from error


def _keep_logs(cluster: Cluster, directory: str) -> None:
    for director in cluster.topology.directors:
        (Path(directory) / f"{director.name}.log").write_text(cluster.log_text(director), encoding="utf-8")


def _show(outcomes: list[StepResult], details: bool) -> None:
    from rich.console import Console
    from rich.markup import escape
    from rich.table import Table

    table = Table("", "step", "result", "seconds", box=None, pad_edge=False, header_style="bold")
    for outcome in outcomes:
        mark = "[green]ok[/]" if outcome.passed else "[red]FAILED[/]"
        # rich would parse an IPv6 address in brackets as markup.
        table.add_row(mark, escape(outcome.name), escape(outcome.measured), f"{outcome.seconds:.1f}")
    console = Console() if sys.stdout.isatty() else Console(width=160)  # rich wraps at 80 columns even when writing to a file
    console.print(table)
    for outcome in outcomes:
        if details and outcome.detail:
            click.echo(f"\n{outcome.name}:\n{outcome.detail}")


def _json_fields(outcome: StepResult) -> dict[str, Any]:
    return {
        "step": outcome.name,
        "passed": outcome.passed,
        "measured": outcome.measured,
        "seconds": round(outcome.seconds, 3),
        "detail": outcome.detail,
    }


def _plan_cluster(
    files: tuple[str, ...],
    config_ids: tuple[str, ...],
    backend: str,
    speed_up: float,
    console: Console,
    *,
    web: bool = False,
    keeps_limits: bool = True,
) -> Cluster:
    """Return the cluster for these files without starting it, and print how it differs from a real deployment."""
    if len(config_ids) > len(files):
        raise click.UsageError("there are more --config-id options than files")
    nodes: list[tuple[str, str | None]] = list(zip_longest(files, config_ids))
    for file, config_id in nodes:
        compiled = compile_file(file, config_id)
        for diagnostic in compiled.diagnostics.in_order():
            if diagnostic.severity not in (Severity.NOTE, Severity.WARNING):
                console.print(render(diagnostic, compiled.sources), style="red", markup=False, highlight=False)
    chosen = choose_backend(backend)
    if nginx() is None:
        console.print("nginx is not installed; using Relevo's built-in web server instead.", highlight=False)
    if speed_up != 1.0:
        console.print(f"Speed-up: check intervals and persistence timeouts are divided by {speed_up:g}.", highlight=False)
    own_network = chosen.name != "loopback"
    sanitised = [
        sanitise(flat_text(file, config_id), has_namespace=own_network, keeps_limits=keeps_limits) for file, config_id in nodes
    ]
    if ignored := sorted({keyword for copy in sanitised for keyword in copy.removed}):
        console.print(f"Keywords ignored to keep the lab isolated: {', '.join(ignored)}.", highlight=False)
    topology = plan_topology(
        [(file, compile_text(copy.text, file).configuration) for file, copy in zip(files, sanitised, strict=True)]
    )
    for director, (_, config_id), copy in zip(topology.directors, nodes, sanitised, strict=True):
        director.config_id, director.text = config_id, copy.text
        director.missing_keys = _missing_keys(director.model)
    if missing := sorted({path for director in topology.directors for path in director.missing_keys}):
        console.print(f"A generated key replaces unreadable key files: {', '.join(missing)}.", highlight=False, markup=False)
    cluster = Cluster(topology, chosen, speed_up=speed_up, web=web)
    console.print(f"Lab backend: {chosen.description}.", highlight=False, markup=False)  # now it includes the networks
    return cluster


def _missing_keys(model: Configuration) -> frozenset[str]:
    """Return the key files that cannot be read. A test host usually does not have the keys of the real cluster."""
    paths = (*model.key_files().values(), *model.advert_key_files(), model.bgp.key_file if model.bgp else "")
    return frozenset(path for path in paths if path and not os.access(path, os.R_OK))


def _progress_console() -> Console:
    from rich.console import Console

    return Console(stderr=True, soft_wrap=True)


def _unwind_on_signals() -> threading.Event:
    """Handle SIGTERM and SIGHUP like Ctrl-C, so that the lab is removed. Return an event that any of these signals sets.

    Python discards an exception that is raised in a destructor; the event is then the only record of the signal.
    """
    interrupted = threading.Event()

    def unwind(number: int, frame: FrameType | None) -> NoReturn:
        interrupted.set()
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        # A non-interactive shell starts background jobs with SIGINT ignored; keep it that way.
        if number is not signal.SIGINT or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, unwind)
    return interrupted
