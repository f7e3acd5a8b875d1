"""Where ``relevo-keepalived`` begins. ``command`` has what it does, and takes long to import."""

from relevo.host.processes import early_signals


def main() -> None:
    """Run keepalived's command line."""
    early_signals.remember()
    from relevo.compat.keepalived import command

    command.main()
