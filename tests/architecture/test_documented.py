"""Checks that the documents, tests and code agree on rule ids, and that commands have help.

A rule id such as `PAGE-3` is defined exactly once, in bold (`**PAGE-3**`). SPEC.md defines the
rules that other implementations rely on, and the chapters in tests/requirements the further
guarantees of this implementation and its optional parts. Tests and code cite ids without bold.
The behaviour that a rule requires is checked by the tests that cite it.
"""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click
import pytest

from peer.interfaces.cli import cli
from tests.docs.reference import walk_commands
from tests.support.specification import read_specification

if TYPE_CHECKING:
    from tests.conftest import Source

CORE_CHAPTERS = {"core", "formats", "roles"}
CODING_PARTS = ("code", "delegation", "forge", "handoff", "lessons", "pools", "sessions", "tasks")
RULE_DEFINITION = re.compile(r"\*\*([A-Z]+-[0-9]+)\*\*")
RULE_ID = re.compile(r"\b([A-Z]+-[0-9]+)\b")


@pytest.fixture(scope="module")
def rules_text(root: Path) -> str:
    """Return the text of the documents that define rules."""
    return read_specification(root)


@pytest.fixture(scope="module")
def defined_rules(rules_text: str) -> set[str]:
    """Return the ids of all defined rules."""
    return set(RULE_DEFINITION.findall(rules_text))


def test_chapters_of_the_specification_mirror_the_tree(root: Path) -> None:
    expected = {*CORE_CHAPTERS, "engines", "channels"}
    expected |= {
        f"extensions/{file.parent.name}" for file in root.glob("peer/extensions/*/__init__.py")
    }
    expected |= {f"coding/{name}" for name in CODING_PARTS}
    directory = root / "tests/requirements"
    chapters = {file.relative_to(directory).with_suffix("") for file in directory.rglob("*.md")}
    assert {chapter.as_posix() for chapter in chapters} == expected
    assert all((root / "peer" / name / "__init__.py").exists() for name in expected - CORE_CHAPTERS)


def test_every_specification_rule_is_defined_once(rules_text: str, defined_rules: set[str]) -> None:
    assert defined_rules, "no rule is defined in the form **PAGE-3**"
    counts = Counter(RULE_DEFINITION.findall(rules_text))
    assert not {rule: count for rule, count in counts.items() if count > 1}


def test_every_requirement_in_the_specification_has_a_rule_id(rules_text: str) -> None:
    """Each paragraph, list item or table row that contains MUST defines a rule."""
    text = re.sub(r"^```.*?^```", "", rules_text, flags=re.DOTALL | re.MULTILINE)
    blocks = re.split(r"\n\s*\n|\n(?=\s*(?:[-*|]|\d+\.)\s)|\n(?=\|)", text)
    unnumbered = [
        " ".join(block.split())[:90]
        for block in blocks
        if re.search(r"\bMUST\b", block)
        and not RULE_DEFINITION.search(block)
        and "RFC 2119" not in block
    ]
    assert not unnumbered, f"MUST without an id: {unnumbered}"


def test_every_specification_rule_is_cited_by_a_test(root: Path, defined_rules: set[str]) -> None:
    cited: set[str] = set()
    for file in (root / "tests").rglob("*.py"):
        if "architecture" not in file.relative_to(root).parts:
            cited.update(RULE_ID.findall(file.read_text(encoding="utf-8")))
    assert not sorted(defined_rules - cited), "rules that no test cites"


def find_raised_rules(tree: ast.Module) -> Iterator[str]:
    """Yield the rule ids that appear as literals in `RuleError("PAGE-3", …)` or `rule="PAGE-3"`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            name = getattr(node.func, "id", getattr(node.func, "attr", ""))
            arguments = node.args[:1] if name == "RuleError" else []
            arguments = arguments + [
                keyword.value for keyword in node.keywords if keyword.arg == "rule"
            ]
            for value in arguments:
                if isinstance(value, ast.Constant) and isinstance(value.value, str):
                    yield value.value


@pytest.mark.integration
def test_every_rule_id_that_the_code_raises_is_defined_in_the_specification(
    sources: list[Source], defined_rules: set[str]
) -> None:
    raised = {rule: source.path for source in sources for rule in find_raised_rules(source.tree)}
    assert not {rule: path for rule, path in raised.items() if rule not in defined_rules}


@pytest.mark.integration
def test_every_rule_id_that_the_code_mentions_is_defined_in_the_specification(
    sources: list[Source], defined_rules: set[str]
) -> None:
    families = {rule.split("-")[0] for rule in defined_rules}
    mentioned = {rule: source.path for source in sources for rule in RULE_ID.findall(source.text)}
    unknown = {
        rule: path
        for rule, path in mentioned.items()
        if rule.split("-")[0] in families and rule not in defined_rules
    }
    assert not unknown


@pytest.fixture(scope="module")
def commands() -> dict[str, click.Command]:
    """Return all commands by path, such as `peer message erase`."""
    by_path = {
        context.command_path: context.command
        for context in walk_commands(cli, click.Context(cli, info_name="peer"))
    }
    assert len(by_path) > 1
    return by_path


def test_every_command_has_help_with_an_example(commands: dict[str, click.Command]) -> None:
    without_help = [path for path, command in commands.items() if not (command.help or "").strip()]
    assert not without_help, "commands without help"
    without_example = [
        path
        for path, command in commands.items()
        if not re.search(rf"{re.escape(path)}\b", f"{command.help}\n{command.epilog}")
    ]
    assert not without_example, (
        "commands whose help shows no example, such as `peer send librarian hello`"
    )


def test_every_command_line_option_has_help(commands: dict[str, click.Command]) -> None:
    without_help = [
        f"{path} {option.opts[0]}"
        for path, command in commands.items()
        for option in command.params
        if isinstance(option, click.Option) and not option.hidden and not option.help
    ]
    assert not without_help


def test_every_make_target_has_help(root: Path) -> None:
    makefile = (root / "Makefile").read_text(encoding="utf-8")
    targets = re.findall(r"^([a-z-]+):(.*)$", makefile, flags=re.MULTILINE)
    assert {"demo", "test", "lint", "types", "layers", "sample", "bench", "check"} <= dict(
        targets
    ).keys()
    assert not [name for name, rest in targets if "## " not in rest]
