"""The entry point of ``relevo-keepalived``. The implementation is in ``command``, which is slow to import."""

import gc

from relevo.host.processes import early_signals


def main() -> None:
    early_signals.defer()
    gc.disable()  # until the daemon has started, as in ``cli.main``
    from relevo.compat.keepalived import command

    command.main()
