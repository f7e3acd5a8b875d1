"""The configuration as frozen values, and the values that all layers exchange, such as the service table and the snapshot.

The configuration contains no files, source positions or runtime state. A name's suffix gives its unit (``_s``: seconds).

A reload compares values and applies only the differences. Equivalent settings therefore have equal values, however they were
written: addresses, for example, are stored in canonical text form.

Two rules keep a start and a command such as ``relevo status`` quick. The ``exports`` are imported at their first use, so that one
module of this package does not load all others. And the modules with many structs omit ``from __future__ import annotations``,
because msgspec would have to compile the text of each annotation before it can decode a value.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from relevo.model.exports import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        if not name[0].isupper():  # Python looks here for a submodule before it imports one
            raise AttributeError(name)
        return getattr(import_module("relevo.model.exports"), name)
