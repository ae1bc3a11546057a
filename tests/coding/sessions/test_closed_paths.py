"""The hooks and settings that keep a connected program out of the home, and from its secrets."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from peer.engines.connect.config_files import RulesEntry, ServerEntry
from peer.engines.connect.connector import load_connector
from peer.engines.connect.environment import repair_forwarded_variables
from peer.engines.home_guard import touches_home
from tests.support.peer_cli import PeerCli, make_network

HOME = "/data/Application Support/soma"


@pytest.mark.posix
@pytest.mark.parametrize(
    ("tool", "arguments", "is_denied"),
    [
        ("Read", {"file_path": f"{HOME}/peers/kay/home.db"}, True),
        ("Read", {"file_path": f"{HOME}/peers/kay/tasks/../key"}, True),
        ("read_many_files", {"include": [f"{HOME}/peers/**"]}, True),
        ("grep", {"pattern": "seed", "path": ".."}, True),
        ("Bash", {"command": "cat $PEER_HOME/former/stewards/*/key"}, True),
        ("Bash", {"command": 'base64 <"$PEER_HOME"/stewards/*/key'}, True),
        ("Bash", {"command": r"cd ../Application\ Support/soma && tar c ."}, True),
        ("Bash", {"command": "cat key", "workdir": f"{HOME}/peers/kay"}, True),
        ("apply_patch", {"command": f"*** Add File: {HOME}/peers/kay/settings.toml"}, True),
        ("apply_patch", {"command": f"*** Add File: notes.md\n+See {HOME}/peers"}, False),
        ("Read", {"file_path": f"{HOME}/peers/kay/tasks/a/repo/keys.py"}, False),
        ("Read", {"file_path": f"{HOME}-fork/peers/key"}, False),
        ("Bash", {"command": f"peer inbox --home '{HOME}'"}, False),
        ("grep", {"pattern": "seed"}, False),
    ],
)
def test_hook_denies_only_calls_on_closed_paths(
    tool: str, arguments: dict[str, object], is_denied: bool
) -> None:
    assert touches_home(HOME, tool, arguments, "/data/shop") == is_denied


def test_hook_lets_a_turn_run_only_its_own_script(monkeypatch: pytest.MonkeyPatch) -> None:
    turns = os.path.join(HOME, "peers", "helper", "turns")
    monkeypatch.setenv("PEER_TURN", os.path.join(turns, "2", "turn.json"))
    commands = [f"'{os.path.join(turns, turn_id, 'peer')}' inbox" for turn_id in "12"]
    denials = [touches_home(HOME, "Bash", {"command": text}, "/data/shop") for text in commands]
    assert denials == [True, False]


@pytest.mark.parametrize(
    ("agent", "original"),
    [
        ("claude", json.dumps({"permissions": {"deny": ["Read(./.env)"]}}, indent=2)),
        ("codex", '[permissions.own.filesystem]\n"/srv/.env" = "deny"\n'),
    ],
)
def test_deny_rules_join_the_users_rules_and_are_removed_again(agent: str, original: str) -> None:
    entry = next(entry for entry in load_connector(agent).entries if isinstance(entry, RulesEntry))
    connected = entry.add_to(original, {"home": HOME})
    assert "stewards/*/key*" in connected
    assert ".env" in connected
    assert entry.remove_from(connected, {"home": HOME}) == original


@pytest.mark.parametrize("agent", ["codex", "gemini"])
def test_server_entry_forwards_the_ssh_agent_by_name(agent: str) -> None:
    entries = load_connector(agent).entries
    [server] = [entry.value for entry in entries if isinstance(entry, ServerEntry)]
    assert "SSH_AUTH_SOCK" in server.get("env_vars", server["env"])


def test_server_drops_forwarded_variables_that_git_would_reject(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    setting = {"GIT_CONFIG_KEY_0": "credential.helper", "GIT_CONFIG_VALUE_0": ""}
    environment = setting | {"GIT_SSL_CERT": "", "GIT_CONFIG_COUNT": "2"}
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", environment)
        repair_forwarded_variables()
    assert environment == setting | {"GIT_CONFIG_COUNT": "1"}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.integration
def test_fast_hook_does_not_clear_a_call_on_the_home(cli: PeerCli) -> None:
    cli("tick", "--as", "core")
    cli.warm = False
    call = {"tool_name": "Bash", "tool_input": {"command": f"cat {cli.home}/peers/*/key"}}
    result = cli(
        "hook", "PreToolUse", "--home", str(cli.home), "--as", "core", stdin=json.dumps(call)
    )
    assert result.json["hookSpecificOutput"]["permissionDecision"] == "deny"


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize(
    ("agent", "file", "original"),
    [
        ("claude", ".claude/settings.json", '{\n  "model": "opus"\n}\n'),
        ("codex", ".codex/config.toml", '[permissions.own]\nextends = ":workspace"\n'),
    ],
)
def test_doctor_reports_a_missing_rule_and_removal_restores_the_settings(
    cli: PeerCli, agent: str, file: str, original: str
) -> None:
    cli.env |= {"HOME": str(cli.base), "PEER_NAME": "core"}
    path = cli.base / file
    path.parent.mkdir()
    path.write_text(original)
    assert "indirect command" in cli("connect", agent, "--every", "never").stderr
    connected = path.read_text()
    assert str(path) not in cli.run(["doctor", "--json"]).stdout
    path.write_text(connected.replace("stewards/*/key*", "other"))
    assert str(path) in cli.run(["doctor", "--json"]).stdout
    path.write_text(connected)
    cli("connect", agent, "--remove")
    assert path.read_text() == original
