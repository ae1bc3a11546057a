"""Shell completion of commands, options and the names in a home."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


def complete(cli: PeerCli, line: str, **variables: str) -> list[str]:
    request = {"COMP_WORDS": f"peer {line}", "COMP_CWORD": str(line.count(" ") + 1)}
    result = cli.run([], env={"_PEER_COMPLETE": "bash_complete", **request, **variables})
    assert not result.stderr
    return [row.removeprefix("plain,") for row in result.stdout.split()]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("inb", ["inbox"]),
        ("help agent pa", ["pause"]),
        ("network link a", ["add"]),
        pytest.param("status rep", ["report"], marks=pytest.mark.extensions("coding")),
        ("send --rep", ["--reply-to"]),
        ("--turn none --version send --help --file missing --kind q", ["question"]),
        ("config completion z", ["zsh"]),
        ("config set run.poll_", ["run.poll_s"]),
        ("agent add clerk sh", ["file,sh"]),
        ("chat ", []),
        ("unknown x", []),
    ],
)
def test_line_is_completed_without_a_home(tmp_path: Path, line: str, expected: list[str]) -> None:
    cli = PeerCli(tmp_path)
    assert complete(cli, line) == expected
    assert not cli.home.exists()


@pytest.mark.integration
def test_names_and_ids_come_from_the_home_which_stays_unchanged(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    (tmp_path / "clerk").mkdir()
    (tmp_path / "clerk/agent.toml").write_text('run = "true"\n[routines.count]\ntext = "Count."\n')
    cli("agent", "add", "clerk", "clerk", "--as", "core", "--yes")
    [message_id] = cli("send", "scout", "Hello.", "--as", "core", "--json").json["ids"]

    def read_home() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in cli.home.rglob("*") if path.is_file()}

    before = read_home()
    assert complete(cli, "chat ") == ["clerk"]
    assert complete(cli, "agent run clerk c") == ["count"]
    assert complete(cli, "--home home send sc", PEER_HOME="missing") == ["scout"]
    assert complete(cli, f"--as core message show {message_id[:5]}") == [message_id[:8]]
    assert complete(cli, "message show ", PEER_AGENT="clerk") == []
    assert read_home() == before


@pytest.mark.parametrize("name", ["s$(id)", "s*", "s\nplain,x", "s\x1b[2J"])
def test_name_with_shell_syntax_is_not_offered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    cli = make_network(tmp_path)
    monkeypatch.setattr("peer.home.storage.names.list_stored_names", lambda *_: [name, "sc-2"])
    offered = complete(cli, "send s")
    assert "sc-2" in offered
    assert all(word.replace("-", "").isalnum() and len(word) > 1 for word in offered)


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="it needs bash 4.4")
def test_script_completes_in_bash(tmp_path: Path) -> None:
    cli = PeerCli(tmp_path)
    script = cli("config", "completion", "bash").stdout
    script += 'COMP_WORDS=(peer inb); COMP_CWORD=1; _peer_completion peer; echo "${COMPREPLY[@]}"'
    path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    printed = subprocess.check_output(["bash", "-ec", script], env=cli.environment | {"PATH": path})
    assert printed == b"inbox\n"
