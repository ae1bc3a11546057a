"""Choose the mutants of the code that guards an agent's actions. Cosmic Ray generates them.

Cosmic Ray has eleven replacements for a `+`, and one for an `and`. So that arithmetic does not fill
the sample, it has at most one mutant for each place. A mutant's rank depends only on the seed and
on its own text, so an edit elsewhere leaves the rest of the sample as it is.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.provider import OperatorProvider

MODULES = (
    "peer/agents/connections/approvals.py",
    "peer/agents/connections/calls.py",
    "peer/agents/connections/paths.py",
    "peer/agents/connections/permissions.py",
    "peer/agents/connections/results.py",
    "peer/agents/connections/secrets.py",
    "peer/agents/connections/states.py",
    "peer/agents/journal/descriptions.py",
    "peer/agents/journal/mail.py",
    "peer/agents/journal/replay.py",
    "peer/agents/journal/store.py",
    "peer/agents/turns/causes.py",
    "peer/agents/turns/limits.py",
    "peer/agents/turns/outcomes.py",
    "peer/agents/turns/senders.py",
    "peer/agents/turns/states.py",
    "peer/trust/policy.py",
    "peer/trust/senders.py",
)
# The rest of the policy serves tasks, pools and copies.
FUNCTIONS = {
    "peer/trust/policy.py": {
        "_relate_member",
        "accepts",
        "allows",
        "classify",
        "decide",
        "find_allowed_ids",
        "is_allowed",
        "is_from_audience",
        "is_from_owner",
    }
}
Position = tuple[int, int]  # A line and a column.


class Place(NamedTuple):
    """A part of a module that can be mutated.

    Attributes:
        path: The module's path in the repository.
        line: The number of its first line.
        function: The name of the function whose body contains it, or "".
        label: Identifies it without a line number.
        mutations: Each of Cosmic Ray's operators for it, with the number of the occurrence.
    """

    path: str
    line: int
    function: str
    label: str
    mutations: list[tuple[Any, int]]


class Mutant(NamedTuple):
    """A module's `source` after one mutation, which has turned the lines `old` into `new`."""

    place: Place
    source: str
    old: str
    new: str


def sample_mutants(root: Path, seed: int, modules: tuple[str, ...] = MODULES) -> Iterator[Mutant]:
    """Yield one mutant for each place, in the order of a seed."""

    def rank(text: str) -> bytes:
        return sha256(f"{seed} {text}".encode()).digest()

    sources = {path: (root / path).read_text(encoding="utf-8") for path in modules}
    places = [place for path in modules for place in _list_places(path, sources[path])]
    for place in sorted(places, key=lambda place: rank(place.label)):
        operator, occurrence = min(
            place.mutations, key=lambda pair: rank(f"{place.label} {type(pair[0]).__name__}")
        )
        yield build_mutant(place, sources[place.path], operator, occurrence)


def build_mutant(place: Place, original: str, operator: Any, occurrence: int) -> Mutant:
    """Let Cosmic Ray apply one mutation to a module's source."""
    source = mutate_code(original, operator, occurrence)
    old, new = (text.splitlines()[place.line - 1].strip() for text in (original, source))
    return Mutant(place, source, old, new)


def _list_places(path: str, source: str) -> list[Place]:
    tree = ast.parse(source)
    annotations = list(_locate_annotations(tree))
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
    lines = source.splitlines()
    nodes = list(ast_nodes(get_ast(source)))
    provider = OperatorProvider()
    places: dict[tuple[Position, Position], Place] = {}
    for operator in (provider[name]() for name in provider if not provider[name].arguments()):
        spans = (span for node in nodes for span in operator.mutation_positions(node))
        for occurrence, (start, end) in enumerate(spans):
            line, column = start
            names = (
                node.name
                for node in functions
                if node.body[0].lineno <= line <= (node.end_lineno or 0)
            )
            function = next(names, "")
            is_annotation = any(first <= start < last for first, last in annotations)
            if is_annotation or function not in FUNCTIONS.get(path, {function}):
                continue
            label = f"{path} {function} {lines[line - 1]} {column} {end[0] - line} {end[1]}"
            place = places.setdefault((start, end), Place(path, line, function, label, []))
            place.mutations.append((operator, occurrence))
    return list(places.values())


def _locate_annotations(tree: ast.Module) -> Iterator[tuple[Position, Position]]:
    for node in ast.walk(tree):
        for field in ("annotation", "returns"):
            if part := getattr(node, field, None):
                yield (part.lineno, part.col_offset), (part.end_lineno, part.end_col_offset)
