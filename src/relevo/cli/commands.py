"""The tree of commands. A new one is a module, and a row here.

The module is imported when its command is called. That is why the row repeats the first sentence of the command's help: ``relevo
--help`` lists the commands without importing their modules, which would take a second.

``STATUSES`` in ``scripts/man_pages.py`` has the exit statuses of all commands.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import Any

import click

from relevo import __version__

# Module, function, and what the command does. The order is that of the help.
COMMANDS = {
    "run": ("relevo.cli.run", "run", "Run the daemon."),
    "check": ("relevo.cli.check", "check", "Check a configuration file."),
    "config": ("relevo.cli.check", "config", "Show the compiled model of a configuration file."),
    "fmt": ("relevo.cli.fmt", "fmt", "Lay a configuration file out; its meaning and its comments stay."),
    "pair": ("relevo.cli.pair", "pair", "Print the configuration file of the other node."),
    "diff": ("relevo.cli.diff", "diff", "Show what two configuration files mean differently."),
    "explain": ("relevo.cli.explain", "explain", "Say why a node, a service or a server is as it is, or what a keyword means."),
    "digest": ("relevo.cli.digest", "digest", "Print the digests of pages, for HTTP_GET and SSL_GET."),
    "status": ("relevo.cli.status", "status", "Show which instances are master and which servers are up."),
    "top": ("relevo.cli.top.command", "top", "Show the servers live in the terminal."),
    "events": ("relevo.cli.events", "events", "Show what happened, and why; follow what happens."),
    "record": ("relevo.cli.record", "record", "Write what the node has heard and decided lately to a file."),
    "replay": ("relevo.cli.replay", "replay", "Show what a node decided in a recording, and why."),
    "connections": ("relevo.cli.connections", "connections", "List connections, or drop them."),
    "trace": ("relevo.cli.trace", "trace", "Say which server a connection would get, and why."),
    "ipvsadm": ("relevo.cli.ipvsadm", "ipvsadm", "Show and change the table of services with ipvsadm's commands."),
    "cluster": ("relevo.cli.cluster", "cluster", "Compare the directors that work at the same time."),
    "failover": ("relevo.cli.failover", "failover", "Hand a virtual router over to another node."),
    "server": ("relevo.cli.server", "server", "Drain a server, take it out of service, or change its weight."),
    "access": ("relevo.cli.access", "access", "Deny addresses and prefixes, or let them in always."),
    "alert": ("relevo.cli.alert", "alert", "Try whether mails arrive."),
    "sync": ("relevo.cli.sync", "sync", "Show the state of connection synchronisation."),
    "plan": ("relevo.cli.plan", "plan", "Say what a reload would do, and what it would break."),
    "reload": ("relevo.cli.reload", "reload", "Reload the configuration file."),
    "stop": ("relevo.cli.stop", "stop", "Stop the daemon gracefully."),
    "doctor": ("relevo.cli.doctor", "doctor", "Show which data planes work on this machine, and why others do not."),
    "exabgp": ("relevo.cli.exabgp", "exabgp", "Pass the routes of the daemon on to ExaBGP, which runs this."),
    "simulate": ("relevo.cli.simulate", "simulate", "Simulate failures: how long a cluster has no master, or two."),
    "lab": ("relevo.cli.lab", "lab", "Build the cluster of configuration files on this machine, and test it."),
}


class LazyGroup(click.Group):
    """A group whose commands are imported on use."""

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Run a command, or answer a shell that completes one."""
        if "_RELEVO_COMPLETE" in os.environ:
            from relevo.cli import shell_completion

            shell_completion.register()
        return super().main(*arguments, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names in the order of ``COMMANDS``, which is that of the help."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command and return it."""
        if cmd_name not in COMMANDS:
            return None
        module, name, _ = COMMANDS[cmd_name]
        command = getattr(import_module(module), name)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command that the arguments name. A misprint gets a suggestion."""
        # click's own suggestions, where it has any, come from `commands`, which stays empty here.
        if args and args[0] not in COMMANDS and not args[0].startswith("-"):
            from difflib import get_close_matches

            near = get_close_matches(args[0], COMMANDS)
            ctx.fail(f"No such command '{args[0]}'." + (f" Did you mean {' or '.join(near)}?" if near else ""))
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, _, text) in COMMANDS.items()])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(__version__, "-v", "--version", message="Relevo v%(version)s")
def relevo() -> None:
    """High-availability load balancing from keepalived.conf: VRRP, health checks, data planes."""


def run(words: list[str]) -> None:
    """Run the command that the words of a command line call, or say what is wrong with them."""
    try:
        relevo(words, standalone_mode=False)  # standalone, click ends the process itself, after ^C with 1 instead of 130
    except click.ClickException as error:
        if words[:1] == ["status"] and "--plugin" in words:  # the status of a wrong command, 2, would be read as critical
            from relevo.cli.nagios_plugin import unknown

            unknown(error.format_message())
        error.show()
        sys.exit(error.exit_code)
    except click.Abort:
        sys.exit(130)
