"""Suggested commands can be pasted: they exist, are quoted, and keep the user's options."""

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


def find_suggested_commands() -> Iterator[tuple[str, str]]:
    """Yield the location and text of each backticked command, with `x` for placeholders."""
    for file in sorted((ROOT / "peer").rglob("*.py")):
        tree = ast.parse(file.read_text(encoding="utf-8"))
        fstring_parts = {
            id(part)
            for node in ast.walk(tree)
            if isinstance(node, ast.JoinedStr)
            for part in node.values
        }
        for node in ast.walk(tree):
            if isinstance(node, ast.JoinedStr):
                text = "".join(
                    str(part.value) if isinstance(part, ast.Constant) else "x"
                    for part in node.values
                )
            elif isinstance(node, ast.Constant) and id(node) not in fstring_parts:
                text = node.value if isinstance(node.value, str) else ""
            else:
                continue
            for command in re.findall(r"`(peer (?!x)[a-z][^`]*)`", text):
                yield f"{file.name}:{node.lineno}", " ".join(command.split())


def parse_command(command: str) -> None:
    """Raise `click.UsageError` if a command or one of its options does not exist."""
    args = shlex.split(command)[1:]
    context: click.Context = cli.make_context("peer", [], resilient_parsing=True)
    current: click.Command = cli
    while isinstance(current, click.Group) and args:
        name, subcommand, args = current.resolve_command(context, args)
        assert subcommand is not None
        context = click.Context(subcommand, info_name=name, parent=context)
        current = subcommand
    current.make_parser(context).parse_args(args)


def test_every_suggested_command_in_source_parses() -> None:
    commands = list(find_suggested_commands())
    wrong = []
    assert len(commands) > 150
    for location, command in commands:
        try:
            parse_command(command)
        except Exception as error:  # noqa: BLE001 - all failures are collected
            wrong.append(f"{location}: {command}: {error!r}")
    assert not wrong, "\n".join(wrong)


def extract_hints(result: CliResult) -> list[list[str]]:
    """Return the arguments of every command that a result suggests."""
    matches = COMMAND.findall(f"{result.stdout}\n{result.stderr}")
    return [shlex.split(quoted or bare)[1:] for quoted, bare in matches]


def test_suggested_commands_inherit_home_and_peer_options(tmp_path: Path) -> None:
    """The paths contain spaces and are given only as options."""
    peer = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "nobody")})
    share = str(tmp_path / "Team Drive")
    home = ("--home", str(tmp_path / "my home"))
    options = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
    create_hints = extract_hints(peer("network", "create", share, *options, *home))
    assert [args[0] for args in create_hints] == ["inbox", "join", "member"]
    for args in create_hints:
        result = peer(*args)
    peer(*extract_hints(result)[0])
    peer("join", share, "--name", "scout", *home)
    refused = extract_hints(peer("send", "--as", "scout", *home, "core", "hello", code=6))
    assert [args[0] for args in refused] == ["member", "tick"]
    for args in refused:
        peer(*args)
    (trace,) = extract_hints(peer("send", "--as", "scout", *home, "core", "hello"))
    assert "scout → core" in peer(*trace).stdout
    read, reply, mark = extract_hints(peer("inbox", "--as", "core", *home))
    assert "hello" in peer(*read).stdout
    peer(*reply, stdin="hello yourself")
    peer(*mark)
    peer("halt", "core", *home)
    for args in extract_hints(peer("halt", *home)):
        peer(*args)
    assert not (tmp_path / "nobody").exists()
