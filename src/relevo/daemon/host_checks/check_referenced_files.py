"""Checks the files that a configuration references: keys, passwords, tokens, certificates, server lists and prefix lists.

Each file is opened with the function that the daemon uses, so ``relevo check`` finds the same errors. Slow imports are inside the
functions, so that checking a configuration without such files stays fast.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shlex
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from relevo.config import Severity
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.daemon.host_checks.list_references import KeywordPath, checks, scripts
from relevo.errors import HostError
from relevo.host.files import run_dir
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.path_security import ForeignLink, guarded, open_file
from relevo.host.files.secret_files import read_check_secret, read_key, read_password, read_token, stray_whitespace
from relevo.host.files.systemd_unit import HIDDEN_DIRECTORIES, UNIT, UNIT_USER, uses_unprivileged_unit
from relevo.host.sockets.unix_socket import MAX_PATH
from relevo.model import Configuration, Endpoint
from relevo.model.configuration import is_url
from relevo.model.discovery import FoundServer, PartialAnswer, SourceKind
from relevo.model.web import Web

OFFLINE_HINT: Final = "--offline skips this check"


def check_files(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield a diagnostic for each unusable file. ``check_prefix_lists`` and ``check_server_lists`` parse the lists."""
    yield from _check_keys(configuration)
    yield from _check_credentials(configuration)
    yield from _check_alerts(configuration)
    yield from _check_sources(configuration)
    yield from _check_links(configuration)
    if configuration.web is not None:
        yield from _check_web(configuration.web)


def check_prefix_lists(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    settings = configuration.global_defs
    prefixes: set[int] = set()  # of both files, which share one table
    for keyword, file in (("allow_file", settings.allow_file), ("deny_file", settings.deny_file)):  # in the daemon's order
        path = ("global_defs", keyword)
        if file and (diagnostic := permission_note(file, path) or _check_prefix_list(file, path, prefixes)):
            yield diagnostic


def check_server_lists(configuration: Configuration, max_servers: int | None) -> Iterator[ModelDiagnostic]:
    """Yield the errors in the files of ``discover file``. ``max_servers`` is the data plane's limit for one service."""
    answers: dict[str, tuple[FoundServer, ...]] = {}  # services may share a file
    for service in configuration.virtual_servers:
        path, endpoints = ("virtual_server", service.name, "discover"), {server.endpoint for server in service.real_servers}
        for source in service.discovery.sources if service.discovery is not None else ():
            if source.kind is SourceKind.FILE and os.path.isfile(source.at) and os.access(source.at, os.R_OK):
                if source.at not in answers:
                    answers[source.at], problem = _read_server_list(source.at)
                    if problem:
                        yield ModelDiagnostic(Severity.WARNING, f"{source.at}: {problem}", OFFLINE_HINT, path)
                endpoints.update(Endpoint(server.address, server.port) for server in answers[source.at])
        if max_servers is not None and len(service.real_servers) <= max_servers < len(endpoints):
            message = (
                f"{service.label} has {len(endpoints)} servers with those of its files, but the data plane uses {max_servers}"
            )
            yield ModelDiagnostic(Severity.WARNING, message, "use data_plane ipvs, or fewer servers", path)


def check_configuration_files(files: Iterable[str]) -> Iterator[ModelDiagnostic]:
    """Report the installed configuration files that root can read, but the service cannot. A draft may be anywhere."""
    installed = [file for file in files if Path(os.path.abspath(file)).is_relative_to(Path(DEFAULT_CONFIGURATION).parent)]
    if not installed or not uses_unprivileged_unit():
        return
    with contextlib.suppress(KeyError, OSError):  # the package has not created the user, or a file has just been removed
        account = pwd.getpwnam(UNIT_USER)
        closed_paths = {_closed_by_root(file, account.pw_uid, account.pw_gid) for file in installed} - {""}
        for closed in sorted(closed_paths):
            message = f"{UNIT} runs as the user {UNIT_USER}, who may not read {closed}"
            hint = f"chgrp {UNIT_USER} {shlex.quote(closed)}; chmod g+rX {shlex.quote(closed)}"
            yield ModelDiagnostic(Severity.WARNING, message, hint, ("global_defs",), public=True)


def check_programs_of_unit(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Report the scripts that root can run, but the service cannot."""
    for script, keyword, path in scripts(configuration) if uses_unprivileged_unit() else ():
        program = script.argv[0]
        if obstacle := _obstacle_of_unit(program):
            message = f"{keyword} {program} fails under {UNIT}: {obstacle}"
            hint = "move it to /usr/local/bin with the mode 755, or run relevo-keepalived.service"
            yield ModelDiagnostic(Severity.WARNING, message, hint, path)


def _obstacle_of_unit(program: str) -> str:
    if not os.path.isabs(program):
        return ""
    if hidden := next((each for each in HIDDEN_DIRECTORIES if Path(program).is_relative_to(each)), ""):
        return f"it has no access to {hidden}"
    with contextlib.suppress(KeyError, OSError):  # the package has not created the user, or the program is missing
        account = pwd.getpwnam(UNIT_USER)
        if closed := _closed_by_root(program, account.pw_uid, account.pw_gid):
            return f"the user {UNIT_USER} may not read {closed}"
    return ""


def permission_note(file: str, path: KeywordPath) -> ModelDiagnostic | None:
    """Return a note if the current user may not read a file. The daemon may still be able to read it."""
    try:
        os.close(os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except PermissionError:
        if os.geteuid() not in (0, _user_of_daemon()):
            message = f"cannot check {file}: permission denied for the current user"
            return ModelDiagnostic(Severity.NOTE, message, run_dir.SUDO_HINT, path, public=True)
    except (OSError, ValueError):
        pass  # reported when the file is read
    return None


def _check_keys(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    daemon, bgp = configuration.global_defs.lvs_sync_daemon, configuration.bgp
    files: dict[KeywordPath, str] = {("global_defs", "lvs_sync_key"): daemon.key_file if daemon is not None else ""}
    files["global_defs", "directors_key"] = configuration.global_defs.directors.key_file
    files["global_defs", "secondary_key"] = configuration.global_defs.secondary_key_file
    files["bgp", "key"] = bgp.key_file if bgp is not None else ""
    for instance in configuration.vrrp_instances:
        for key in instance.auth_hmac.keys if instance.auth_hmac is not None else ():
            files["vrrp_instance", instance.name, "auth_hmac", str(key.number)] = key.file
    for path, file in files.items():
        yield from _check_secret("the key", file, read_key, path)


def _check_credentials(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    files = {secret.file: path for check, path in checks(configuration) for secret in check.secrets}
    for file, path in files.items():
        yield from _check_secret("the secret of a health check", file, read_check_secret, path)


def _check_alerts(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    def read_url(file: str) -> None:
        if not is_url(read_password(file, "the URL").strip()):
            raise HostError(f"{file} does not contain a URL")

    mail, path = configuration.global_defs.mail, ("global_defs", "smtp_password")
    yield from _check_secret("the password", mail.password_file, lambda file: read_password(file).encode(), path)
    if mail.webhook.startswith("file:"):
        yield from _check_file("the webhook", mail.webhook.removeprefix("file:"), read_url, ("global_defs", "webhook"))


def _check_sources(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield the diagnostics for the files of ``discover``. A file that several services share is reported once."""

    def read_ca_file(file: str) -> None:
        from relevo.host.sockets.tcp_connect import verifying_context

        _require_file(file)
        try:
            verifying_context(file)
        except ValueError as error:
            raise HostError(str(error)) from None

    files: dict[tuple[str, str, Callable[[str], object]], KeywordPath] = {}
    for service in configuration.virtual_servers:
        path = ("virtual_server", service.name, "discover")
        for source in service.discovery.sources if service.discovery is not None else ():
            files.setdefault(("the token", source.token_file, read_token), path)
            files.setdefault(("the CA file", source.authority, read_ca_file), path)
            files.setdefault(("the server list", source.at if source.kind is SourceKind.FILE else "", _require_file), path)
    for (purpose, file, read), keyword_path in files.items():
        yield from _check_file(purpose, file, read, keyword_path)


def _check_links(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield a note for each FIFO, dump file or watched file behind a link of another user that root does not follow."""
    settings = configuration.global_defs
    written: dict[KeywordPath, str] = {
        ("global_defs", "notify_fifo"): settings.fifos.everything.path,
        ("global_defs", "vrrp_notify_fifo"): settings.fifos.vrrp.path,
        ("global_defs", "lvs_notify_fifo"): settings.fifos.services.path,
        **{("global_defs", f"{name}_dump_file"): getattr(settings.dumps, name) for name in ("state", "stats", "json")},
    }
    watched: dict[KeywordPath, str] = {("track_file", each.name, "file"): each.path for each in configuration.trackers.files}
    watched["global_defs", "reload_time_file"] = settings.reload.time_file
    for path, file in (written | watched).items():
        try:
            if file and path in watched:
                os.close(open_file(file, os.O_PATH))
            elif file:
                with guarded(file, follow=True):
                    pass
        except ForeignLink as error:
            message = f"cannot use {file}: {error.strerror}; keepalived follows the link"
            yield ModelDiagnostic(Severity.NOTE, message, "run chown -h root on the link", path)
        except (OSError, ValueError):
            pass  # the daemon reports other errors when it uses the file


def _check_web(web: Web) -> Iterator[ModelDiagnostic]:
    for keyword, file in (("read_token", web.read_token), ("write_token", web.write_token)):
        yield from _check_file(keyword, file, lambda file: read_password(file, "the token"), ("web", keyword))
    if web.certificate:
        yield from _check_certificate(web)
    for socket in web.sockets:
        directory = os.path.dirname(socket)
        if len(os.fsencode(socket)) > MAX_PATH:
            message = f"the socket's path is longer than {MAX_PATH} bytes"
        elif not os.path.isdir(directory) and not directory.startswith("/run/"):  # directories under /run are created at startup
            message = f"the socket's directory {directory} does not exist"
        elif os.path.exists(socket) and not stat.S_ISSOCK(os.stat(socket).st_mode):
            message = f"{socket} exists and is not a socket"
        else:
            continue
        yield ModelDiagnostic(Severity.WARNING, message, OFFLINE_HINT, ("web", "socket", socket), "socket")


def _check_certificate(web: Web) -> Iterator[ModelDiagnostic]:
    from relevo.daemon.web.worker import read_files

    path = ("web", "certificate")
    for file in filter(None, (web.certificate, web.key)):
        if diagnostics := list(_check_file("the certificate", file, _require_file, path)):
            yield from diagnostics
            return
    files = read_files(Web(certificate=web.certificate, key=web.key))
    for problem in files.problems:
        yield ModelDiagnostic(Severity.WARNING, problem, f"provide a certificate and its key in PEM format; {OFFLINE_HINT}", path)
    if files.certificate is not None and files.certificate.ends_at < time.time():
        message = f"the certificate {web.certificate} has expired: browsers will reject it"
        yield ModelDiagnostic(Severity.WARNING, message, "renew it", path)


def _read_server_list(file: str) -> tuple[tuple[FoundServer, ...], str]:
    """Return the servers that the discovery process would get from a file, and the problem that it would report."""
    from relevo.daemon import discovery, sandbox
    from relevo.discovery.base import sanitise_result
    from relevo.discovery.file import read_servers
    from relevo.node.discovery.validate_servers import MAX_DISCOVERED, too_many_servers_error

    if os.geteuid() == _user_of_daemon() == 0 and (closed := _closed_by_root(file, *sandbox.identity(discovery.ROLE))):
        return (), f"the user {discovery.ROLE.user} has no permission for {closed}: no servers are read"
    answer = read_servers(file)
    if isinstance(answer, str):
        return (), f"{sanitise_result(answer)}: no servers are read"
    servers = tuple(set(answer.servers if isinstance(answer, PartialAnswer) else answer))
    if (count := len({(server.address, server.port) for server in servers})) > MAX_DISCOVERED:
        return (), f"{too_many_servers_error(count)}: no servers are read"
    return servers, f"{sanitise_result(answer.problem)}" if isinstance(answer, PartialAnswer) else ""


def _closed_by_root(file: str, user: int, group: int) -> str:
    """Return the file, or a directory above it, that belongs to root and whose mode excludes a user; empty for none."""
    target = Path(file).resolve()
    for path in (target, *target.parents) if user else ():
        status, needed = path.stat(), stat.S_IROTH if path is target else stat.S_IXOTH
        # With an access control list, the group bits are its mask (acl(5)). Another owner may be the daemon's user.
        by_group = status.st_mode & needed << 3 and (status.st_gid == group or "system.posix_acl_access" in _attributes(path))
        if status.st_uid == 0 and not (status.st_mode & needed or by_group):
            return str(path)
    return ""


def _attributes(path: Path) -> list[str]:
    try:
        return os.listxattr(path)
    except OSError:  # the file system has no extended attributes
        return []


def _check_prefix_list(file: str, path: KeywordPath, prefixes: set[int]) -> ModelDiagnostic | None:
    """Return the diagnostic for a list, and add its networks to ``prefixes``."""
    from relevo.host.files.prefix_lists import LineCounts, parse_prefixes, read_chunks
    from relevo.planes.ebpf.layout import MAX_LISTINGS

    counts = LineCounts()
    try:
        for lines in read_chunks(file):
            # One number for each network: its length and its bits without the host part.
            prefixes.update(int.from_bytes(address) >> 128 - bits << 8 | bits for bits, address in parse_prefixes(lines, counts))
            if len(prefixes) > MAX_LISTINGS:
                prefixes.clear()  # they are not applied, so they do not count towards the next file
                message = f"{file}: deny_file and allow_file have more than {MAX_LISTINGS:,} prefixes: this file is not applied"
                return ModelDiagnostic(Severity.WARNING, message, "merge adjacent prefixes, or shorten the lists", path)
    except OSError as error:
        message = f"cannot read {file}: {error.strerror or error}" if os.path.exists(file) else f"{file} does not exist"
        hint = f"the file is read at startup and by relevo reload; {OFFLINE_HINT}"
        return ModelDiagnostic(Severity.WARNING, message, hint, path)
    if not counts.invalid:
        return None
    consequence = "no line is valid, so the previous list stays in effect" if counts.is_invalid else "the other lines are used"
    hint = "each line must be an address, a prefix such as 192.0.2.0/24, or a range such as 192.0.2.10-192.0.2.19"
    return ModelDiagnostic(Severity.WARNING, f"{file}: {counts.describe_errors()}: {consequence}", hint, path)


def _check_secret(purpose: str, file: str, read: Callable[[str], bytes], path: KeywordPath) -> Iterator[ModelDiagnostic]:
    """Yield the diagnostics of ``_check_file``, or a note about stray whitespace, which is an invisible part of the secret."""
    diagnostics = list(_check_file(purpose, file, read, path))
    yield from diagnostics
    secret = read(file) if file and not diagnostics else b""
    if stray := stray_whitespace(secret):
        message = f"{file} {stray}, which is part of the secret"
        yield ModelDiagnostic(Severity.NOTE, message, "remove the whitespace if it is unintended", path, at_reload=True)


def _check_file(purpose: str, file: str, read: Callable[[str], object], path: KeywordPath) -> Iterator[ModelDiagnostic]:
    """Yield a diagnostic if ``read`` rejects a file, or if the daemon's user may not read it."""
    if not file:
        return
    if note := permission_note(file, path):
        yield note
        return
    try:
        read(file)
    except HostError as error:  # if the file does not exist, its "name" may be the secret itself, written by mistake
        message = f"cannot use {purpose}: {error}"
        yield ModelDiagnostic(Severity.WARNING, message, error.hint or OFFLINE_HINT, path, public=os.path.exists(file))
        return
    status, user = os.stat(file), _user_of_daemon()
    if user not in (0, status.st_uid) and not status.st_mode & 0o044:  # the check may run as root, which reads everything
        message = f"cannot use {purpose}: the daemon runs as user {user}, which may not read {file}"
        yield ModelDiagnostic(Severity.WARNING, message, f"chown {user} {file}", path, public=True)


def _user_of_daemon() -> int:
    """Return the UID of the daemon on this host, or the one that the service would have."""
    with contextlib.suppress(OSError):
        return run_dir.DEFAULT_RUN_DIR.stat().st_uid
    with contextlib.suppress(KeyError):  # the package has not created the user
        if uses_unprivileged_unit():
            return pwd.getpwnam(UNIT_USER).pw_uid
    return 0


def _require_file(file: str) -> None:
    if not os.path.isfile(file):  # OpenSSL does not report which of two files is missing, and would block on a FIFO
        raise HostError(f"{file} does not exist or is not a regular file")
