"""Perl-compatible regular expressions through the system's libpcre2 (pcre2api(3)), as in keepalived.

Python's ``re`` has a different syntax and no match limit. Here, excessive backtracking on a hostile page aborts the search.
"""

from __future__ import annotations

import ctypes
import time
import weakref
from functools import cached_property, lru_cache
from typing import Final

from relevo.errors import HostError
from relevo.model.checks import REGEX_OPTIONS

MATCH_LIMIT: Final = 2_000_000
"""Maximum steps of the interpreter from one start position."""
INTERPRETER_TIME_S: Final = 1.0
"""CPU time after which the interpreter is aborted. No other check runs meanwhile."""
JIT_MATCH_LIMIT: Final = 10_000_000
JIT_BUFFER: Final = 4095
"""keepalived's limit, and the bytes that it searches at a time. JIT-compiled code counts up to a thousand times fewer steps."""
JIT_TIME_S: Final = 0.2
"""CPU time after which the JIT-compiled search starts no further buffer."""
HEAP_LIMIT_KB: Final = 4096
JIT_FRAME_BYTES: Final = 8
"""The least stack that keepalived's JIT-compiled search needs to backtrack once. The interpreter needs a larger heap frame."""
LIBRARY: Final = "libpcre2-8.so.0"
_NO_MATCH: Final = -1
_PARTIAL: Final = -2
_ABORTED_BY_CALLOUT: Final = -37
_AUTO_CALLOUT: Final = 0x4
_PARTIAL_HARD: Final = 0x20
_JIT_COMPLETE_AND_PARTIAL_HARD: Final = 0x5
_MATCH_INVALID_UTF: Final = 0x0400_0000
_INFO_FRAME_SIZE: Final = 24
_CACHE_SIZE: Final = 1024


class SearchAborted(HostError):
    """A search has reached a limit."""


@lru_cache(maxsize=1)
def _library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(LIBRARY)
    except OSError as error:
        raise HostError(f"cannot load {LIBRARY}, which is required for regex", hint="install the package libpcre2-8-0") from error
    pointer, size, number = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_uint32
    for name, result, arguments in (
        ("compile", pointer, (ctypes.c_char_p, size, number, pointer, pointer, pointer)),
        ("jit_compile", ctypes.c_int, (pointer, number)),
        ("pattern_info", ctypes.c_int, (pointer, number, pointer)),
        ("code_free", None, (pointer,)),
        ("match_data_create_from_pattern", pointer, (pointer, pointer)),
        ("match_data_free", None, (pointer,)),
        ("match_context_create", pointer, (pointer,)),
        ("set_match_limit", ctypes.c_int, (pointer, number)),
        ("set_heap_limit", ctypes.c_int, (pointer, number)),
        ("set_callout", ctypes.c_int, (pointer, pointer, pointer)),
        ("match", ctypes.c_int, (pointer, ctypes.c_char_p, size, size, number, pointer, pointer)),
        ("get_ovector_pointer", ctypes.POINTER(size), (pointer,)),
        ("get_error_message", ctypes.c_int, (ctypes.c_int, ctypes.c_char_p, size)),
    ):
        function = getattr(library, f"pcre2_{name}_8")
        function.restype, function.argtypes = result, arguments
    return library


class _Limits:
    """The match contexts that all searches share; they are never freed.

    A limit on steps does not bound the interpreter's time: it restarts at each position, and one step can scan the whole subject.
    A callout before each item of the pattern (pcre2callout(3)) therefore checks the time.
    """

    def __init__(self) -> None:
        library = _library()
        self.jit: int = library.pcre2_match_context_create_8(None)
        self.interpreter: int = library.pcre2_match_context_create_8(None)
        self._callout = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)(self._check_time)
        library.pcre2_set_callout_8(self.interpreter, self._callout, None)
        library.pcre2_set_match_limit_8(self.jit, JIT_MATCH_LIMIT)
        self.start_timer()

    def start_timer(self) -> None:
        self._deadline, self._cpu_deadline = time.monotonic() + INTERPRETER_TIME_S, time.thread_time() + INTERPRETER_TIME_S

    def _check_time(self, _block: int, _data: None) -> int:
        # The monotonic clock comes first, because reading it needs no system call.
        return _ABORTED_BY_CALLOUT if time.monotonic() > self._deadline and time.thread_time() > self._cpu_deadline else 0


_limits = lru_cache(maxsize=1)(_Limits)


def load() -> None:
    """Load the library, which a confined process cannot do later; ``HostError`` if it is missing."""
    _limits()


class Pattern:
    """A compiled pattern. ``HostError`` if it is invalid, or the library is missing."""

    def __init__(self, text: str, options: tuple[str, ...]) -> None:
        library = _library()
        bits = sum(1 << REGEX_OPTIONS.index(option) for option in options)  # the list is in the order of the bits
        self._is_utf = "utf" in options
        if self._is_utf:  # keepalived also searches a page that is not valid UTF-8
            bits |= _MATCH_INVALID_UTF
        self._text, self._bits = text, bits
        self._code = self._compile(bits)
        frame = ctypes.c_size_t()
        library.pcre2_pattern_info_8(self._code, _INFO_FRAME_SIZE, ctypes.byref(frame))
        self._frame_bytes = frame.value
        self._data = library.pcre2_match_data_create_from_pattern_8(self._code, None)
        weakref.finalize(self, library.pcre2_match_data_free_8, self._data)

    def _compile(self, bits: int) -> int:
        library, encoded = _library(), self._text.encode("utf-8", "surrogateescape")
        number, offset = ctypes.c_int(), ctypes.c_size_t()
        code: int = library.pcre2_compile_8(encoded, len(encoded), bits, ctypes.byref(number), ctypes.byref(offset), None)
        if not code:
            raise HostError(f"regex '{self._text}' is invalid at character {offset.value}: {_message(number.value)}")
        weakref.finalize(self, library.pcre2_code_free_8, code)
        return code

    @cached_property
    def _code_with_callouts(self) -> int:
        return self._compile(self._bits | _AUTO_CALLOUT)

    def search(self, subject: bytes, start: int = 0, stack_bytes: int = 0) -> int | None:
        """Return the offset of the first match at or after ``start``, or ``None``. Raises ``SearchAborted`` at a limit.

        ``stack_bytes`` raises the heap limit, so that the search can backtrack as deeply as with a JIT stack of that size.
        """
        if start > len(subject):
            return None
        # This comes first, because the interpreter would reach its time limit on pages that keepalived accepts.
        if (matches := self._matches_with_jit(subject, start)) is not None:
            return self._offset() if matches else None
        library, limits = _library(), _limits()
        frames = min(stack_bytes // JIT_FRAME_BYTES, MATCH_LIMIT)  # each frame takes a step
        library.pcre2_set_heap_limit_8(limits.interpreter, max(HEAP_LIMIT_KB, frames * self._frame_bytes // 1024))
        library.pcre2_set_match_limit_8(limits.interpreter, MATCH_LIMIT)
        limits.start_timer()
        result = library.pcre2_match_8(self._code_with_callouts, subject, len(subject), start, 0, self._data, limits.interpreter)
        if result == _NO_MATCH:
            return None
        if result == _ABORTED_BY_CALLOUT:
            raise SearchAborted("regex search aborted: time limit exceeded")
        if result < 0:
            raise SearchAborted(f"regex search aborted: {_message(result)}")
        return self._offset()

    def _matches_with_jit(self, subject: bytes, start: int) -> bool | None:
        """Search as keepalived does. Its small buffer bounds the work that the JIT-compiled code does not count as steps.

        Return ``None`` if a match may have been missed, because it exceeds the buffer or the stack.
        """
        library, deadline = _library(), time.thread_time() + JIT_TIME_S
        if start == len(subject) or library.pcre2_jit_compile_8(self._code, _JIT_COMPLETE_AND_PARTIAL_HARD):
            return None
        is_complete = not self._is_utf  # a buffer may end inside a character
        while start < len(subject):
            if time.thread_time() > deadline:
                raise SearchAborted("regex search aborted: time limit exceeded")
            end = min(start + JIT_BUFFER, len(subject))
            options = _PARTIAL_HARD if end < len(subject) else 0
            result = library.pcre2_match_8(self._code, subject, end, start, options, self._data, _limits().jit)
            if result >= 0:
                return True
            continues = result == _PARTIAL and self._offset() > start
            is_complete &= continues or result == _NO_MATCH
            start = self._offset() if continues else end
        return False if is_complete else None

    def _offset(self) -> int:
        return int(_library().pcre2_get_ovector_pointer_8(self._data)[0])


@lru_cache(maxsize=_CACHE_SIZE)
def pattern(text: str, options: tuple[str, ...]) -> Pattern:
    return Pattern(text, options)


def _message(number: int) -> str:
    buffer = ctypes.create_string_buffer(256)
    _library().pcre2_get_error_message_8(number, buffer, len(buffer))
    return buffer.value.decode("utf-8", "replace")
