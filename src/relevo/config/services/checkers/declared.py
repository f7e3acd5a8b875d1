"""Generates the blocks of the check types that declare their keywords in ``model/checks``.

::

    PING_CHECK {
        retry 3
    }
    PGSQL_CHECK {
        user monitor
        role primary
    }
    MYSQL_CHECK {
        user monitor
        role synced
    }
    REDIS_CHECK {
        password_file /etc/relevo/redis.password
    }
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, boolean, text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checks import (
    CONNECTION,
    SECRET_FILE,
    SECRET_TEXT,
    CommonSettings,
    read_literal,
    register,
    timing,
    verifies,
)
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import PROBE_TYPES, CheckTiming, NetworkCheck, Setting, TlsCheck

_COMMON: Final = (*CONNECTION, *timing())


def _argument(setting: Setting) -> Argument[Any]:
    def read_choice(cursor: Cursor) -> str:
        word = cursor.word(setting.value)
        if word not in setting.choices:  # the word is kept: without the requirement, unsuitable servers would pass
            message = f"unknown {setting.name} '{word}': the check always fails"
            cursor.report(Severity.ERROR, message, f"one of {' '.join(setting.choices)}")
        return word or '""'

    if setting.choices:
        return Argument(read_choice, "WORD", limits=" ".join(setting.choices))
    if setting.secret:
        return SECRET_TEXT
    return Argument(read_literal, text(setting.value).syntax) if setting.value else boolean()


def keywords_of(model: type[NetworkCheck]) -> Iterator[Keyword[Any]]:
    """Yield the keywords that all network checks have, and those of the type's ``settings``."""
    yield from _COMMON
    for setting in model.settings:
        name, default_text = setting.name, "none (required)" if setting.required else setting.default_text
        yield Keyword(name, _argument(setting), setting.help, default_text=default_text)
        if setting.secret:
            yield Keyword(f"{name}_file", SECRET_FILE, f"file that contains the {setting.help}", sets=name)


def build_check(fields: Fields, common: CommonSettings, **computed: Any) -> NetworkCheck:
    """Build a check from a block that has the keywords of ``keywords_of``."""
    model = fields.block.models[0]
    assert issubclass(model, NetworkCheck)
    for setting in model.settings:
        if setting.required and setting.name not in fields:
            message = f"{fields.block.name} has no {setting.name}"
            fields.report(Severity.ERROR, "", message, f"add '{setting.name}' with {setting.value}")
    if issubclass(model, TlsCheck):
        tls = fields.get("tls", fields.get("verify") or "sni_name" in fields or fields.effective(fields.block.table["tls"]))
        computed |= {"tls": tls, "verify": tls and verifies(fields)}
    return fields.into(model, timing=common.timing, connect=common.connect, bind=common.bind, **computed)


for _model in PROBE_TYPES:
    if _model.summary:
        _block = Block(str(_model.__struct_config__.tag), tuple(keywords_of(_model)), (_model, CheckTiming))
        register(_block, _model.summary, build_check)
