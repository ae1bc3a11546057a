"""Commands that we print can be pasted: they exist, are quoted, and go on where one was at work."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click

from peer.cli import cli
from tests.support.peer_cli import ROOT, CliResult, PeerCli

COMMAND = re.compile(
    r"`(peer [a-z][^`]*)`|(?:: |  |· |^)(peer [a-z][^`·\n]*?)(?= ·|$)", re.MULTILINE
)


def printed() -> Iterator[tuple[str, str]]:
    """(place, command) of every command in our texts; what is filled in is `x`."""
    for file in sorted((ROOT / "peer").rglob("*.py")):
        tree = ast.parse(file.read_text(encoding="utf-8"))
        inner = {
            id(part)
            for node in ast.walk(tree)
            if isinstance(node, ast.JoinedStr)
            for part in node.values
        }
        for node in ast.walk(tree):
            if isinstance(node, ast.JoinedStr):
                text = "".join(
                    str(one.value) if isinstance(one, ast.Constant) else "x" for one in node.values
                )
            elif isinstance(node, ast.Constant) and id(node) not in inner:
                text = node.value if isinstance(node.value, str) else ""
            else:
                continue
            for command in re.findall(r"`(peer (?!x)[a-z][^`]*)`", text):
                yield f"{file.name}:{node.lineno}", " ".join(command.split())


def check(command: str) -> None:
    """UsageError where there is no such command, or no such option of it."""
    words = shlex.split(command)[1:]
    context: click.Context = cli.make_context("peer", [], resilient_parsing=True)
    found: click.Command = cli
    while isinstance(found, click.Group) and words:
        name, inner, words = found.resolve_command(context, words)
        assert inner is not None
        context = click.Context(inner, info_name=name, parent=context)
        found = inner
    found.make_parser(context).parse_args(words)


def test_every_command_in_our_texts_exists_with_its_options() -> None:
    commands = list(printed())
    wrong = []
    assert len(commands) > 150
    for place, command in commands:
        try:
            check(command)
        except Exception as error:  # noqa: BLE001 - every one of them is listed
            wrong.append(f"{place}: {command}: {error!r}")
    assert not wrong, "\n".join(wrong)


def hints(said: CliResult) -> list[list[str]]:
    """The words of every command that was printed."""
    found = COMMAND.findall(f"{said.stdout}\n{said.stderr}")
    return [shlex.split(one or other)[1:] for one, other in found]


def test_printed_commands_go_on_where_one_was_at_work(tmp_path: Path) -> None:
    """Two homes and a drive with a blank in its name, all of them named by options alone."""
    peer = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "nobody")})
    share = str(tmp_path / "Team Drive")
    home = ("--home", str(tmp_path / "my home"))
    found = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
    founded = hints(peer("network", "create", share, *found, *home))
    assert [words[0] for words in founded] == ["inbox", "join", "admit"]
    for words in founded:
        said = peer(*words)
    peer(*hints(said)[0])
    peer("join", share, "--name", "scout", *home)
    refused = hints(peer("send", "--as", "scout", *home, "core", "hello", code=6))
    assert [words[0] for words in refused] == ["admit", "tick"]
    for words in refused:
        peer(*words)
    (trace,) = hints(peer("send", "--as", "scout", *home, "core", "hello"))
    assert "scout → core" in peer(*trace).stdout
    read, reply, mark = hints(peer("inbox", "--as", "core", *home))
    assert "hello" in peer(*read).stdout
    peer(*reply, stdin="hello yourself")
    peer(*mark)
    peer("halt", "core", *home)
    for words in hints(peer("halt", *home)):
        peer(*words)
    assert not (tmp_path / "nobody").exists()
