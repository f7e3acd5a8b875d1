"""Lists the keywords that a configuration uses."""

from relevo.config.language.registry import Block
from relevo.config.text.parse_tree import Statement


def used(block: Block, statements: list[Statement]) -> set[tuple[str, str]]:
    found = set()
    for statement in statements:
        keyword = block.table.get(statement.keyword)
        if keyword is None:
            continue
        found.add((block.name, keyword.name))
        if keyword.argument.block:
            found |= used(keyword.argument.block, statement.block or [])
    return found
