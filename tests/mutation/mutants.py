"""Lists the mutants of a source file. Each operator, constant, condition, statement or attribute has at most two.

Cosmic Ray replaces operators and constants. (mutmut skips decorated functions, such as properties.) The other Python mutants and
the C mutants are text replacements: a removed operand, branch or statement, and a similar attribute of the same class.
"""

import difflib
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator

COMPARISONS = ("Lt_LtE", "LtE_Lt", "Gt_GtE", "GtE_Gt", "Eq_NotEq", "NotEq_Eq", "Is_IsNot")
ARITHMETIC = ("Add_Sub", "Sub_Add", "Mul_Div", "Div_Mul", "FloorDiv_Mul", "Mod_FloorDiv", "BitOr_BitAnd", "BitAnd_BitOr")
OPERATORS = [
    get_operator(f"core/{name}")()
    for name in (
        *(f"ReplaceComparisonOperator_{pair}" for pair in COMPARISONS),
        *(f"ReplaceBinaryOperator_{pair}" for pair in ARITHMETIC),
        *("ReplaceUnaryOperator_Delete_Not", "ReplaceUnaryOperator_Delete_USub", "ReplaceTrueWithFalse", "ReplaceFalseWithTrue"),
        *("ReplaceBreakWithContinue", "ReplaceContinueWithBreak", "NumberReplacer", "ZeroIterationForLoop"),
    )
]
OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}

NESTED = r"\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
OPERAND = rf"(?:(?!&&|\|\|)[^()?:;,]|{NESTED})+"
C_SWAPS = {"<": "<=", "<=": "<", ">": ">=", ">=": ">", "==": "!=", "!=": "==", "+": "-", "-": "+", "|=": "&="}
C_PATCHES = (  # the first group is replaced
    (r"(?<=\s)([<>]=?|[=!|]=|[-+])(?=\s)", C_SWAPS.get),
    (rf"(\s(?:&&|\|\|)\s{OPERAND})(?=[);]|\s(?:&&|\|\||\?))", lambda _: ""),
    (rf"(?:\(|return |\s= )((?:(?!\s=\s){OPERAND})\s(?:&&|\|\|)\s+)", lambda _: ""),
    (rf"\bif ({NESTED})", lambda _: "(0)"),
    (r"(?m)^\t+((?!barrier|bpf_spin|return)(?:\w+\(|\w+(?:->|\.)\S+ [-+|&]?= )[^;{]*);", lambda _: "(void)0"),
    (r"(?m)(?:^#define \w+ |[<>=+-] )(\d+)\b", lambda number: str(int(number) + 1)),
)


class Mutant(NamedTuple):
    path: str
    line: int
    statement: range
    """The lines of the enclosing statement."""
    function: range
    """The lines of the body of the outermost enclosing function; empty for code that runs on import."""
    source: Callable[[], str]


def mutants_of(path, lines):
    """Return the mutants in some lines of a file by name. The name is FILE:LINE:NUMBER; the numbers start at 1 in each line."""
    text = Path(path).read_text()
    found = python_mutants(path, text, lines) if path.endswith(".py") else c_mutants(path, text)
    numbers, named = Counter(), {}
    for mutant in sorted((mutant for mutant in found if mutant.line in lines), key=lambda mutant: mutant.line):
        numbers[mutant.line] += 1
        named[f"{path}:{mutant.line}:{numbers[mutant.line]}"] = mutant
    return named


def spliced(text, start, end, replacement):
    return text[:start] + replacement + text[end:]


def c_mutants(path, text):
    code = re.sub(r"(?s)/\*.*?\*/", lambda comment: re.sub(".", " ", comment[0]), text)
    pointers = set(re.findall(r"[ ,]\*(\w+)(?: =|[,;])", code))
    for pattern, replace in C_PATCHES:
        for match in re.finditer(pattern, code):
            if match[1].strip("()!&| \t\n") not in pointers:  # the verifier requires the checks for null
                source = partial(spliced, text, *match.span(1), replace(match[1]))
                yield Mutant(path, code.count("\n", 0, match.start(1)) + 1, range(0), range(0), source)


def with_operator(text, operator, position):
    """Return the text after the first mutation of a Cosmic Ray operator at a position."""
    positions = [found for node in ast_nodes(get_ast(text)) for found in operator.mutation_positions(node)]
    return mutate_code(text, operator, positions.index(position))


def python_mutants(path, text, lines):
    starts = [0, 0, *(newline.end() for newline in re.finditer("\n", text))]
    for node in ast_nodes(get_ast(text)):
        if lines.isdisjoint(range(node.start_pos[0], node.end_pos[0] + 1)):
            continue
        changes = []
        for operator in OPERATORS:
            if positions := list(operator.mutation_positions(node)):
                changes.append((positions[0][0][0], partial(with_operator, text, operator, positions[0])))
        for first, last, replacement in replacements(node):
            start, end = (starts[line] + column for line, column in (first.start_pos, last.end_pos))
            changes.append((first.start_pos[0], partial(spliced, text, start, end, replacement)))
        if changes and not is_declaration(node):
            yield from (Mutant(path, line, *enclosing_lines(node, line), source) for line, source in changes)


def replacements(node):
    """Yield the first and last node of each text to replace, and its replacement."""
    parts = getattr(node, "children", [])
    if node.type in ("and_test", "or_test"):
        yield parts[0], parts[1], ""
        yield from ((keyword, operand, "") for keyword, operand in zip(parts[1::2], parts[2::2], strict=True))
    elif node.type == "keyword" and node.value in ("if", "elif"):
        condition = node.get_next_sibling()
        values = {"comp_if": ["True"], "test": ["True", "False"]}.get(node.parent.type, ["False"])
        yield from ((condition, condition, value) for value in values)
    elif node.type == "simple_stmt" and node.search_ancestor("funcdef") and has_only_side_effects(parts[0]):
        yield parts[0], parts[0], "pass"
    elif node.type == "name" and node.get_next_leaf() == "(":
        if node.value in OPPOSITES:
            yield node, node, OPPOSITES[node.value]
    elif node.type == "name" and is_last_attribute(node) and sibling_of(node.value):
        yield node, node, sibling_of(node.value)


def is_last_attribute(name):
    return name.parent.type == "trailer" and name.get_previous_leaf() == "." and name.get_next_leaf() != "."


def has_only_side_effects(statement):
    """Return whether a statement can be removed without leaving a name undefined."""
    if statement.type == "expr_stmt":
        target, operator = statement.children[:2]
        return operator.type == "operator" and (operator != "=" or target.type == "atom_expr")
    return statement.type in ("atom_expr", "del_stmt", "yield_expr")


def is_declaration(node):
    """Return whether a node is in an annotation, an assertion, a class header or a block for the type checker."""
    if node.parent.type == "parameters" or node.parent.get_code().strip() == "strict=True":  # a bare *, and the assertion of zip
        return True
    while parent := node.parent:
        if (
            parent.type in ("tfpdef", "assert_stmt")
            or (parent.type == "annassign" and node is parent.children[1])
            or (parent.type == "funcdef" and node is parent.annotation)
            or (parent.type == "classdef" and node is not parent.children[-1])
            or (parent.type == "decorated" and parent.children[-1].type == "classdef" and node is not parent.children[-1])
            or (parent.type == "if_stmt" and parent.children[1].get_code().strip() == "TYPE_CHECKING")
        ):
            return True
        node = parent
    return False


def enclosing_lines(node, line):
    statement, function = range(line, line + 1), range(0)
    while parent := node.parent:
        lines = range(
            node.get_first_leaf().get_next_leaf().line if node.type == "suite" else node.start_pos[0], last_line(node) + 1
        )
        if node.type == "simple_stmt" or (parent.type.endswith("_stmt") and node.type != "suite" and line in lines):
            statement = lines
        if parent.type == "funcdef":
            function = lines if node is parent.children[-1] else range(0)
        node = parent
    return statement, function


def last_line(node):
    return node.get_last_leaf().line


@cache
def attribute_groups():
    """Map each field, property and enum member to the names that have the same type, for each class that declares it."""
    groups = defaultdict(list)
    for path in sorted(Path("src").rglob("*.py")):
        for body in re.findall(r"(?m)^class .*\n((?:[ )].*\n|\n)+)", path.read_text()):
            types = dict(re.findall(r"(?m)^    (\w+)(?:: ([^=#\n]*[^=#\s])|(?<=[A-Z]) = )", body))
            types.update(re.findall(r"property\n    def (\w+)\(self\) -> (.+):", body))
            for name, kind in types.items():
                groups[name].append({other for other in types if types[other] == kind and other != name})
    return groups


@cache
def sibling_of(name):
    """Return the most similar attribute that has the same type in every class with this attribute, or an empty string."""
    candidates = set.intersection(*attribute_groups().get(name, [set()]))
    return "".join(difflib.get_close_matches(name, candidates, n=1, cutoff=0))
