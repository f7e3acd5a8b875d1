"""The table of commands. To add a command, write a module and add a row here.

A module is imported only when its command runs. Each row repeats the first sentence of the command's help, so that ``relevo
--help`` can list the commands without importing their modules, which would take a second.

``STATUSES`` in ``scripts/man_pages.py`` lists the exit statuses of all commands.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import Any

import click

from relevo import __version__

# Module, function and summary, in the groups and the order of the help.
GROUPS = {
    "Set up and run": {
        "init": ("relevo.cli.setup.command", "init", "Set up the first node of a new cluster."),
        "join": ("relevo.cli.setup.command", "join", "Set up another node with the token of relevo init."),
        "doctor": ("relevo.cli.doctor.command", "doctor", "Check which data planes and features work on this host."),
        "run": ("relevo.cli.run", "run", "Run the daemon in the foreground."),
        "stop": ("relevo.cli.stop", "stop", "Stop the daemon gracefully."),
    },
    "Observe": {
        "status": ("relevo.cli.status", "status", "Show the node's health, VRRP instances and servers."),
        "top": ("relevo.cli.top.command", "top", "Monitor the real servers interactively."),
        "explain": ("relevo.cli.explain", "explain", "Explain the state of an instance or server, or describe a keyword."),
        "events": ("relevo.cli.events", "events", "Show or follow the event log."),
        "cluster": ("relevo.cli.cluster", "cluster", "Compare the nodes of the cluster."),
        "sync": ("relevo.cli.sync", "sync", "Show the state of connection sync."),
        "connections": ("relevo.cli.connections", "connections", "List or drop entries of the connection table."),
        "trace": ("relevo.cli.trace", "trace", "Show which real server would receive a connection, and why."),
    },
    "Operate": {
        "plan": ("relevo.cli.reload.plan", "plan", "Preview a reload and its impact on clients (dry run)."),
        "reload": ("relevo.cli.reload.command", "reload", "Reload the configuration file, or roll back the last reload."),
        "failover": ("relevo.cli.failover", "failover", "Move a VRRP instance to another node (planned failover)."),
        "server": ("relevo.cli.server", "server", "Drain a real server, put it in maintenance or override its weight."),
        "access": ("relevo.cli.access", "access", "Block or allow client addresses and prefixes (access control list)."),
        "alert": ("relevo.cli.alert", "alert", "Test email and webhook alerts."),
    },
    "Work with configuration files": {
        "check": ("relevo.cli.check", "check", "Validate a configuration file."),
        "config": ("relevo.cli.check", "config", "Print the compiled configuration as JSON."),
        "fmt": ("relevo.cli.fmt", "fmt", "Format a configuration file."),
        "pair": ("relevo.cli.pair", "pair", "Generate or check the configuration file of the peer node."),
        "diff": ("relevo.cli.diff", "diff", "Compare the settings of two configuration files."),
        "digest": ("relevo.cli.digest", "digest", "Print the MD5 digest of a URL for HTTP_GET and SSL_GET (genhash)."),
    },
    "Test and debug": {
        "lab": ("relevo.cli.lab", "lab", "Build a test cluster on this host from configuration files."),
        "simulate": ("relevo.cli.simulate", "simulate", "Simulate failures and report failover and split-brain times."),
        "record": ("relevo.cli.record", "record", "Save the node's recent inputs and decisions to a file."),
        "replay": ("relevo.cli.replay", "replay", "Replay a recording and show the node's decisions."),
    },
    "Interfaces for other programs": {
        "ipvsadm": ("relevo.cli.ipvsadm", "ipvsadm", "List or edit the virtual server table with ipvsadm's options."),
        "exabgp": ("relevo.cli.exabgp", "exabgp", "Relay the daemon's BGP routes to ExaBGP."),
    },
}
COMMANDS = {name: row for rows in GROUPS.values() for name, row in rows.items()}

# Words that users expect to be commands, and what to type instead.
EQUIVALENTS = {
    "drain": "relevo server SERVICE SERVER drain",
    "maint": "relevo server SERVICE SERVER maint",
    "rollback": "relevo reload --rollback",
    "version": "relevo --version",
    "help": "relevo --help",
}


class LazyGroup(click.Group):
    """A group whose commands are imported on use."""

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Run a command, or handle a shell completion request."""
        if "_RELEVO_COMPLETE" in os.environ:
            from relevo.cli import shell_word_splitting

            shell_word_splitting.register()
        return super().main(*arguments, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names in the order of ``COMMANDS``, which is that of the help."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, name, _ = COMMANDS[cmd_name]
        command = getattr(import_module(module), name)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command that the arguments name, or fail with a suggestion for a typo."""
        if args and args[0] in EQUIVALENTS:
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{EQUIVALENTS[args[0]]}'?")
        # click's own suggestions are based on `commands`, which is empty here.
        if args and args[0] not in COMMANDS and not args[0].startswith("-"):
            from difflib import get_close_matches

            near = get_close_matches(args[0], COMMANDS)
            ctx.fail(f"No such command '{args[0]}'." + (f" Did you mean {' or '.join(near)}?" if near else ""))
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        width = max(map(len, COMMANDS))
        for title, rows in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, (_, _, text) in rows.items()])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(__version__, "-v", "--version", message="Relevo v%(version)s")
def relevo() -> None:
    """Layer-4 load balancer with VRRP failover and health checks, configured by keepalived.conf."""


def run(words: list[str]) -> None:
    """Run a command line, or print a usage error."""
    try:
        relevo(words, standalone_mode=False)  # in standalone mode, click exits with 1 instead of 130 after Ctrl-C
    except click.ClickException as error:
        if words[:1] == ["status"] and "--plugin" in words:  # Nagios would read the usage status, 2, as CRITICAL
            from relevo.cli.nagios_plugin import exit_unknown

            exit_unknown(error.format_message())
        error.show()
        sys.exit(error.exit_code)
    except click.Abort:
        sys.exit(130)
