"""The cluster as the node that runs a membership command sees it, and the transaction that applies an edit to all nodes."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Collection, Iterator
from typing import Final

from relevo.api import schema
from relevo.cli.output import echo, has_terminal
from relevo.cli.reload.distribution import node_files
from relevo.cli.reload.distribution.node_files import Original
from relevo.cli.reload.distribution.peer_process import Logins, NodeProcess
from relevo.cli.reload.distribution.shell import Operator
from relevo.cli.reload.reload_progress import Options, VerifiedChange
from relevo.daemon.config.compile_file import compile_file
from relevo.errors import ControlError, OutcomeUnknown, RelevoError
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.network.director_addresses import local_address_and_peers
from relevo.model import Configuration
from relevo.model.readiness import FROM_TEXT, Section
from relevo.non_utf8 import decode_lossless, encode_lossless

MIN_UPTIME_S: Final = 10.0
"""A daemon that has just started has not heard its peers yet. They would count as unreachable, and miss the change."""


class Cluster(Logins):
    """``own`` is the address of this node. ``names`` has all running members by address, and ``unreachable`` the others."""

    def __init__(self, run_dir: str | None) -> None:
        super().__init__(Operator(has_terminal=has_terminal()))
        self.local = NodeProcess(run_dir)
        self.callback(self.local.close)
        first = self.local.request(schema.Status())
        time.sleep(min(MIN_UPTIME_S, max(0.0, first.started_at + MIN_UPTIME_S - first.taken_at)))
        self.members = self.local.request(schema.ListMembers()).addresses  # it fails during a change
        self.snapshot = self.local.request(schema.Status()).require("vrrp")
        self.file = DEFAULT_CONFIGURATION  # root must not write wherever an unprivileged daemon says
        if self.snapshot.file != self.file:
            raise ControlError(
                f"this command needs the file of relevo.service, {self.file}, but the daemon has {self.snapshot.file}"
            )
        if not self.snapshot.cluster_commands or not self.snapshot.balancer.directors:
            raise ControlError("this command needs directors and directors_key in global_defs", hint="see the guide 'Clusters'")
        self.own, _ = local_address_and_peers(self.members)
        lost = {node.address for node in self.snapshot.balancer.unreachable_directors}  # their last hello may still be listed
        self.names = {
            node.address or self.own: node.name for node in self.snapshot.balancer.directors if node.address not in lost
        }
        self.unreachable = [address for address in self.members if address not in self.names]
        self.members_differ = any(Section.DIRECTORS in (peer.differs_in or ()) for peer in self.snapshot.balancer.directors)

    def node(self, address: str) -> NodeProcess:
        return self.local if address == self.own else self.process_on(address)

    def label(self, address: str) -> str:
        return f"{self.names[address]} ({address})" if address in self.names else address

    @contextlib.contextmanager
    def on(self, address: str) -> Iterator[NodeProcess]:
        """Name the node in the errors of the block."""
        try:
            yield self.node(address)
        except RelevoError as error:
            raise ControlError(f"{self.label(address)}: {error}", hint=error.hint) from error

    def require_current_files(self, ignored: str = "") -> None:
        """The files of this node are distributed, so only ``directors`` may differ, as after an interrupted command."""
        for peer in self.snapshot.balancer.directors[1:]:
            if peer.address != ignored and FROM_TEXT.intersection(peer.differs_in or ()) - {Section.DIRECTORS}:
                hint = "run sudo relevo reload --all-nodes --copy on the node that has the right files"
                raise ControlError(f"this node and {peer.name} have different configurations", hint=hint)

    def configuration(self) -> Configuration:
        """Return the model of this node's files, which may be ahead of its daemon."""
        return compile_file(self.file).configuration

    def files(self) -> dict[str, Original]:
        """Return the main file and its includes."""
        return {name: node_files.original_of(name) for name in map(os.path.abspath, compile_file(self.file).sources)}

    @contextlib.contextmanager
    def edited(self, edit: Callable[[str], str]) -> Iterator[dict[str, Original]]:
        """Edit this node's files, and restore them if the block fails. Provide those that have changed."""
        before = self.files()
        after = {
            name: each._replace(content=encode_lossless(edit(decode_lossless(each.content)))) for name, each in before.items()
        }
        with self.replaced(self.own, after):
            yield {name: each for name, each in after.items() if each != before[name]}
        self.local.discard_backups()

    def apply(self, absent: Collection[str] = (), coordinator: NodeProcess | None = None) -> None:
        """Distribute, apply and verify this node's files on all nodes except the ``absent`` ones."""
        options = Options(all_nodes=True, copy=True, absent=tuple(absent))
        report = VerifiedChange(coordinator or self.local, self, options).run()
        if report.result is schema.VerificationResult.INCOMPLETE:
            raise OutcomeUnknown(report.describe(), hint="repeat the command when all nodes are running")
        if report.result is not schema.VerificationResult.APPLIED:
            raise ControlError(report.describe())

    @contextlib.contextmanager
    def replaced(self, address: str, files: dict[str, Original]) -> Iterator[None]:
        """Install files, and restore the previous ones after an error, unless the nodes may be running the new ones."""
        try:
            with self.on(address) as node:
                node.replace_files(files, node_files.parents_of(files))
            yield
        except OutcomeUnknown:
            raise
        except (RelevoError, KeyboardInterrupt):
            with undoing(f"restore the files of {address}"):
                self.node(address).restore()
            raise


@contextlib.contextmanager
def undoing(action: str) -> Iterator[None]:
    """A failure must not hide the error that is being undone."""
    try:
        yield
    except RelevoError as error:
        echo(f"relevo: cannot {action}: {error}", err=True)
