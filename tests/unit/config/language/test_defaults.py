"""Each default is declared once: changing it there changes both the program's behaviour and the manual.

Each test changes one default, in the keyword's declaration or in the model, and compiles a file that has the block but not the
keyword.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec
import pytest

from relevo.config import Diagnostics, compile_text
from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.defaults import default_of, default_owners, defaults_of
from relevo.config.language.inheritance import plan_of
from relevo.config.language.keyword_reference import PLACEHOLDER, blocks, entry, explain
from relevo.config.language.registry import Block, Keyword, SupportLevel
from relevo.config.snmp.keywords import ENABLE_SNMP
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.config.text.parse_tree import parse
from relevo.daemon import balancer, vrrp
from relevo.web import access_control

Row = tuple[Block, Keyword[Any]]
ALL = {block.name: block for block in blocks()}

FILE = """
bfd_instance b {
    neighbor_ip 10.0.0.2
}
vrrp_script s {
    script /bin/true
}
track_file f {
    file /f
}
vrrp_track_process p {
    process nginx
}
vrrp_instance VI {
    interface eth0
    virtual_router_id 1
    virtual_ipaddress {
        192.0.2.1
    }
    track_script {
        s
    }
    track_file {
        f
    }
    track_process {
        p
    }
    track_bfd {
        b
    }
}
vrrp_instance SIGNED {
    interface eth0
    virtual_router_id 2
    virtual_ipaddress {
        192.0.2.2
    }
    auth_hmac {
        key 1 0123456789abcdef0123456789abcdef
        active_key 1
    }
}
vrrp_instance IPV6 {
    interface eth0
    virtual_router_id 3
    virtual_ipaddress {
        fe80::1
        192.0.2.3
    }
    virtual_ipaddress_excluded {
        10.0.0.9 dev eth1
    }
    track_interface {
        eth1 weight 5
    }
    use_vmac
}
vrrp_instance EMPTY {
    interface eth0
    virtual_router_id 4
    address_provider {
        attach_script /bin/true
        check_script /bin/true
    }
}
vrrp_sync_group G {
    group {
        IPV6
    }
}
static_ipaddress {
    192.0.2.9
}
virtual_server 192.0.2.1 80 {
    real_server 10.0.0.1 80 {
        AGENT_CHECK {
            connect_port 9
        }
        BFD_CHECK {
            name b
        }
        DNS_CHECK {
        }
        HTTP_GET {
            url {
                path /
            }
            url {
                path /
                regex x
                regex_max_offset 9
            }
            url {
                path /
                regex x
            }
        }
        SSL_GET {
            url {
                path /
            }
        }
        MISC_CHECK {
            misc_path /bin/true
        }
        PGSQL_CHECK {
        }
        PGSQL_CHECK {
            tls
        }
        MYSQL_CHECK {
        }
        MYSQL_CHECK {
            tls
        }
        REDIS_CHECK {
        }
        REDIS_CHECK {
            tls
        }
        TCP_CHECK {
            tls
        }
        PING_CHECK {
        }
        SMTP_CHECK {
            host {
            }
        }
        TCP_CHECK {
        }
        UDP_CHECK {
        }
    }
    real_server 10.0.0.2 80 {
    }
    sorry_server 10.0.0.3 80
    discover dns example.org
}
virtual_server 192.0.2.3 80 {
    quorum 2
    real_server 10.0.0.1 80 {
    }
    real_server 10.0.0.2 80 {
    }
}
web {
}
bgp {
    announce 192.0.2.1 symmetric
}
SSL {
}
"""


def default_declarations(block: Block, row: Keyword[Any]) -> list[Row]:
    """Return the keywords that declare the default. A switch may have none; its outermost source is used then."""
    end = row.sources[-1] if row.sources else (block.name, row.name)
    return default_owners(block, row) or [(ALL[end[0]], ALL[end[0]].table[end[1]])]


def non_default_value(block: Block, row: Keyword[Any]) -> Any:
    """Return a valid value that differs from the default."""
    default = default_of(block, row)
    for word in row.argument.limits.split():
        diagnostics = Diagnostics()
        (statement,) = parse(f"{row.name} {word}", "f", lambda pattern, including: [], diagnostics).statements
        with suppress(Rejected):
            value = row.argument.read(Cursor(statement, diagnostics))
            if value != default:
                return value
    if isinstance(default, bool):
        return not default
    if isinstance(default, str):
        return f"{default[:-1]}{'9' if default[-1:] == '8' else '8'}"
    if isinstance(default, tuple):
        return (default[0] - 1, *default[1:])
    if isinstance(default, msgspec.Struct):
        return type(default)(*(value + 1 for value in msgspec.structs.astuple(default)))
    return default + (b"x" if isinstance(default, bytes) else 1)


class DefaultPatcher:
    """Changes defaults at their declaration until the end of a test."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self._patch = patch
        self._undone: list[tuple[msgspec.Struct, str, Any]] = []

    def change(self, rows: list[Row]) -> None:
        models: dict[type[msgspec.Struct], dict[str, Any]] = {}
        for block, row in rows:
            value, model = non_default_value(block, row), block.model_of(row)
            if model is None or row.default is not None:
                self._set(row, "default", value)
            else:
                models.setdefault(model, {})[row.target or row.name] = value
        for model, defaults in models.items():
            self._replace(model, defaults)
        self._clear_caches()

    def _set(self, struct: msgspec.Struct, field: str, value: Any) -> None:
        self._undone.append((struct, field, getattr(struct, field)))
        msgspec.structs.force_setattr(struct, field, value)

    def _replace(self, model: type[msgspec.Struct], defaults: dict[str, Any]) -> None:
        """Replace ``model`` by a subclass with other defaults in all configuration modules and blocks."""
        fields = [(name, Any, value) for name, value in defaults.items()]
        all_named = model.__struct_defaults__[:1] == (msgspec.NODEFAULT,)
        changed = msgspec.defstruct(model.__name__, fields, bases=(model,), frozen=True, kw_only=all_named)
        for module in [module for name, module in sys.modules.items() if name.startswith("relevo.config.")]:
            for name in [name for name, known in vars(module).items() if known is model]:
                self._patch.setattr(module, name, changed)
        for block in ALL.values():
            if model in block.models:
                self._set(block, "models", tuple(changed if each is model else each for each in block.models))

    @staticmethod
    def _clear_caches() -> None:
        plan_of.cache_clear()
        for block in ALL.values():
            block.defaults.clear()

    def restore(self) -> None:
        for struct, field, value in reversed(self._undone):
            msgspec.structs.force_setattr(struct, field, value)
        self._clear_caches()


@pytest.fixture
def patcher(monkeypatch: pytest.MonkeyPatch) -> Iterator[DefaultPatcher]:
    found = DefaultPatcher(monkeypatch)
    yield found
    found.restore()


def compiled(snmp: bool) -> tuple[Any, list[str]]:
    found = compile_text(FILE, "f", environment=HostEnvironment(snmp=snmp))
    return msgspec.to_builtins(found.configuration), [diagnostic.message for diagnostic in found.diagnostics]


@pytest.fixture(scope="module")
def unchanged():
    return {snmp: compiled(snmp) for snmp in (False, True)}


KEYWORDS = [
    pytest.param(block, row, id=f"{block.name or 'root'}.{row.name}")
    for block in ALL.values()
    for row in block.keywords
    if row.support is SupportLevel.SUPPORTED and not (row.sets or row.alias_of) and default_of(block, row) not in (None, ())
]


@pytest.mark.parametrize(("block", "row"), KEYWORDS)
def test_a_default_is_changed_in_one_place(block, row, patcher, unchanged):
    snmp = row not in ENABLE_SNMP  # SNMP is on, so that its settings are in the model, unless this keyword turns it on
    manual = entry(block, row).default
    patcher.change(default_declarations(block, row))
    assert compiled(snmp) != unchanged[snmp]
    assert entry(block, row).default != manual


def default_location(block: Block, row: Keyword[Any]) -> object:
    """Return where a keyword's own default is declared: in the keyword or in a model field."""
    model, field = block.model_of(row), row.target or row.name
    in_model = model is not None and defaults_of(model).get(field) is not None
    return row.name if row.default is not None else (model, field) if in_model else None


def test_no_default_is_declared_twice():
    for block in ALL.values():
        for row in block.keywords:
            model = block.model_of(row)
            assert row.default is None or model is None or not defaults_of(model).get(row.target or row.name), row.name
            chain = {
                default_location(block, row),
                *(default_location(ALL[name], ALL[name].table[keyword]) for name, keyword in row.sources),
            }
            assert len(chain - {None}) <= 1, (block.name, row.name)


def test_default_text_without_placeholder_describes_an_unset_value():
    for block in ALL.values():
        for row in block.keywords:
            if row.default_text and not PLACEHOLDER.search(row.default_text):
                default = default_of(block, row)
                assert not default or not row.argument.format(default), (block.name, row.name)


@pytest.mark.parametrize(
    ("keyword", "used"),
    [
        ("vrrp_process_name", f"relevo-{vrrp.ROLE.name}"),
        ("checker_process_name", f"relevo-{balancer.ROLES['ipvs'].name}"),
        ("host_name", " ".join(access_control.LOCAL_NAMES)),
    ],
)
def test_default_text_matches_the_value_used_at_run_time(keyword, used):
    """These defaults are defined in components that the configuration package cannot import."""
    assert [found.default for found in explain(keyword)] == [used]
