"""``relevo run``: starts the daemon.

This module runs in a child of the process that becomes the daemon (``relevo.daemon.launch``). It parses the options, compiles the
file, prints the diagnostics and passes the result to its parent, so the daemon loads neither click nor the compiler.
"""

from __future__ import annotations

import sys
from typing import Final

import click

from relevo.cli.options import PATH, config_id_option, run_dir_option
from relevo.cli.output import echo, echo_error
from relevo.daemon.config.reader_process import load_in_child
from relevo.daemon.launch import Start, send_to_daemon
from relevo.daemon.options import Options
from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.run_dir import runtime_directory
from relevo.host.files.state_dir import fallback_warnings, state_directory

EXIT_NO_CONFIGURATION: Final = 6
"""keepalived's exit status for a file that cannot be read (lib/scheduler.h)."""


@click.command()
@click.option("-f", "--file", type=PATH, default=DEFAULT_CONFIGURATION, show_default=True, help="Configuration file.")
@run_dir_option
@click.option(
    "--state-dir",
    type=PATH,
    help="Directory for persistent state [default: $RELEVO_STATE_DIR, else /var/lib/relevo or a per-user directory].",
)
@click.option("-l", "--log-console", is_flag=True, help="Log to standard error instead of syslog.")
@click.option(
    "--strict",
    is_flag=True,
    help="Refuse a configuration with errors or warnings.",
)
@config_id_option
def run(file: str, run_dir: str | None, state_dir: str | None, log_console: bool, strict: bool, config_id: str | None) -> None:
    """Run the daemon in the foreground. SIGHUP reloads the file, SIGTERM stops gracefully."""
    loaded = load_in_child(file, config_id, strict=strict)
    if loaded.error:
        echo_error(ConfigurationError(loaded.error, hint=loaded.hint))
        sys.exit(EXIT_NO_CONFIGURATION)
    for diagnostic in loaded.rendered:
        echo(diagnostic, err=True)
    runtime = runtime_directory(run_dir)
    options = Options(
        file,
        runtime,
        state_directory(state_dir, runtime),
        console=log_console or sys.stderr.isatty(),  # started interactively
        strict=strict,
        ignored_errors=loaded.ignored_errors,
        harmful_settings=loaded.harmful_settings,
        fatal_error=loaded.blocking,
        config_id=config_id,
        notes=fallback_warnings(state_dir),
    )
    if loaded.blocking:
        from relevo.daemon.config.rejected_file import was_rejected  # it imports asyncio

        if not was_rejected(options, loaded):
            echo(f"relevo: not started: {loaded.blocking}", err=True)
            sys.exit(loaded.status)
    send_to_daemon(Start(options, loaded.configuration, texts=loaded.texts))
