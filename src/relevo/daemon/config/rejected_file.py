"""Starts the daemon with the previous configuration if its file is one that a reload has rejected or has not confirmed."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from relevo.daemon.config.load_protocol import LoadResult, SourceFiles
from relevo.daemon.config.reader_process import load_in_child
from relevo.daemon.config.rollback_store import read_fallback
from relevo.daemon.options import Options
from relevo.errors import ConfigurationError, ControlError
from relevo.model import Configuration


class Startup(NamedTuple):
    options: Options
    configuration: Configuration
    texts: SourceFiles
    is_fallback: bool = False


def was_rejected(options: Options, loaded: LoadResult) -> bool:
    """Whether a stored configuration replaces this file, so that even a fatal error does not prevent the start."""
    try:
        return _fallback(options, loaded.texts, loaded.configuration) is not None
    except ControlError:
        return False


def select_startup(options: Options, configuration: Configuration, texts: SourceFiles) -> Startup:
    """This precedes the supervisor, because a configuration takes effect from the setup of its process."""
    try:
        fallback = _fallback(options, texts, configuration)
    except ControlError as error:
        cause = str(error)
    else:
        if fallback is None:
            return _with_file(options, configuration, texts)
        loaded = load_in_child(fallback, options.config_id, strict=False, snmp=options.snmp)
        cause = loaded.error or loaded.blocking
        if not cause:
            texts.clear()
            options = replace(options, ignored_errors=loaded.ignored_errors, harmful_settings=loaded.harmful_settings)
            return Startup(options, loaded.configuration, loaded.texts, True)
    note = f"{options.file} did not pass verification, but was loaded because the previous configuration is unusable: {cause}"
    return _with_file(replace(options, notes=(*options.notes, note)), configuration, texts)


def _fallback(options: Options, texts: SourceFiles, configuration: Configuration) -> SourceFiles | None:
    return read_fallback(options.state, options.runtime, texts, configuration)


def _with_file(options: Options, configuration: Configuration, texts: SourceFiles) -> Startup:
    if options.fatal_error:
        raise ConfigurationError(f"not started: {options.fatal_error}")
    return Startup(options, configuration, texts)
