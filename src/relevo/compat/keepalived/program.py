"""The entry point of ``relevo-keepalived``. The implementation is in ``command``, which is slow to import."""

from relevo.host.processes import early_signals


def main() -> None:
    early_signals.defer()
    from relevo.compat.keepalived import command

    command.main()
