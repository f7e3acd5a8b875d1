"""The compiler process: turns the texts that the ``reader_process`` sends into a ``LoadResult``. It cannot open files.

The daemon imports this module but must not keep ``relevo.config`` in memory. That package is therefore imported inside the
functions, and ``serve`` imports it before entering the sandbox. ``load_protocol`` defines the protocol.
"""

from __future__ import annotations

import contextlib
import math
import os
import resource
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from relevo.daemon import sandbox
from relevo.daemon.config.load_protocol import (
    INCLUDE,
    INCLUDED,
    INSPECT,
    LOAD_TIMEOUT_S,
    RESULT,
    Include,
    IncludedFile,
    LoadRequest,
    LoadResult,
    MainFile,
    Mistake,
    SourceFile,
    ValidationFailure,
    encodable,
    encode,
    next_frame,
)
from relevo.errors import ConfigurationError, RelevoError
from relevo.host.files.read_includes import DENIED
from relevo.host.files.run_dir import user_name
from relevo.non_utf8 import decode_lossless
from relevo.wire.ipc_framing import Deframer, decoder, frame

if TYPE_CHECKING:
    from relevo.config import Compiled, Diagnostic, Included

MAX_MEMORY: Final = 4 << 30
"""Address space limit of the compiler, in bytes. A file of the maximum size needs less."""
COMPILER: Final = sandbox.Role(
    "compiler",
    "relevo-config",
    64845,
    "compiles the configuration text into a model, and opens no files",
    ends_with_parent=True,
    modules=(
        "difflib",
        "ipaddress",
        "random",
        "relevo.config.bgp.build_model",
        "relevo.config.snmp.build_model",
        "relevo.config.web.build_model",
        "relevo.config.language.keepalived_keywords",
        "relevo.config.language.suggestions",
        "relevo.config.routes.parse_route",
        "relevo.config.routes.parse_rule",
        "relevo.config.text.loop_macros",
        "relevo.wire.dns",
        "unicodedata",
        "urllib.parse",
    ),
)


def serve(job: LoadRequest, sock: socket.socket) -> None:
    """Enter the sandbox, compile the texts received from ``sock``, and send the result."""
    from relevo.config import PositionIndex, compile_text
    from relevo.daemon.config.compile_file import blocking_error
    from relevo.daemon.config.host_check_process import add_diagnostics, add_likely_mistakes
    from relevo.daemon.config.list_mistakes import mistakes_of, outline_of
    from relevo.daemon.host_checks.script_users import check_script_users
    from relevo.host.files.host_facts import collect_host_facts

    environment = collect_host_facts(job.file, job.config_id)  # before the sandbox: routing table names are read from files
    environment = replace(environment, snmp=job.snmp, includes_required=job.includes_required)
    environment.addresses()  # caches them, because the sandbox forbids netlink
    unprivileged_user = user_name(os.geteuid()) if os.geteuid() else ""
    sandbox_errors = _confine()
    reader, positions = _Reader(sock), PositionIndex()
    main = decoder(MainFile)(reader.receive())
    try:
        if main.error:
            raise ConfigurationError(main.error, hint=main.hint)
        compiled = compile_text(main.text, job.file, reader.include, positions=positions, environment=environment)
        blocking = blocking_error(compiled, strict=job.strict)
        for diagnostic in check_script_users(compiled.configuration, unprivileged_user) if unprivileged_user else ():
            diagnostic.add_to(compiled.diagnostics, positions, job.file)
        loaded = _as_load_result(compiled, blocking)
        if job.check_host and not loaded.blocking:
            first_mistake, of_host = add_diagnostics(compiled, positions, job.file, reader.inspect)
            failures = _validation_failures(compiled.diagnostics.items[:first_mistake])
            findings = tuple(failure.message for failure in _validation_failures(compiled.diagnostics.items[of_host]))
            loaded = replace(loaded, failures=failures, host_findings=findings)
            empty_files = map(encodable, reader.empty_files())
            mistakes = (
                *mistakes_of(compiled),
                *(Mistake(path, "the included file is empty", INCLUDED, path) for path in empty_files),
            )
            if mistakes or job.with_outline:
                loaded = replace(loaded, mistakes=mistakes, outline=outline_of(compiled, list(reader.included_texts())))
        elif not loaded.blocking:  # a start does not wait for the host checks
            add_likely_mistakes(compiled, positions, job.file, compiled.configuration.global_defs.plane)
        empty = [encodable(f"{path}: note: the included file is empty") for path in reader.empty_files()]
        diagnostics = (*sandbox_errors, *_log_lines(compiled), *empty)
        loaded = replace(loaded, diagnostics=diagnostics, rendered=(*sandbox_errors, *loaded.rendered, *empty))
        loaded = replace(loaded, harmful_settings=_first_of([each for each in compiled.diagnostics if each.is_harmful]))
        if compiled.configuration.global_defs.reload.save_directory:
            loaded.texts.expanded.extend(compiled.expanded_text().split("\n"))
        loaded.texts.files.extend([SourceFile(decode_lossless(os.fsencode(job.file)), main.text), *reader.included_texts()])
        loaded = replace(loaded, ignored_errors=loaded.ignored_errors or _denied_include(loaded.texts.files))
    except RelevoError as error:
        loaded = LoadResult(error=encodable(str(error)), hint=encodable(error.hint))
    try:
        result = encode(loaded)
    except UnicodeEncodeError:
        result = encode(LoadResult(error="a value in the configuration is not valid UTF-8; save the files as UTF-8"))
    sock.sendall(frame(RESULT + result))


def _confine() -> list[str]:
    """Limit memory and CPU time, and drop all privileges. Return the errors for any that could not be dropped."""
    limits = {resource.RLIMIT_AS: MAX_MEMORY, resource.RLIMIT_CPU: math.ceil(LOAD_TIMEOUT_S), resource.RLIMIT_CORE: 0}
    for kind, limit in limits.items():
        with contextlib.suppress(ValueError, OSError):  # the existing limit is already lower
            resource.setrlimit(kind, (limit, limit))
    return sandbox.confine(COMPILER)


class _Reader:
    """The connection to the reader. It keeps the included files that it has received."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._frames = Deframer()
        self._decode_files = decoder(list[IncludedFile])
        self._included: dict[Include, list[IncludedFile]] = {}

    def receive(self) -> bytes:
        message = next_frame(self._sock, self._frames)
        if message is None:
            os._exit(1)  # the reader has exited, so the result is not needed
        return message

    def include(self, pattern: str, including: str) -> list[Included]:
        from relevo.config import Included

        include = Include(os.fsencode(pattern), os.fsencode(including))
        self._sock.sendall(frame(INCLUDE + encode(include)))
        files = self._included[include] = self._decode_files(self.receive())
        return [Included(os.fsdecode(file.path), file.text, file.error, file.missing) for file in files]

    def inspect(self, request: bytes) -> bytes:
        self._sock.sendall(frame(INSPECT + request))
        return self.receive().removeprefix(INSPECT)

    def empty_files(self) -> list[str]:
        """Return the included files without contents. Such a file is valid, but another program may be about to write it."""
        files = (file for include, files in self._included.items() if include.including for file in files)
        return [os.fsdecode(file.path) for file in files if not (file.text or file.error)]

    def included_texts(self) -> Iterator[SourceFile]:
        for include, files in self._included.items():
            pattern, including = decode_lossless(include.pattern), decode_lossless(include.including)
            for file in files:
                yield SourceFile(decode_lossless(file.path), file.text, file.error, file.missing, pattern, including)


def _denied_include(files: list[SourceFile]) -> str:
    """keepalived only warns of a failed include, but it runs as root. A file that the daemon's user cannot read is an error."""
    denied = (file.path for file in files if file.error.endswith(DENIED))
    return next((f"the daemon's user may not read {path}, which is included" for path in denied), "")


def _as_load_result(compiled: Compiled, blocking: str) -> LoadResult:
    from relevo.config import Severity, exit_status, render
    from relevo.daemon.config.compile_file import include_failed

    diagnostics = compiled.diagnostics.in_order()
    return LoadResult(
        configuration=compiled.configuration,
        rendered=tuple(encodable(render(diagnostic, compiled.sources)) for diagnostic in diagnostics),
        blocking=encodable(blocking),
        include_failed=include_failed(compiled),
        status=exit_status(compiled.diagnostics),
        truncated=encodable(compiled.diagnostics.truncation_reason),
        ignored_errors=_first_of([diagnostic for diagnostic in diagnostics if diagnostic.severity is Severity.ERROR]),
    )


def _first_of(diagnostics: list[Diagnostic]) -> str:
    more = f", and {len(diagnostics) - 1} more" if len(diagnostics) > 1 else ""
    return encodable(f"{diagnostics[0].position}: {diagnostics[0].message}{more}") if diagnostics else ""


def _validation_failures(diagnostics: list[Diagnostic]) -> tuple[ValidationFailure, ...]:
    from relevo.config import Severity
    from relevo.daemon.config.compile_file import validation_failures

    return tuple(
        ValidationFailure(encodable(str(failure.position)), encodable(failure.message), failure.severity is Severity.WARNING)
        for failure in validation_failures(diagnostics)
    )


def _log_lines(compiled: Compiled) -> list[str]:
    diagnostics = compiled.diagnostics.in_order()
    return [encodable(f"{diagnostic.position}: {diagnostic.severity.value}: {diagnostic.message}") for diagnostic in diagnostics]
