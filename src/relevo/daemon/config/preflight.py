"""What this machine lacks for a configuration: interfaces, addresses, users, scripts, files, and what its data plane cannot do.

    $ relevo check keepalived.conf
    keepalived.conf:2:15: warning: interface eth7 of vrrp_instance 'VI_1' is not on this machine
        2 |     interface eth7
          |               ^^^^
          = hint: the instance stays in FAULT until it appears; --offline skips this check

The compiler does no I/O, and so cannot say this. ``relevo check --offline`` leaves it out, for a file that is another machine's.
"""

from __future__ import annotations

import grp
import pwd
from ipaddress import ip_address
from typing import Final

from relevo.config import Compiled, Places, Severity
from relevo.config.tools.model_diagnostics import Remark
from relevo.config.tools.own_addresses import own_addresses
from relevo.daemon.config import references
from relevo.daemon.config.check_referenced_files import OFFLINE, look_at_files, look_at_lists, out_of_reach
from relevo.errors import HostError, PlaneError
from relevo.host.network.interfaces import Interfaces
from relevo.host.network.local_addresses import local_addresses, local_networks
from relevo.host.processes.scripts import needs_shell, prepare, problem_of
from relevo.model import Configuration, Forwarding, GlobalDefs, HttpCheck, Script
from relevo.model.script import DEFAULT_USER

LOOKUP_S: Final = 3.0
"""Seconds that looking up a name may take."""


class Preflight:
    """Adds findings about this machine to those of the compiler, whose ``places`` have them point at the right words."""

    def __init__(self, compiled: Compiled, places: Places, file: str) -> None:
        self._compiled, self._places, self._file = compiled, places, file
        self.plane = compiled.configuration.global_defs.plane  # after ``look``, the one that "auto" means here

    def look(self) -> None:
        """Add all of them."""
        model = self._compiled.configuration
        inspection = Inspection(model, references.sync_path(model, self._places))
        inspection.look()
        self.plane = inspection.plane
        for remark in inspection.remarks:
            remark.add_to(self._compiled.findings, self._places, self._file)


class Inspection:
    """Collects ``remarks`` about a model on this machine.

    Whoever checks a file waits for it. So each method imports what it alone needs, after it has seen that the file asks for it.
    """

    def __init__(self, model: Configuration, sync_path: references.Path) -> None:
        self.model = model
        self.remarks: list[Remark] = []
        self.plane = model.global_defs.plane  # after a look, the one that "auto" means here
        self._sync_path = sync_path

    def look(self) -> None:
        """Look at everything."""
        self.look_for_daemon()
        self._look_at_expressions()
        self._look_for_mail_server()
        self.remarks += look_at_lists(self.model)

    def look_for_daemon(self) -> None:
        """Do the part that is safe in the daemon: as root it parses no regex and no list, and a reload must not wait for DNS."""
        self._look_for_interfaces()
        self._look_for_scripts()
        self._look_at_certificates()
        self._look_for_own_addresses()
        self.remarks += look_at_files(self.model)
        if self._asks_of_a_plane():
            self._look_at_plane()

    def _add(self, severity: Severity, message: str, hint: str, *path: str) -> None:
        """Add a remark at the place of ``path``, whose last part is a keyword."""
        self._add_at(path, severity, message, hint, path[-1])

    def _add_at(self, path: references.Path, severity: Severity, message: str, hint: str, keyword: str) -> None:
        self.remarks.append(Remark(severity, message, hint, path, keyword))

    # -- interfaces and scripts --------------------------------------------------------------------------------

    def _look_for_interfaces(self) -> None:
        interfaces = Interfaces()
        elsewhere = self.model.global_defs.processes.net_namespace  # the interfaces of that one are not seen from here
        for interface in references.interfaces(self.model, self._sync_path):
            if "$" in interface.name:  # a name without definition stays as it is written
                message = f"{interface.owner}: '{interface.name}' contains a name that is not defined"
                hint = "define it above, or write the interface's name"
            elif not elsewhere and interfaces.find(interface.name) is None:
                message = f"interface {interface.name} of {interface.owner} is not on this machine"
                hint = f"{interface.without}; {OFFLINE}"
            else:
                continue
            self._add_at(interface.path, Severity.WARNING, message, hint, interface.keyword)
        interfaces.close()

    def _look_for_scripts(self) -> None:
        """Report the users that do not exist, and the scripts that cannot run, each once."""
        defaults = self.model.global_defs
        missing_default = _missing_identity(defaults.script_user, defaults.script_group)
        if missing_default:
            message = f"{missing_default} of script_user is not on this machine: scripts cannot run"
            self._add(Severity.WARNING, message, f"create it, or name another one; {OFFLINE}", "global_defs", "script_user")
        inspected: set[Script] = set()
        runs_without_user = False
        for script, keyword, path in references.scripts(self.model):
            if script in inspected or (missing_default and not script.user):
                continue
            inspected.add(script)
            if self._look_at_script(script, keyword, path) and not (script.user or defaults.script_user):
                runs_without_user = True
        if runs_without_user and defaults.enable_script_security and _missing_identity(DEFAULT_USER, ""):
            # They have never run under keepalived (get_default_script_user), and begin to on the day of the change.
            message = f"user '{DEFAULT_USER}' is not on this machine: scripts run as the daemon's user; keepalived drops them"
            self._add(Severity.WARNING, message, "name their user with script_user", "global_defs", "enable_script_security")

    def _look_at_script(self, script: Script, keyword: str, path: references.Path) -> bool:
        """Report why a script cannot run, or that it lacks its ``#!``; return whether it can run."""
        owner = path[0] if path[0] in ("global_defs", "bgp") else f"{path[0]} '{path[1]}'"
        try:
            program = _runnable_program(script, self.model.global_defs)
        except HostError as error:
            self._add_at(path, Severity.WARNING, f"{keyword} of {owner} cannot run: {error}", OFFLINE, keyword)
            return False
        if needs_shell(program):
            # A keepalived without libmagic, such as Debian's, fails to start it, and counts that as a success.
            message = f"{keyword} of {owner} does not begin with #!: sh runs it, which not every keepalived does"
            self._add_at(path, Severity.NOTE, message, "try it with sh, and make #!/bin/sh its first line", keyword)
        return True

    # -- what checks need --------------------------------------------------------------------------------------

    def _look_at_expressions(self) -> None:
        """Report the expressions of HTTP checks that are invalid, each once."""
        expressions: dict[tuple[str, tuple[str, ...]], references.Path] = {}
        for check, path in references.checks(self.model):
            for url in check.urls if isinstance(check, HttpCheck) else ():
                if url.regex:
                    expressions.setdefault((url.regex, url.regex_options), path)
        if not expressions:
            return
        from relevo.host import pcre

        for expression, path in expressions.items():
            try:
                pcre.pattern(*expression)
            except HostError as error:
                hint = error.hint or "see pcre2pattern(3)"
                self._add_at(path, Severity.ERROR, f"{error}: the check always fails", hint, "regex")

    def _look_at_certificates(self) -> None:
        """Report the files of the ``SSL`` block that cannot be used."""
        if not any(isinstance(check, HttpCheck) and check.tls for check, _ in references.checks(self.model)):
            return
        from relevo.host.files.tls_files import read_tls_files
        from relevo.probes.tls import TlsContexts

        tls = self.model.tls
        for file in filter(None, (tls.authorities, tls.certificate, tls.key)):
            if unknown := out_of_reach(file, ("SSL",)):
                self.remarks.append(unknown)
                return
        for problem in TlsContexts(read_tls_files(self.model)).problems:
            self._add(Severity.WARNING, f"SSL: {problem}", f"files in PEM are expected; {OFFLINE}", "SSL")

    # -- names and addresses -----------------------------------------------------------------------------------

    def _look_for_mail_server(self) -> None:
        server = self.model.global_defs.mail.server
        if server is None:
            return
        from relevo.host.processes.hostname import name_problem

        if problem := name_problem(server.address, LOOKUP_S):
            message = f"mail server {server.address} is not found: {problem}"
            self._add(Severity.WARNING, message, f"mails wait until it is; {OFFLINE}", "global_defs", "smtp_server")

    def _look_for_own_addresses(self) -> None:
        """Report the addresses that the file takes for this node's, and that are not: it may be the other node's file."""
        addresses = own_addresses(self.model)
        if not addresses or self.model.global_defs.processes.net_namespace:  # the addresses of that one are not seen from here
            return
        try:
            local = local_addresses() | {static.address for static in self.model.static.addresses}
        except HostError:
            return
        for own in addresses:
            if own.address not in local:
                message = f"{own.keyword} {own.address} is not an address of this machine: {own.without}"
                self._add_at(own.path, Severity.WARNING, message, f"write this node's; {OFFLINE}", own.keyword)

    # -- the data plane ----------------------------------------------------------------------------------------

    def _asks_of_a_plane(self) -> bool:
        settings = self.model.global_defs
        return settings.plane != "auto" or bool(self.model.virtual_servers or settings.lvs_sysctls or settings.lvs_sync_daemon)

    def _look_at_plane(self) -> None:
        """Report what the data plane cannot do. Loading the planes takes as long as all the rest."""
        from relevo.planes import registry
        from relevo.planes.unsupported_features import shortcomings

        try:
            plane = registry.choose(self.model)
        except PlaneError as error:
            self._add(Severity.FATAL, str(error), error.hint, "global_defs", "data_plane")
            return
        self.plane, capabilities = plane.name, registry.capabilities(plane.name)
        names = {service.name for service in self.model.virtual_servers}
        for lacking in shortcomings(self.model, capabilities):
            name = lacking.message.partition(": ")[0]
            path = ("virtual_server", name) if name in names else ("global_defs",)
            self._add(Severity.NOTE, lacking.message, lacking.hint, *path, lacking.keyword)
        for message in registry.lacking_here(plane.name, self.model) if self.model.virtual_servers else ():
            text = f"data plane {plane.name} on this host: {message}"
            self._add(Severity.NOTE, text, "relevo doctor shows what the others do", "global_defs", "data_plane")
        if plane.name != "proxy":  # whose servers answer the proxy itself
            self._look_for_neighbours()
        if not capabilities.any_address:
            self._look_for_announced_addresses(plane.name)
        if capabilities.sync_keys:
            self._look_for_sync_key()

    def _look_for_neighbours(self) -> None:
        """Warn of NAT servers on the network of their virtual address, whose answers bypass the director."""
        try:
            networks = local_networks()
        except HostError:
            return
        for service in self.model.virtual_servers:
            virtual = ip_address(service.endpoint.address)
            near = [network for network in networks if virtual in network]
            for server in service.real_servers:
                address = server.endpoint.address
                shared = next((network for network in near if ip_address(address) in network), None)
                if server.forwarding is not Forwarding.NAT or shared is None:
                    continue
                message = (
                    f"{service.name}: {server.endpoint} is on the virtual server's own network {shared}: a client there gets the "
                    "server's answer directly, from an address that it did not ask"
                )
                hint = f"lb_kind FULLNAT serves every client; with NAT, {address} must answer others through this node"
                path = ("virtual_server", service.name, "real_server", address)
                self._add_at(path, Severity.WARNING, message, hint, "lb_kind")

    def _look_for_announced_addresses(self, plane: str) -> None:
        """Report virtual addresses that routers send here, and that nobody gives this node."""
        if self.model.bgp is None:
            return
        # The daemon sets these: they need not be here yet.
        declared = self.model.virtual_addresses() | {static.address for static in self.model.static.addresses}
        try:
            local = declared | local_addresses()
        except HostError:
            return
        announced = {name for announcement in self.model.bgp.announcements for name in announcement.services}
        for service in self.model.virtual_servers:
            if service.name in announced and (missing := service.endpoint.address) not in local:
                message = f"{missing} is announced, but not on this node: data plane '{plane}' gets none of its packets"
                hint = f"static_ipaddress {{ {missing} dev lo }}; {OFFLINE}"
                self._add(Severity.WARNING, message, hint, "virtual_server", service.name)

    def _look_for_sync_key(self) -> None:
        daemon = self.model.global_defs.lvs_sync_daemon
        if daemon is not None and not daemon.key_file:
            message = f"connections are synchronised without a key: every host on {daemon.interface} can send forged ones"
            hint = "lvs_sync_key file:PATH, where all directors are Relevo's; forged connections yield to those of this node"
            self._add(Severity.NOTE, message, hint, *self._sync_path)


def _runnable_program(script: Script, defaults: GlobalDefs) -> str:
    """Return the program of a script; ``HostError`` with the reason if it cannot run here."""
    if missing := _missing_identity(script.user, script.group):
        raise HostError(f"{missing} is not on this machine")
    command = prepare(script, defaults)
    if problem := problem_of(command):
        raise HostError(problem)
    return command.argv[0]


def _missing_identity(user: str, group: str) -> str:
    """Return the user or group that this machine does not have; empty when it has both, or no user is named."""
    if not user:
        return ""
    try:
        pwd.getpwnam(user)
    except KeyError:
        return f"user '{user}'"
    try:
        if group:
            grp.getgrnam(group)
    except KeyError:
        return f"group '{group}'"
    return ""
