"""Nodes that have their configuration at the same path, and reach each other with ssh, as ``relevo reload --copy`` requires."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from tests.support.daemon import LIMIT_S
from tests.support.network import PATH
from tests.support.site import Node, Site
from tests.support.waiting import wait_until


class SharedFileNode(Node):
    """``file`` is the path at which the node's programs see its configuration. The test uses ``own_file``."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.file = self.directory.parent / "etc" / "keepalived.conf"
        self.file.parent.mkdir(exist_ok=True)
        self.own_file("conf.d").mkdir(parents=True)
        script = 'mount --bind "$0" "$1" && shift && exec "$@"'
        self.with_own_files = ("unshare", "--mount", "sh", "-c", script, str(self.own_file("")), str(self.file.parent))
        self.program = (*self.with_own_files, *self.program)

    def own_file(self, name: str = "keepalived.conf") -> Path:
        return self.directory / "etc" / name

    def start(self) -> None:
        super().start("-i", self.name)

    def begin_reload(self, *options: str) -> subprocess.Popen[str]:
        """The command finds the ``ssh`` of ``start_sshd`` in the directory of the site."""
        return self.begin_command("reload", *options, env=os.environ | {"PATH": f"{self.directory.parent}:{PATH}"})

    def reload(self, *options: str, status: int | None = 0) -> str:
        """Return both output streams. With ``status=None``, the command may exit with any status."""
        command = self.begin_reload(*options)
        output, _ = command.communicate(timeout=2 * LIMIT_S)
        assert status in (None, command.returncode), output
        return output


def start_sshd(site: Site, path: Path | None = None) -> None:
    """Start an SSH server on each node. The ``ssh`` of ``reload`` uses only the keys of this test.

    ``path`` is a directory in which its shells search for commands first.
    """
    key, wrapper = site.directory / "ssh-key", site.directory / "ssh"
    site.switch.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
    known = site.directory / "known-hosts"
    known.write_text(f"{','.join(node.address for node in site.nodes)} {Path(f'{key}.pub').read_text()}")
    options = f"-F none -i {key} -o UserKnownHostsFile={known} -o BatchMode=yes -o IdentityAgent=none"
    wrapper.write_text(f'#!/bin/sh\nexec {shutil.which("ssh", path=PATH)} {options} "$@"\n')
    wrapper.chmod(0o755)
    Path("/run/sshd").mkdir(exist_ok=True)
    settings = f"-D -q -f /dev/null -h {key} -o AuthorizedKeysFile={key}.pub -o StrictModes=no -o PidFile=none".split()
    for node in site.nodes:
        own_daemon = f"SetEnv=RELEVO_RUN_DIR={node.run_dir}" + (f" PATH={path}:{PATH}" if path else "")
        node.host.start([*node.with_own_files, str(shutil.which("sshd", path=PATH)), *settings, "-o", own_daemon])
        wait_until(lambda host=node.host: ":22 " in host.run("ss", "-ltn"), LIMIT_S, "sshd listens")
