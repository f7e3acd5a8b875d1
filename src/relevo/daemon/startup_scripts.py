"""Runs ``startup_script`` and ``shutdown_script``. A failure is reported, and the daemon continues to start or stop."""

from __future__ import annotations

from relevo.daemon.component import Component
from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem
from relevo.host.processes.run_command import run_and_log_error
from relevo.host.processes.script_security import prepare
from relevo.model import Configuration, Script
from relevo.model.problem_kinds import IncidentKind, Kind


class StartupScripts(Component):
    """Runs ``startup_script`` before everything else, and ``shutdown_script`` after it."""

    async def open(self) -> None:
        processes = self.daemon.configuration.global_defs.processes
        if failure := await self._run(processes.startup_script, processes.startup_script_timeout_s):
            self.report(RaiseProblem(Kind.NOT_IN_EFFECT, "startup_script", f"{failure}; it runs again only after a restart"))

    def configure(self, configuration: Configuration) -> None:
        if configuration.global_defs.processes.startup_script is None:
            self.report(ClearProblem(Kind.NOT_IN_EFFECT))

    async def shutdown(self) -> None:
        processes = self.daemon.configuration.global_defs.processes
        if failure := await self._run(processes.shutdown_script, processes.shutdown_script_timeout_s):
            self.report(Incident(failure, kind=IncidentKind.AT_STOP))

    async def _run(self, script: Script | None, limit_s: float) -> str:
        """Run a script. Return its error, or an empty string."""
        if script is None:
            return ""
        try:
            command = prepare(script, self.daemon.configuration.global_defs)
        except HostError as error:
            return f"script {script.argv[0]}: not run: {error}"
        failure = (await run_and_log_error(command, limit_s, self.report)).reason
        return failure and f"script {script.argv[0]}: {failure}"
