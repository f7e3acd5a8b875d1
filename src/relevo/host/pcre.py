"""Perl-compatible regular expressions through the system's libpcre2 (pcre2api(3)), as in keepalived.

Python's ``re`` has a different syntax and no match limit. Here, excessive backtracking on a hostile page aborts the search.
"""

from __future__ import annotations

import ctypes
import time
import weakref
from functools import cache, lru_cache
from typing import Final

from relevo.errors import HostError
from relevo.model.checks import REGEX_OPTIONS

MATCH_LIMIT: Final = 10_000_000
BUFFER: Final = 4095
"""keepalived's limit of steps, and the bytes that it searches at a time. The buffer bounds the work of one step."""
SEARCH_TIME_S: Final = 0.2
"""CPU time after which a search starts no further buffer. No other check runs meanwhile."""
FULL_BUFFER_TIME_S: Final = 0.02
"""CPU time after which a search skips a buffer that a partial match fills. keepalived always skips it."""
HEAP_LIMIT_KB: Final = 4096
"""Memory for backtracking on a host without JIT compilation."""
DEFAULT_STACK, MAX_STACK = 32_768, 1 << 24
"""Bytes of stack for JIT-compiled code: the library's default, and 4 kB for each byte of a buffer."""
LIBRARY: Final = "libpcre2-8.so.0"
_NO_MATCH: Final = -1
_PARTIAL: Final = -2
_NOT_END_OF_LINE: Final = 0x2
_PARTIAL_HARD: Final = 0x20
_JIT_COMPLETE_AND_PARTIAL_HARD: Final = 0x5
_MATCH_INVALID_UTF: Final = 0x0400_0000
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
        ("jit_stack_create", pointer, (size, size, pointer)),
        ("code_free", None, (pointer,)),
        ("match_data_create_from_pattern", pointer, (pointer, pointer)),
        ("match_data_free", None, (pointer,)),
        ("match_context_create", pointer, (pointer,)),
        ("set_match_limit", ctypes.c_int, (pointer, number)),
        ("set_heap_limit", ctypes.c_int, (pointer, number)),
        ("jit_stack_assign", None, (pointer, pointer, pointer)),
        ("match", ctypes.c_int, (pointer, ctypes.c_char_p, size, size, number, pointer, pointer)),
        ("get_ovector_pointer", ctypes.POINTER(size), (pointer,)),
        ("get_error_message", ctypes.c_int, (ctypes.c_int, ctypes.c_char_p, size)),
    ):
        function = getattr(library, f"pcre2_{name}_8")
        function.restype, function.argtypes = result, arguments
    return library


@cache
def _match_context(stack_bytes: int) -> int:
    """Return the limits that all searches with this stack size share; they are never freed."""
    library = _library()
    context: int = library.pcre2_match_context_create_8(None)
    library.pcre2_set_match_limit_8(context, MATCH_LIMIT)
    library.pcre2_set_heap_limit_8(context, HEAP_LIMIT_KB)
    if stack_bytes > DEFAULT_STACK:
        stack = library.pcre2_jit_stack_create_8(DEFAULT_STACK, min(stack_bytes, MAX_STACK), None)
        library.pcre2_jit_stack_assign_8(context, None, stack)
    return context


def load() -> None:
    """Load the library, which a confined process cannot do later; ``HostError`` if it is missing."""
    _library()


class Pattern:
    """A compiled pattern. ``HostError`` if it is invalid, or the library is missing."""

    def __init__(self, text: str, options: tuple[str, ...]) -> None:
        library = _library()
        bits = sum(1 << REGEX_OPTIONS.index(option) for option in options)  # the list is in the order of the bits
        if "utf" in options:  # keepalived also searches a page that is not valid UTF-8
            bits |= _MATCH_INVALID_UTF
        encoded = text.encode("utf-8", "surrogateescape")
        number, offset = ctypes.c_int(), ctypes.c_size_t()
        self._code = library.pcre2_compile_8(encoded, len(encoded), bits, ctypes.byref(number), ctypes.byref(offset), None)
        if not self._code:
            raise HostError(f"regex '{text}' is invalid at character {offset.value}: {_message(number.value)}")
        weakref.finalize(self, library.pcre2_code_free_8, self._code)
        self._data = library.pcre2_match_data_create_from_pattern_8(self._code, None)
        weakref.finalize(self, library.pcre2_match_data_free_8, self._data)
        self._span = library.pcre2_get_ovector_pointer_8(self._data)  # the start and the end of the latest match

    def search(self, subject: bytes, start: int = 0, stack_bytes: int = 0) -> int | None:
        """Return the offset of the first match at or after ``start``, or ``None``. A match must fit into one buffer.

        Raises ``SearchAborted`` if there is no match and a limit was reached. ``stack_bytes`` allows deeper backtracking.
        """
        library, context = _library(), _match_context(stack_bytes)
        library.pcre2_jit_compile_8(self._code, _JIT_COMPLETE_AND_PARTIAL_HARD)  # if this fails, the library interprets
        started_at = time.thread_time()
        error = 0
        while start <= len(subject):
            elapsed_s = time.thread_time() - started_at
            if elapsed_s > SEARCH_TIME_S:
                raise SearchAborted("regex search aborted: time limit exceeded")
            end = _buffer_end(subject, start)
            is_last = end == len(subject)
            result = library.pcre2_match_8(self._code, subject, end, start, 0 if is_last else _PARTIAL_HARD, self._data, context)
            next_start = end
            if result == _PARTIAL and self._span[0] > start:
                next_start = self._span[0]
            elif result == _PARTIAL and elapsed_s < FULL_BUFFER_TIME_S:
                # On a long line, the partial match of ``.*`` hides the complete matches in the buffer.
                result = library.pcre2_match_8(self._code, subject, end, start, _NOT_END_OF_LINE, self._data, context)
                next_start = start + BUFFER // 2
            if result >= 0:
                return int(self._span[0])
            if result not in (_NO_MATCH, _PARTIAL):
                error = result
            if is_last:
                break
            start = next_start
        if error:
            raise SearchAborted(f"regex search aborted: {_message(error)}")
        return None


def _buffer_end(subject: bytes, start: int) -> int:
    """Return the end of the buffer that begins at ``start``, extended by up to three bytes to complete a UTF-8 character."""
    end = min(start + BUFFER, len(subject))
    for byte in subject[end : end + 3]:
        if byte & 0xC0 != 0x80:
            break
        end += 1
    return end


@lru_cache(maxsize=_CACHE_SIZE)
def pattern(text: str, options: tuple[str, ...]) -> Pattern:
    return Pattern(text, options)


def _message(number: int) -> str:
    buffer = ctypes.create_string_buffer(256)
    _library().pcre2_get_error_message_8(number, buffer, len(buffer))
    return buffer.value.decode("utf-8", "replace")
