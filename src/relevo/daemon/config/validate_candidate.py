"""Reads a configuration for a reload. It is compiled once, and the running daemon accepts or rejects it as a whole."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from relevo.daemon.config.load_protocol import (
    CHUNK,
    LOAD_TIMEOUT_S,
    LoadRequest,
    LoadResult,
    Mistake,
    Source,
    SourceFiles,
    StagedFiles,
    ValidationFailure,
)
from relevo.daemon.config.reader_process import TIMED_OUT, decode_result, fork_failure, fork_reader
from relevo.daemon.config.rollback_store import RollbackStore
from relevo.daemon.options import Options, apply_options
from relevo.daemon.select_plane import choose_without_loading
from relevo.errors import PlaneError
from relevo.fsm.reporting import Incident, Reporter
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.files.path_security import open_file, remove_file
from relevo.host.processes.fork import kill_and_reap
from relevo.model import Configuration
from relevo.model.plane_name import PlaneName
from relevo.model.problem_kinds import IncidentKind
from relevo.wire.ipc_framing import MAX_BODY

FORCE_HINT: Final = "fix the file, or apply it with relevo reload --force"
_CREATE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
"""For a file that root creates in a possibly world-writable directory: follow no symlink, and never block on a FIFO."""


async def read_candidate(
    file: Source,
    options: Options,
    current: Configuration,
    plane: str,
    refused: Mapping[str, str],
    *,
    check_host: bool = True,
) -> LoadResult:
    """Read ``file`` for a reload. The result's ``error`` is set if the running daemon cannot use it.

    ``current`` and ``plane`` are in use and limit what can change. ``refused`` holds the data planes that the system rejected.
    """
    loaded = await load_async(file, options, check_host=check_host)
    if loaded.error:
        return loaded
    if loaded.blocking:
        return _faulty(loaded, loaded.blocking)
    configuration = apply_options(loaded.configuration, options).sharing_objects_with(current)
    candidate = msgspec.structs.replace(loaded, configuration=configuration, error=_restart_required(current, configuration))
    try:
        if configuration.virtual_servers:
            return await _check_plane(
                candidate, current, plane, refused, check_host=check_host, is_stored=isinstance(file, SourceFiles)
            )
        if configuration.global_defs.plane != "auto":
            await choose_without_loading(configuration, refused)  # a start rejects an unavailable data plane too
    except PlaneError as error:
        return msgspec.structs.replace(loaded, error=str(error))
    return candidate


async def _check_plane(
    loaded: LoadResult, current: Configuration, plane: str, refused: Mapping[str, str], *, check_host: bool, is_stored: bool
) -> LoadResult:
    """Reject a candidate with virtual servers that the running data plane cannot serve. Raises ``PlaneError``."""
    from relevo.firewall.conflicts import harm_of_adding_fullnat
    from relevo.firewall.service_connections import tracks_only_for_fullnat
    from relevo.planes import selection  # imported lazily: a node without virtual servers needs none of these

    configuration, rejection = loaded.configuration, loaded.error
    try:
        chosen = selection.choose(configuration, refused).name
    except PlaneError as error:
        # A rollback must work although the firewall has changed since that configuration was in use.
        if not (is_stored and current.virtual_servers and selection.can_reload(plane, current, configuration, refused)):
            raise
        return msgspec.structs.replace(loaded, diagnostics=(*loaded.diagnostics, f"a start would refuse this file: {error}"))
    if chosen != plane and current.virtual_servers:  # connections live in the current data plane
        if selection.can_reload(plane, current, configuration, refused):
            note = f"the daemon stays on data plane {plane}; with this file, its next start selects {chosen}"
            loaded = msgspec.structs.replace(loaded, diagnostics=(*loaded.diagnostics, note))
        else:
            rejection = f"the data plane cannot change from {plane} to {chosen} while running; restart, or set data_plane {plane}"
    if check_host and not rejection and plane == PlaneName.IPVS and tracks_only_for_fullnat(configuration):
        rejection = await in_daemon_thread(partial(harm_of_adding_fullnat, current, configuration))
    return msgspec.structs.replace(loaded, error=rejection)


def _restart_required(previous: Configuration, new: Configuration) -> str:
    """Return an error if a setting that requires a restart has changed, otherwise an empty string."""
    for name in ("net_namespace", "instance"):
        if getattr(previous.global_defs.processes, name) != getattr(new.global_defs.processes, name):
            return f"{name} cannot change while running; restart instead"
    return ""


async def check_reload(
    candidate: LoadResult, current: Configuration, store: RollbackStore, options: Options, *, force: bool = False
) -> LoadResult:
    """Set the ``error`` if the file has a fault that the running file lacks. Every kind of reload, and a plan, decides here.

    ``force`` accepts mistakes, but neither an incomplete file nor one that ``reload_check_config`` rejects. A fault replaces
    an error that recommends a restart, because a misspelt ``data_plane`` also causes such an error.
    """
    if candidate.is_faulty or not candidate.texts.files:
        return candidate
    must_pass_test = any(each.global_defs.reload.check_log for each in (current, candidate.configuration))
    running = LoadResult()  # if it is not stored, every fault is new
    has_faults = candidate.mistakes or candidate.truncated or (must_pass_test and candidate.failures)
    if has_faults and (texts := store.current()) is not None:
        running = await load_async(texts, options, with_outline=True)
    if candidate.truncated and (not running.truncated or _reduced_blocks(running, candidate)):
        return _faulty(candidate, f"{candidate.truncated}: the file may still be being written")
    if must_pass_test and (failures := _new_failures(running, candidate)):
        return _faulty(candidate, f"{_describe_first(failures)} (reload_check_config)")
    if candidate.mistakes and not force and (mistakes := new_mistakes(running, candidate)):
        return _faulty(candidate, f"{_describe_first(mistakes)}; {FORCE_HINT}")
    return candidate


def new_mistakes(running: LoadResult, candidate: LoadResult) -> list[Mistake]:
    """Return the mistakes that prevent a reload.

    1. A mistake that the running file has in the same block never does, whatever its line number.
    2. Any other mistake does if its block has lost a statement.
    3. A certain mistake also does if the running file has none of its kind. A template may repeat one for each new server.
    """
    if not running.texts.files:
        return list(candidate.mistakes)
    remaining = Counter((each.block, each.label, each.message) for each in running.mistakes)
    known_messages = {each.message for each in running.mistakes}
    reduced = _reduced_blocks(running, candidate)
    mistakes = []
    for mistake in candidate.mistakes:
        identity = mistake.block, mistake.label, mistake.message
        if remaining[identity]:
            remaining[identity] -= 1
        elif mistake.block in reduced or (mistake.is_certain and mistake.message not in known_messages):
            mistakes.append(mistake)
    return mistakes


def _reduced_blocks(running: LoadResult, candidate: LoadResult) -> set[str]:
    """Return the blocks that have lost a statement."""
    pairs = ((block, labels, candidate.outline.get(block, [])) for block, labels in running.outline.items())
    return {block for block, before, after in pairs if before != after and Counter(before) - Counter(after)}


def _new_failures(running: LoadResult, candidate: LoadResult) -> list[ValidationFailure]:
    """Return why the candidate fails ``-t``, the errors first.

    A warning that the running configuration also has is accepted. Relevo warns about more than keepalived does, so a file that
    keepalived could reload might otherwise never be reloaded.
    """
    known = {failure.message for failure in running.failures if failure.is_warning}
    return sorted((each for each in candidate.failures if each.message not in known), key=lambda each: each.is_warning)


def _describe_first(faults: Sequence[Mistake | ValidationFailure]) -> str:
    more = f", and {len(faults) - 1} more" if len(faults) > 1 else ""
    return f"{faults[0].position}: {faults[0].message}{more}"


def _faulty(loaded: LoadResult, error: str) -> LoadResult:
    return msgspec.structs.replace(loaded, error=error, is_faulty=True)


def write_check_log(path: str, candidate: LoadResult) -> str:
    """Replace the log file of ``reload_check_config`` with the candidate's diagnostics and error. Return any write error."""
    lines = (*candidate.diagnostics, *([f"reload rejected: {candidate.error}"] if candidate.error else ()))
    try:
        with open(open_file(path, _CREATE_FLAGS), "w", encoding="utf-8", errors="backslashreplace") as log:
            log.writelines(f"{line}\n" for line in lines)
    except OSError as error:
        return str(error.strerror)
    return ""


async def load_async(file: Source, options: Options, *, check_host: bool = True, with_outline: bool = False) -> LoadResult:
    """Read and compile ``file`` in child processes, without blocking the event loop."""
    request = LoadRequest(
        file.path if isinstance(file, StagedFiles) else file,
        options.config_id,
        options.strict,
        check_host=check_host,
        snmp=options.snmp,
        includes_required=options.includes_required,
        stage=file.stage if isinstance(file, StagedFiles) else 0,
        with_outline=with_outline,
    )
    try:
        pid, sock = fork_reader(request)
    except OSError as error:
        return fork_failure(error)
    sock.setblocking(False)
    loop = asyncio.get_running_loop()
    data = bytearray()
    try:
        async with asyncio.timeout(LOAD_TIMEOUT_S):
            while len(data) <= MAX_BODY and (chunk := await loop.sock_recv(sock, CHUNK)):
                data += chunk
        return decode_result(data)
    except TimeoutError:
        return TIMED_OUT
    except OSError as error:
        return LoadResult(error=f"cannot receive the result from the configuration reader process: {error.strerror}")
    finally:
        kill_and_reap(pid, sock)


@contextmanager
def reload_marker(marker: str, report: Reporter) -> Iterator[None]:
    """Keep the empty file ``marker`` in place while the configuration is read. An empty name disables this."""
    if not marker:
        yield
        return
    try:
        os.close(open_file(marker, _CREATE_FLAGS, 0o644))
    except OSError as error:
        report(Incident(f"cannot create reload_file {marker}: {error.strerror}", kind=IncidentKind.NOT_WRITTEN))
    try:
        yield
    finally:
        remove_marker(marker)


def remove_marker(marker: str) -> None:
    if marker:
        with suppress(OSError):
            remove_file(marker)
