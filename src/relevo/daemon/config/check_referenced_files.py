"""Checks the files that a configuration names: keys, passwords, tokens, certificates, and lists of servers and of prefixes.

Each is opened by the function that the daemon uses, so ``relevo check`` finds what the daemon would. Heavy imports stand in the
functions: a check of a file that names none of these must stay quick.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from typing import Final

from relevo.config import Severity
from relevo.config.tools.model_diagnostics import Remark
from relevo.daemon.config.references import Path
from relevo.errors import HostError
from relevo.host.files import run_dir
from relevo.host.files.secret_files import read_key, read_password, read_token
from relevo.model import Configuration
from relevo.model.configuration import is_url
from relevo.model.discovery import SourceKind
from relevo.model.web import Web

OFFLINE: Final = "--offline skips this check"


def look_at_files(configuration: Configuration) -> Iterator[Remark]:
    """Yield a remark for each file that cannot be used. Lists of prefixes are left to ``look_at_lists``."""
    yield from _keys(configuration)
    yield from _of_alerts(configuration)
    yield from _of_sources(configuration)
    if configuration.web is not None:
        yield from _of_web(configuration.web)


def look_at_lists(configuration: Configuration) -> Iterator[Remark]:
    """Yield what is wrong with the lists of prefixes."""
    settings = configuration.global_defs
    for keyword, file in (("deny_file", settings.deny_file), ("allow_file", settings.allow_file)):
        path = ("global_defs", keyword)
        if file and (remark := out_of_reach(file, path) or _of_list(file, path)):
            yield remark


def out_of_reach(file: str, path: Path) -> Remark | None:
    """Return the remark about a file that this user may not read. The daemon may well be able to."""
    try:
        os.close(os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except PermissionError:
        if os.geteuid() not in (0, _user_of_daemon()):
            message = f"whether {file} can be used is not known: you may not read it"
            return Remark(Severity.NOTE, message, run_dir.WITH_SUDO, path, public=True)
    except (OSError, ValueError):
        pass  # whoever reads it says so
    return None


def _keys(configuration: Configuration) -> Iterator[Remark]:
    daemon, bgp = configuration.global_defs.lvs_sync_daemon, configuration.bgp
    files: dict[Path, str] = {("global_defs", "lvs_sync_key"): daemon.key_file if daemon is not None else ""}
    files["global_defs", "directors_key"] = configuration.global_defs.directors.key_file
    files["bgp", "key"] = bgp.key_file if bgp is not None else ""
    for instance in configuration.vrrp_instances:
        for key in instance.auth_hmac.keys if instance.auth_hmac is not None else ():
            files["vrrp_instance", instance.name, "auth_hmac", str(key.number)] = key.file
    for path, file in files.items():
        yield from _secret("the key", file, read_key, path)


def _of_alerts(configuration: Configuration) -> Iterator[Remark]:
    def read_url(file: str) -> None:
        if not is_url(read_password(file, "the URL").strip()):
            raise HostError(f"{file} has no URL")

    mail, path = configuration.global_defs.mail, ("global_defs", "smtp_password")
    yield from _secret("the password", mail.password_file, lambda file: read_password(file).encode(), path)
    if mail.webhook.startswith("file:"):
        yield from _opened("the webhook", mail.webhook.removeprefix("file:"), read_url, ("global_defs", "webhook"))


def _of_sources(configuration: Configuration) -> Iterator[Remark]:
    """Yield what is wrong with the files of ``discover``; services that share one are told of it once."""

    def read_authority(file: str) -> None:
        from relevo.host.sockets.tcp_connect import verifying_context

        _require_file(file)
        try:
            verifying_context(file)
        except ValueError as error:
            raise HostError(str(error)) from None

    files: dict[tuple[str, str, Callable[[str], object]], Path] = {}
    for service in configuration.virtual_servers:
        path = ("virtual_server", service.name, "discover")
        for source in service.discovery.sources if service.discovery is not None else ():
            files.setdefault(("the token", source.token_file, read_token), path)
            files.setdefault(("the authority", source.authority, read_authority), path)
            files.setdefault(("the list of servers", source.at if source.kind is SourceKind.FILE else "", _require_file), path)
    for (purpose, file, read), place in files.items():
        yield from _opened(purpose, file, read, place)


def _of_web(web: Web) -> Iterator[Remark]:
    for keyword, file in (("read_token", web.read_token), ("write_token", web.write_token)):
        yield from _opened(keyword, file, lambda file: read_password(file, "the token"), ("web", keyword))
    if web.certificate:
        yield from _of_certificate(web)
    for socket in web.sockets:
        folder = os.path.dirname(socket)
        if not os.path.isdir(folder) and not folder.startswith("/run/"):  # what is there is made at a start
            message = f"there is no folder {folder} for the socket"
            yield Remark(Severity.WARNING, message, OFFLINE, ("web", "socket", socket), "socket")


def _of_certificate(web: Web) -> Iterator[Remark]:
    from relevo.daemon.web.worker import read_files

    path = ("web", "certificate")
    for file in filter(None, (web.certificate, web.key)):
        if remarks := list(_opened("the certificate", file, _require_file, path)):
            yield from remarks
            return
    files = read_files(Web(certificate=web.certificate, key=web.key))
    for problem in files.problems:
        yield Remark(Severity.WARNING, problem, f"a certificate and its key in PEM are expected; {OFFLINE}", path)
    if files.certificate is not None and files.certificate.ends_at < time.time():
        yield Remark(Severity.WARNING, f"the certificate {web.certificate} has expired: browsers refuse it", "renew it", path)


def _of_list(file: str, path: Path) -> Remark | None:
    from relevo.host.files.prefix_lists import Tally, parts_of, prefixes_in

    tally = Tally()
    try:
        for lines in parts_of(file):
            for _ in prefixes_in(lines, tally):
                pass
    except OSError as error:
        message = f"{file} cannot be read: {error.strerror or error}" if os.path.exists(file) else f"there is no file {file}"
        return Remark(Severity.WARNING, message, f"it is read at the start and by relevo reload; {OFFLINE}", path)
    if not tally.wrong:
        return None
    consequence = "no line is right, so that the former list stays" if tally.is_no_list else "the other lines count"
    hint = "a line has an address, a prefix such as 192.0.2.0/24, or a range such as 192.0.2.10-192.0.2.19"
    return Remark(Severity.WARNING, f"{file}: {tally.mistakes()}: {consequence}", hint, path)


def _secret(purpose: str, file: str, read: Callable[[str], bytes], path: Path) -> Iterator[Remark]:
    """Yield the remarks of ``_opened``, or else a note of a trailing blank: it is a part of the secret, and invisible."""
    remarks = list(_opened(purpose, file, read, path))
    yield from remarks
    secret = read(file) if file and not remarks else b""
    is_text = secret.isascii() and secret.rstrip().decode("ascii").isprintable()  # random bytes may end in a blank by chance
    if is_text and secret[-1:] in (b" ", b"\t"):
        message = f"{file} ends in a blank, which is a part of the secret"
        yield Remark(Severity.NOTE, message, "remove it if it is not meant", path)


def _opened(purpose: str, file: str, read: Callable[[str], object], path: Path) -> Iterator[Remark]:
    """Yield why a file cannot be used: ``read`` refuses it, or the daemon's user may not read it."""
    if not file:
        return
    if unknown := out_of_reach(file, path):
        yield unknown
        return
    try:
        read(file)
    except HostError as error:  # the name of no file may be the secret itself, written in its place
        message = f"{purpose} cannot be used: {error}"
        yield Remark(Severity.WARNING, message, error.hint or OFFLINE, path, public=os.path.exists(file))
        return
    status, user = os.stat(file), _user_of_daemon()
    if user not in (0, status.st_uid) and not status.st_mode & 0o044:  # root, who checks, reads everything
        message = f"{purpose} cannot be used: the daemon runs as user {user}, who may not read {file}"
        yield Remark(Severity.WARNING, message, f"chown {user} {file}", path, public=True)


def _user_of_daemon() -> int:
    """Return the user of the daemon that runs on this machine; root if none does."""
    try:
        return run_dir.RUN.stat().st_uid
    except OSError:
        return 0


def _require_file(file: str) -> None:
    if not os.path.isfile(file):  # OpenSSL does not say which of two files it misses, and would wait for a pipe
        raise HostError(f"there is no file {file}")
