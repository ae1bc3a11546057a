"""An agent cannot read the home, or pass on its keys, codes and tokens."""

from __future__ import annotations

import base64
import json
import os
from pathlib import Path

import pytest

from peer.extensions.engines.connect.connector import load_connector
from peer.extensions.engines.connect.environment import repair_forwarded_variables
from peer.extensions.sessions.hooks.home_guard import touches_home
from peer.extensions.tasks.worker.attempt import open_task_log
from peer.interfaces.web.auth import issue_login_token
from peer.kernel.base import keys
from peer.kernel.base.clock import SystemClock, SystemEntropy
from peer.kernel.base.secret_formats import find_secret
from peer.kernel.storage import open_home_in
from soma_protocol.errors import SecretError
from tests.support.peer_cli import PeerCli, make_network

AGENT = {"PEER_AGENT": "core", "PEER_PROGRAM": "claude"}
HOME = "/data/Application Support/soma"


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def assert_refused(cli: PeerCli, *arguments: str) -> None:
    result = cli(*arguments, env=AGENT, code=SecretError.exit_code)
    assert "token of a peer network" in result.stderr


def test_generated_secrets_are_recognised_and_masked_in_logs(cli: PeerCli) -> None:
    home = open_home_in(str(cli.get_peer_dir("core")))
    secrets = [issue_login_token(home, SystemClock(), SystemEntropy())]
    home.close()
    secrets.append(cli("member", "invite", "guest", "--json").json["code"])
    secrets += [path.read_text() for path in cli.home.glob("*/*/key")]
    with open_task_log(str(cli.base)) as write_line:
        for secret in secrets:
            assert find_secret(secret)
            write_line(secret)
    assert "soma_" not in (cli.base / "log").read_text()


@pytest.mark.parametrize("command", ["send scout", "send scout --encrypt", "knowledge add", "do"])
def test_agent_cannot_send_a_secret_with_or_without_its_prefix(cli: PeerCli, command: str) -> None:
    """SECRET-2."""
    key = next(cli.home.glob("stewards/*/key"))
    seed = json.loads(key.read_text())["seed"]
    code = cli("member", "invite", "guest", "--json").json["code"]
    encodings = (keys.load_seed(str(key.parent)).hex(), base64.b64encode(key.read_bytes()).decode())
    for text in (key.read_text(), seed[-43:], seed[-21:], code, code[-54:], code[-50:], *encodings):
        assert_refused(cli, *command.split(), f"It says {text}")


def test_user_can_send_an_invitation_code_only_encrypted(cli: PeerCli) -> None:
    code = cli("member", "invite", "guest", "--json").json["code"]
    cli("send", "--as", "core", "scout", code, code=SecretError.exit_code)
    cli("send", "--as", "core", "scout", "--encrypt", code)


@pytest.mark.posix
@pytest.mark.parametrize(
    "command",
    [
        "send scout text --attach link/home.db",
        "send scout --file link/identity.json",
        "do text --attach link/home.db",
        "do text --repo link",
        "do --plan link/key",
    ],
)
def test_commands_do_not_open_the_home_for_an_agent(cli: PeerCli, command: str) -> None:
    """AGENT-21."""
    (cli.base / "link").symlink_to(cli.get_peer_dir("core"))
    assert "private home" in cli(*command.split(), env=AGENT, code=6).stderr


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
        ("Read", {"file_path": f"{HOME}/plugins/codex/skills/peer/SKILL.md"}, False),
        ("Read", {"file_path": f"{HOME}-fork/peers/key"}, False),
        ("Bash", {"command": f"peer inbox --home '{HOME}'"}, False),
        ("grep", {"pattern": "seed"}, False),
    ],
)
def test_hook_denies_only_calls_on_closed_paths(
    tool: str, arguments: dict[str, object], is_denied: bool
) -> None:
    assert touches_home(HOME, tool, arguments, "/data/shop") == is_denied


@pytest.mark.parametrize(
    ("agent", "original"),
    [
        ("claude", '{"permissions": {"deny": ["Read(./.env)"]}}\n'),
        ("codex", '[permissions.own.filesystem]\n"/srv/.env" = "deny"\n'),
    ],
)
def test_deny_rules_join_the_users_rules_and_are_removed_again(agent: str, original: str) -> None:
    [entry] = [entry for entry in load_connector(agent).settings if hasattr(entry, "denies_home")]
    connected = entry.add_to(original, {"home": HOME}, [])
    assert "stewards/*/key*" in connected
    assert ".env" in connected
    assert entry.remove_from(connected, {"home": HOME}) == original


@pytest.mark.parametrize("agent", ["codex", "gemini"])
def test_server_entry_forwards_the_ssh_agent_by_name(agent: str) -> None:
    """AGENT-22."""
    server = load_connector(agent).server.value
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


@pytest.mark.integration
def test_agent_reads_the_status_although_its_sandbox_hides_the_key(cli: PeerCli) -> None:
    (cli.get_peer_dir("core") / "key").unlink()
    cli("status", env=AGENT)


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
        ("claude", ".claude/settings.json", '{"permissions": {"deny": []}}\n'),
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
    assert "rules that deny" not in cli.run(["doctor", "--json"]).stdout
    path.write_text(connected.replace("stewards/*/key*", "other"))
    assert "rules that deny" in cli.run(["doctor", "--json"]).stdout
    path.write_text(connected)
    cli("connect", agent, "--remove")
    assert path.read_text() == original
