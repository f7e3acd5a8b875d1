"""``relevo run``, with every process making all sandbox escape attempts as soon as it has dropped its privileges.

Results go to standard error. Environment variables give the directory of ``tests.sandbox_escape_attempts.files_in`` and the PID
of the target process.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

from relevo import config
from relevo.cli.main import main
from relevo.daemon import balancer, launch, mail, proxy, vrrp
from relevo.daemon.config.compiler_process import COMPILER
from relevo.daemon.sandbox import Role
from tests.sandbox_escape_attempts import attempts

DIRECTORY = Path(os.environ["INTRUDER_FOLDER"])
VICTIM = int(os.environ["INTRUDER_VICTIM"])
PLANE = os.environ["INTRUDER_PLANE"]


def attempt_escapes(role: Role) -> None:
    files = {name: DIRECTORY / name for name in ("secret", "open", "program")}
    for achieved in attempts(role, {**files, "directory": DIRECTORY}, VICTIM):
        sys.stderr.write(f"INTRUDER in {role.name}: {achieved}\n")
    sys.stderr.write(f"INTRUDER in {role.name} has tried\n")


def attempt_before(owner: Any, name: str, role: Role) -> None:
    """Patch ``owner.name`` to make the escape attempts before it runs."""
    real = getattr(owner, name)

    def patched(*arguments: Any, **named: Any) -> Any:
        attempt_escapes(role)
        return real(*arguments, **named)

    setattr(owner, name, patched)


def patch_workers() -> None:
    """Patch the workers. They are imported here because only the daemon process imports them."""
    from relevo.daemon.balancer.worker import BalancerWorker
    from relevo.daemon.mail.worker import Mailer
    from relevo.daemon.vrrp.worker import VrrpWorker
    from relevo.planes.proxy import worker

    attempt_before(VrrpWorker, "run", vrrp.ROLE)
    attempt_before(BalancerWorker, "run", balancer.ROLES[PLANE])
    attempt_before(Mailer, "run", mail.ROLE)
    attempt_before(worker, "serve", proxy.ROLE)


attempt_before(config, "compile_text", COMPILER)
become = launch._become_daemon


def become_patched_daemon(*arguments: Any) -> None:
    patch_workers()
    become(*arguments)


launch._become_daemon = become_patched_daemon  # type: ignore[assignment]
main()
