"""The result of reading an included file. The supervisor also needs it, and must not import the compiler."""

import msgspec


class Included(msgspec.Struct, frozen=True):
    """A file that an ``include`` names, with its ``text`` or an ``error``. ``missing``: nothing matches ``path``."""

    path: str
    text: str = ""
    error: str = ""
    missing: bool = False
