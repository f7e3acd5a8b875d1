"""Values that contain secrets, which must not appear in messages, logs or tracebacks."""

from typing import Any, ClassVar, Final

import msgspec

MASK: Final = "***"
SECRETS: Final = frozenset({"password", "secret", "webhook"})
"""Names of fields that are never displayed. A webhook URL is a secret, because it is sufficient to post messages."""


class WithSecrets(msgspec.Struct, frozen=True):
    """A value whose representation hides the fields that ``secrets`` names."""

    secrets: ClassVar[tuple[str, ...]] = ()

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [(name, MASK if name in self.secrets else getattr(self, name)) for name in self.__struct_fields__]

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in self.__rich_repr__())})"


class Secret(WithSecrets, frozen=True):
    """Data that a health check sends and that may be a credential: ``secret`` itself, or the only line of ``file``."""

    secrets = ("secret",)

    secret: bytes = b""
    file: str = ""
