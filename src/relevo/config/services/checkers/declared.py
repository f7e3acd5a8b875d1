"""Generates the blocks of the check types that declare their keywords in ``model/checks``.

::

    PING_CHECK {
        retry 3
    }
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, boolean, text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import RELEVO_ONLY, Block, Keyword
from relevo.config.services.checks import CONNECTION, CheckType, CommonSettings, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import PROBE_TYPES, CheckTiming, NetworkCheck, Setting

_COMMON: Final = (*CONNECTION, *timing())


def _keyword(setting: Setting) -> Keyword[Any]:
    def read_choice(cursor: Cursor) -> str:
        word = cursor.word(setting.value)
        if word not in setting.choices:  # the word is kept: without the requirement, unsuitable servers would pass
            message = f"unknown {setting.name} '{word}': the check always fails"
            cursor.report(Severity.ERROR, message, f"one of {' '.join(setting.choices)}")
        return word or '""'

    argument: Argument[Any] = text(setting.value) if setting.value else boolean()
    if setting.choices:
        argument = Argument(read_choice, "WORD", limits=" ".join(setting.choices))
    default_text = "none (required)" if setting.required else setting.default_text
    return Keyword(setting.name, argument, setting.help, default_text=default_text, since=RELEVO_ONLY)


def _register(model: type[NetworkCheck]) -> None:
    name = str(model.__struct_config__.tag)

    def build(fields: Fields, common: CommonSettings) -> NetworkCheck:
        for setting in model.settings:
            if setting.required and setting.name not in fields:
                fields.report(Severity.ERROR, "", f"{name} has no {setting.name}", f"add '{setting.name}' with {setting.value}")
        return fields.into(model, timing=common.timing, connect=common.connect, bind=common.bind)

    block = Block(name, (*_COMMON, *map(_keyword, model.settings)), (model, CheckTiming))
    register(CheckType(name, model.summary, block, build, since="" if model.in_keepalived else RELEVO_ONLY))


for _model in PROBE_TYPES:
    if _model.summary:
        _register(_model)
