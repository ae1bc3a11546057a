"""Every command in the source, templates and documentation exists."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from peer.interfaces.cli import cli, list_help_sections
from peer.interfaces.cli.groups import find_command_words
from tests.support.peer_cli import ROOT

_ABOUT_EARLIER_VERSIONS = {ROOT / "CHANGELOG.md"}
_NAMES = "|".join(cli.list_commands(click.Context(cli)))
# Outside of code markup, "peer" may be a noun, so a command's name has to follow it.
_MENTION = re.compile(
    r"`peer\s+([a-z-][^`]*)`|<code>peer ([^<]+)<"
    rf"|(?:^|(?<=[:·$&;|] )|(?<=  )|(?<=\$\()|(?<=>))peer ((?:{_NAMES})(?![\w-])[^`·\n<]*?)"
    r"(?=$|[`·<;|&)]|  )",
    re.MULTILINE,
)


def list_strings(node: ast.AST) -> Iterator[str]:
    """Yield the strings in a syntax tree, with their parts joined and X for computed values."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
        return
    children = list(ast.iter_child_nodes(node))
    if isinstance(node, ast.JoinedStr):
        yield "".join(
            str(part.value) if isinstance(part, ast.Constant) else "X" for part in children
        )
        children = [part for part in children if not isinstance(part, ast.Constant)]
    for child in children:
        yield from list_strings(child)


def read_texts(file: Path) -> list[str]:
    """Return the strings of a module, or the text of another file, if it may name a command."""
    text = file.read_text(encoding="utf-8")
    if file.suffix != ".py":
        return [re.sub(r"\{[{%].*?[%}]\}", "X", text)]
    return (
        list(list_strings(ast.parse(text))) if re.search(rf"`peer|peer ({_NAMES})\b", text) else []
    )


def find_unknown_word(line: str) -> str | None:
    """Return the first subcommand or option of a command line that does not exist."""
    args = re.split(r"[|;&]", re.sub(r""""[^"]*"?|'[^']*'?""", "X", line))[0].split()
    words = [args[index] for index in find_command_words(args)]
    command: click.Command | None = cli
    while isinstance(command, click.Group) and words:
        if not re.match("[a-z-]", words[0]):
            return None  # The subcommand is a placeholder.
        default = vars(command).get("default")
        context = click.Context(command)
        if words[0] in command.list_commands(context):
            command = command.get_command(context, words.pop(0))
        elif default and (words[0].startswith("-") or command.name == "handoff"):
            command = command.get_command(context, default)
        elif words[0].startswith("-"):
            break
        else:
            return words[0]
    assert command is not None
    known = {name for option in command.params for name in (*option.opts, *option.secondary_opts)}
    used = re.findall(r"(?<![\w-])--?[a-z][a-z0-9-]*", " ".join(words))
    return next((option for option in used if option not in known), None)


def test_every_mentioned_command_and_option_exists() -> None:
    patterns = (
        "*.md",
        "docs/**/*.md",
        *(f"peer/**/*.{kind}" for kind in ("py", "md", "html", "js")),
    )
    files = {file for pattern in patterns for file in ROOT.glob(pattern)}
    count = 0
    problems = []
    for file in sorted(files - _ABOUT_EARLIER_VERSIONS):
        for text in read_texts(file):
            lines = ["".join(groups) for groups in _MENTION.findall(text)]
            count += len(lines)
            wrong = filter(find_unknown_word, lines)
            problems += [f"{file.relative_to(ROOT)}: {mention}" for mention in wrong]
    assert count > 2_000
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize(
    ("line", "word"),
    [("tasks", "tasks"), ("task take X", "take"), ("knowledge search --budget 500", "--budget")],
)
def test_unknown_word_is_found(line: str, word: str) -> None:
    assert find_unknown_word(line) == word


def test_index_names_every_command_that_the_help_lists() -> None:
    index = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    listed = {name for names in list_help_sections().values() for name in names}
    assert listed - set(re.findall(r"`peer ([a-z]+)", index)) == set()
