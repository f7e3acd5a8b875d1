"""The configuration language: text → lines → tree → blocks → model, with a source position for every diagnostic.

``compile_text`` is the whole compiler; it reads no file. The caller passes a ``Reader``, which reads included files.
"""

from relevo.config.compile import Compiled, compile_text
from relevo.config.text.diagnostics import STATUS_UNREADABLE, Finding, Findings, Severity, exit_status, render
from relevo.config.text.includes import Included, Reader
from relevo.config.text.macro_definitions import Surroundings
from relevo.config.text.position import How, Place, Places, Step
from relevo.config.text.preprocess import flatten

__all__ = [
    "STATUS_UNREADABLE",
    "Compiled",
    "Finding",
    "Findings",
    "How",
    "Included",
    "Place",
    "Places",
    "Reader",
    "Severity",
    "Step",
    "Surroundings",
    "compile_text",
    "exit_status",
    "flatten",
    "render",
]
