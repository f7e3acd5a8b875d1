"""The names of routing tables, which iproute2 keeps in ``rt_tables`` files.

::

    global_defs {
        iproute_usr_dir /opt/iproute2/share
        iproute_etc_dir /opt/iproute2/etc
    }
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from relevo.config.language.argument_types import text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.routes.common_options import as_number
from relevo.config.text.includes import NO_INCLUDER, Reader

USR_DIRECTORIES: Final = ("/usr/share/iproute2", "/usr/lib/iproute2")
ETC_DIRECTORY: Final = "/etc/iproute2"

USR_DIRECTORY_KEYWORD: Final = Keyword(
    "iproute_usr_dir",
    text("a directory"),
    "directory with the distribution's routing table names, in `rt_tables` and `rt_tables.d`",
    default_text=" and ".join(USR_DIRECTORIES),
)
ETC_DIRECTORY_KEYWORD: Final = Keyword(
    "iproute_etc_dir",
    text("a directory"),
    "directory with the local routing table names, which override those in `iproute_usr_dir`",
    default_text=ETC_DIRECTORY,
)
KEYWORDS: Final = (USR_DIRECTORY_KEYWORD, ETC_DIRECTORY_KEYWORD)


def table_names(defaults: Fields, of_host: Mapping[str, int], reader: Reader) -> Mapping[str, int]:
    """Return the table IDs by name. ``of_host`` has those of the default directories; ``reader`` reads any others."""
    usr, etc = defaults.given(USR_DIRECTORY_KEYWORD), defaults.given(ETC_DIRECTORY_KEYWORD)
    if usr is None and etc is None:
        return of_host
    tables: dict[str, int] = {}
    for directory in (*((usr,) if usr else USR_DIRECTORIES), etc or ETC_DIRECTORY):
        # keepalived resolves a relative path against its working directory, which is the root.
        for file in reader(f"/{directory.strip('/')}/{{rt_tables,rt_tables.d/*.conf}}", NO_INCLUDER):
            tables |= parse_table_names(file.text)
    return tables


def parse_table_names(content: str) -> dict[str, int]:
    """Parse lines such as ``254 main``. Invalid lines are ignored."""
    tables = {}
    for line in content.splitlines():
        words = line.partition("#")[0].split()
        if len(words) == 2 and words[0].isalnum() and (number := as_number(words[0])) is not None:
            tables[words[1]] = number
    return tables
