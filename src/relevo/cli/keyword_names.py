"""Replaces model field names with configuration keywords in the text output of ``relevo plan``, ``reload`` and ``diff``.

::

    virtual_servers 192.0.2.80:80 delay_loop_s   →   virtual_server 192.0.2.80:80 delay_loop
    VI_1 garp delay_s                            →   VI_1 garp_master_delay

The daemon reports paths in the model, because its supervisor must not import ``relevo.config``. This module follows each path
through the model's types and looks the fields up in the keyword registry. A field that cannot be traced to a single keyword keeps
its name, which is also its key in ``relevo config``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any, Final, NamedTuple, get_args, get_origin

import msgspec
from msgspec.structs import replace

from relevo.config.language.keyword_reference import blocks
from relevo.config.language.registry import Keyword
from relevo.model import Check, Configuration, RealServer, SyncGroup, VirtualServer, VrrpInstance
from relevo.model.config_diff import Difference
from relevo.model.reload import Consequence, Step, StepAction
from relevo.model.trackers import TrackFile, TrackProcess, VrrpScript

Model = type[msgspec.Struct]

_EDITED: Final[dict[StepAction, tuple[Model, ...]]] = {
    StepAction.EDIT_SERVICE: (VirtualServer,),
    StepAction.EDIT_SERVER: (RealServer,),
    StepAction.EDIT_CHECK: get_args(Check),
    StepAction.EDIT_TRACKER: (VrrpScript, TrackFile, TrackProcess),
}
"""The operations whose detail lists changed fields, and the models that have those fields."""
_NAMED: Final[tuple[Model, ...]] = (VrrpInstance, SyncGroup, VirtualServer, RealServer, *get_args(Check))
"""The models that the subject of a consequence identifies by name alone, without the path to them."""
DERIVED: Final = {
    ("GlobalDefs", "script_timeout_s"): "script_timeout",
    ("GlobalDefs", "script_timeout_action"): "script_timeout",
    ("Directors", "addresses"): "directors",
    ("Directors", "key_file"): "directors_key",
    ("Directors", "witnesses"): "witness",
    ("Directors", "yields_without_quorum"): "no_quorum_policy",
    ("Directors", "heartbeat_timeout_s"): "heartbeat_timeout",
    ("Directors", "fence"): "fence_script",
    ("SyncDaemon", "key_file"): "lvs_sync_key",
    ("VrrpInstance", "addresses"): "virtual_ipaddress",
    ("VrrpInstance", "excluded_addresses"): "virtual_ipaddress_excluded",
    ("VrrpInstance", "multicast_group"): "mcast_dst_ip",
    ("VrrpInstance", "routes"): "virtual_routes",
    ("VrrpInstance", "rules"): "virtual_rules",
    ("VrrpInstance", "source_address"): "unicast_src_ip",
    ("SyncGroup", "members"): "group",
    ("StaticNetwork", "addresses"): "static_ipaddress",
    ("StaticNetwork", "routes"): "static_routes",
    ("StaticNetwork", "rules"): "static_rules",
    ("VirtualServer", "discovery"): "discover",
    ("VirtualServer", "forwarding"): "lb_kind",
    ("VirtualServer", "local_addresses"): "laddr_group_name",
    ("VirtualServer", "mark"): "fwmark",
    ("VirtualServer", "sorry_forwarding"): "sorry_server_lvs_method",
    ("RealServer", "backup"): "backup_real_server",
    ("RealServer", "forwarding"): "lb_kind",
}
"""The keywords of fields that a model builder computes, so that no ``Keyword.target`` names them."""


class _Field(NamedTuple):
    """The type of a model field: the models that it can contain, and whether it is a list."""

    models: tuple[Model, ...]
    is_list: bool


def difference_in_keywords(difference: Difference) -> Difference:
    """Return a difference with keywords in its path, and with its values as they are written for that keyword."""
    path, keyword = _translate(difference.path, (Configuration,), has_element_names=True)
    return Difference(tuple(path), _written(difference.former, keyword), _written(difference.latter, keyword))


def step_in_keywords(step: Step) -> Step:
    """Return an operation with keywords in its list of changed settings."""
    if step.do not in _EDITED:
        return step
    return replace(step, detail=", ".join(_change(text, _EDITED[step.do]) for text in step.detail.split(", ")))


def consequence_in_keywords(consequence: Consequence) -> Consequence:
    return replace(consequence, subjects=tuple(map(_subject, consequence.subjects)))


def _subject(subject: str) -> str:
    first, *rest = subject.split(" ")
    if first in _fields(Configuration):
        return " ".join(_translate([first, *rest], (Configuration,))[0])
    return " ".join([first, *_translate(rest, _NAMED)[0]])


def _change(text: str, models: tuple[Model, ...]) -> str:
    """Translate ``PATH OLD → NEW``."""
    before, arrow, new = text.partition(" → ")
    if not arrow:  # part of a value that contains a comma
        return text
    *words, old = before.split(" ")
    path, keyword = _translate(words, models)
    if {old, new} == {"on", "off"}:
        old, new = (_written(value == "on", keyword) if keyword else value for value in (old, new))
    return f"{' '.join([*path, old])} → {new}"


def _written(value: Any, keyword: Keyword[Any] | None) -> Any:
    """Convert a number or a switch to its keyword's notation: ``min_rx`` is in milliseconds, and some switches are inverted."""
    if keyword is None or not isinstance(value, int | float):
        return value
    return keyword.argument.format(value) or value


def _translate(
    words: Sequence[str], models: tuple[Model, ...], *, has_element_names: bool = False
) -> tuple[list[str], Keyword[Any] | None]:
    """Translate a path that starts in one of ``models``. Also return the keyword whose target is the path's last word, if any.

    Words that are not fields, such as names and addresses, are kept. With ``has_element_names``, a name follows each list.
    """
    translated: list[str] = []
    keyword = None
    group = ""  # the previous word, if it is a field that only groups settings, such as `timing`
    parent = models[0]  # the model that has the previous field
    expects_name = False
    for word in words:
        owner = None if expects_name else next((model for model in models if word in _fields(model)), None)
        if owner is None:
            translated.append(word)
            keyword, group, expects_name = None, "", False
            continue
        field = _fields(owner)[word]
        keyword = _targets().get((owner, word))
        name = keyword.name if keyword else DERIVED.get((owner.__name__, word)) or _block_name(field)
        name = name or _similar_keyword(word, field, group, parent if group else owner)
        if name and group:
            translated.pop()
        translated.append(name or word)
        group = word if field.models and not field.is_list and not name else ""
        parent, models, expects_name = owner, field.models, field.is_list and has_element_names
    return translated, keyword


def _block_name(field: _Field) -> str:
    """Return the keyword of the block that declares a field's model, such as ``real_server`` for ``real_servers``."""
    return _block_names().get(field.models[0], "") if len(field.models) == 1 else ""


def _similar_keyword(word: str, field: _Field, group: str, owner: Model) -> str:
    """Return the keyword of ``owner``'s block for a field that the model builder sets, if the names match.

    They may differ by a group (``connect port``, ``connect_port``), a plural, or a unit and a prefix (``timeout_s``,
    ``misc_timeout``).
    """
    if field.models and not field.is_list:
        return ""
    known = _keywords_by_model().get(owner, {})
    if group:
        candidates = [f"{group}_{word}"]
    elif word.endswith("_s"):
        candidates = [word[:-2], *(name for name in known if name.endswith(f"_{word[:-2]}"))]
    else:
        candidates = [word.removesuffix("s")]
    return next((known[candidate] for candidate in candidates if candidate in known), "")


@cache
def _fields(model: Model) -> dict[str, _Field]:
    return {
        field.encode_name: _Field(tuple(_models_in(field.type)), get_origin(field.type) is tuple)
        for field in msgspec.structs.fields(model)
    }


def _models_in(annotation: Any) -> Iterator[Model]:
    if get_origin(annotation) is None and isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        yield annotation
    for argument in get_args(annotation):
        yield from _models_in(argument)


@cache
def _targets() -> dict[tuple[Model, str], Keyword[Any]]:
    """Return the keyword that sets each field. Aliases are skipped."""
    targets: dict[tuple[Model, str], Keyword[Any]] = {}
    for block in blocks():
        for keyword in block.keywords:
            if keyword.key == keyword.name and (model := block.model_of(keyword)):
                targets.setdefault((model, keyword.target or keyword.name), keyword)
    return targets


@cache
def _keywords_by_model() -> dict[Model, dict[str, str]]:
    """Return the keywords of each model's block, with aliases mapped to the preferred keyword."""
    return {model: {keyword.name: keyword.key for keyword in block.keywords} for block in blocks() for model in block.models}


@cache
def _block_names() -> dict[Model, str]:
    """Return the name of each model's own block. A model that is also part of another block has none."""
    shared = {model for block in blocks() for model in block.models[1:]}
    return {block.models[0]: block.name for block in blocks() if block.models and block.models[0] not in shared}
