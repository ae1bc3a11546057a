"""Suggested commands can be pasted: they are quoted and keep the user's options."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.support.peer_cli import CliResult, PeerCli

pytestmark = pytest.mark.integration

COMMAND = re.compile(
    r"`(peer [a-z][^`]*)`|(?:: |  |· |^)(peer [a-z][^`·\n]*?)(?= ·|$)", re.MULTILINE
)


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
    assert [args[0] for args in create_hints] == ["join", "member"]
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
