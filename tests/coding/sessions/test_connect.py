"""`peer connect`: connecting and disconnecting agent programs, with fake schedulers."""

from __future__ import annotations

import json
import shutil
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from peer import Peer
from peer.interfaces.cli import cli as root_command
from tests.docs.reference import walk_commands
from tests.support.agents.config_files import read_files, write_file
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

__all__ = ["open_session"]


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    return FakeSchedulerTools(tmp_path / "tools")


@pytest.fixture
def cli(tmp_path: Path, tools: FakeSchedulerTools) -> PeerCli:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    cli.env = tools.environment
    return cli


@pytest.fixture
def account(tools: FakeSchedulerTools) -> Path:
    """Return the home directory in which agent programs keep their settings."""
    return Path(tools.environment["HOME"])


@pytest.mark.integration
def test_connect_installs_tools_hooks_and_schedule(
    cli: PeerCli, tools: FakeSchedulerTools, account: Path
) -> None:
    output = cli("connect", "claude")
    assert "Claude Code is connected as kay/claude, and syncs every 5 minutes" in output.stdout
    assert str(cli.home / "stewards") in output.stderr, "a warning names the unencrypted key"
    assert "PATH" in output.stdout, "this account's PATH has only the schedulers"
    cli("send", "--as", "core", "kay/claude", "welcome")
    assert cli("inbox", "--as", "claude", "--json").json[0]["text"] == "welcome"
    server = json.loads((account / ".claude.json").read_text())["mcpServers"]["peer"]
    assert server["args"][-1] == "mcp"
    assert server["env"] == {
        "PEER_AGENT": "kay@lab",
        "PEER_HOME": str(cli.home),
        "PEER_PROGRAM": "claude",
    }
    settings = json.loads((account / ".claude/settings.json").read_text())
    assert settings["env"] == server["env"]
    assert set(settings["hooks"]) >= {"SessionStart", "UserPromptSubmit", "PreToolUse", "Stop"}
    assert "mcp__peer__send_message" in settings["permissions"]["allow"]
    assert len((account / ".claude/skills/peer/SKILL.md").read_text().splitlines()) <= 60
    assert cli("config", "schedule", "--as", "claude", "--json").json["every"] == "5m"


def list_commands() -> Iterator[click.Context]:
    """Return the context of every leaf command of the CLI."""
    return walk_commands(root_command, click.Context(root_command, info_name="peer"))


USER_FILES = {
    ".claude.json": '{\n  "numStartups": 3,\n  "mcpServers": {\n    "ä": {\n      "command": "x"\n'
    '    }\n  },\n  "z": 1,\n  "a": 0.5\n}',
    ".claude/settings.json": '{\n\t"model": "opus",\n\t"hooks": {\n\t\t"Stop": [\n\t\t\t{\n'
    '\t\t\t\t"hooks": []\n\t\t\t}\n\t\t]\n\t},\n\t"permissions": {\n\t\t"allow": [\n'
    '\t\t\t"Bash(ls:*)"\n\t\t]\n\t}\n}\n',
    ".codex/config.toml": '# mine\nmodel = "m"\n\n[sandbox_workspace_write]\nnetwork_access = true',
    ".codex/AGENTS.md": "# Rules\r\n\r\nBe kind.",
    ".gemini/settings.json": '{\r\n    "theme": "dark"\r\n}\r\n',
}


@pytest.mark.integration
def test_connect_and_remove_preserve_user_settings_byte_for_byte(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4: for any indentation and line endings."""
    for name, text in USER_FILES.items():
        write_file(account / name, text)
    (account / ".claude/settings.json").chmod(0o640)
    before = read_files(account)
    first = cli("connect", "--json").json
    assert [entry["agent"] for entry in first] == ["claude", "codex", "gemini"], (
        "the installed agents"
    )
    connected = read_files(account)
    settings = json.loads(connected[".claude/settings.json"])
    assert list(settings)[:3] == ["model", "hooks", "permissions"]
    assert settings["hooks"]["Stop"][0] == {"hooks": []}
    assert settings["permissions"]["allow"][0] == "Bash(ls:*)"
    assert (account / ".claude/settings.json").stat().st_mode & 0o777 == 0o640
    config = tomllib.loads(connected[".codex/config.toml"].decode())
    assert config["mcp_servers"]["peer"]["env"]["PEER_AGENT"] == "kay@lab"
    assert config["sandbox_workspace_write"] == {"network_access": True}
    assert b"\n" not in connected[".gemini/settings.json"].replace(b"\r\n", b"")
    again = cli("connect", "--json").json
    assert [entry["files"] for entry in again] == [[], [], []]
    assert read_files(account) == connected
    for agent in ("claude", "codex", "gemini"):
        cli("connect", agent, "--remove")
    assert read_files(account) == before
    assert cli("config", "schedule", "--json").json["every"]


@pytest.mark.integration
def test_disconnecting_keeps_user_entries_identical_to_those_that_connect_adds(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4."""
    path = account / ".claude/settings.json"
    allowed = ["Bash(peer inbox:*)", "Bash(peer why:*)"]
    user_settings = {"env": {"PEER_HOME": str(cli.home)}, "permissions": {"allow": allowed}}
    write_file(path, json.dumps(user_settings))
    for _ in range(2):
        cli("connect", "claude")
    cli("connect", "claude", "--remove")
    assert json.loads(path.read_text()) == user_settings
    user_settings["env"] = {"PEER_HOME": "/another"}
    write_file(path, json.dumps(user_settings))
    error = cli("connect", "claude", code=1).stderr
    assert "env.PEER_HOME" in error
    assert "/another" in error


@pytest.mark.integration
def test_connect_then_remove_leaves_no_files_in_an_empty_account(
    cli: PeerCli, account: Path
) -> None:
    for agent in ("claude", "codex", "gemini", "opencode"):
        cli("connect", agent)
        cli("connect", agent, "--remove")
    assert read_files(account) == {}


def test_connect_dry_run_shows_the_config_diff_and_changes_nothing(
    cli: PeerCli, account: Path
) -> None:
    before = read_files(cli.base)
    output = cli("connect", "claude", "--dry-run").stdout
    assert '+        "PEER_AGENT": "kay@lab"' in output
    assert "hook Stop" in output
    assert {
        name: content for name, content in read_files(cli.base).items() if "calls" not in name
    } == {name: content for name, content in before.items() if "calls" not in name}


@pytest.mark.parametrize(
    ("agent", "file", "text"),
    [
        ("claude", ".claude/settings.json", '{"model": "opus",}'),
        ("claude", ".claude.json", '{"mcpServers": {"peer": {"command": "other"}}}'),
        ("claude", ".claude/settings.json", '{"permissions": []}'),
        ("codex", ".codex/config.toml", "model = "),
        ("gemini", ".gemini/settings.json", "{ // A comment would be lost.\n}"),
        ("claude", ".claude/skills/peer/SKILL.md", "How to do a peer review."),
        ("codex", ".codex/config.toml", '[mcp_servers.peer]\ncommand = "other"\n'),
    ],
)
def test_invalid_or_conflicting_config_file_aborts_connect_without_changes(
    cli: PeerCli, account: Path, agent: str, file: str, text: str
) -> None:
    write_file(account / file, text)
    assert file in cli("connect", agent, code=1).stderr
    assert read_files(account) == {file: text.encode()}
    assert agent not in {
        peer["name"] for peer in cli("member", "list", "--as", "core", "--json").json
    }


@pytest.mark.integration
def test_disconnecting_an_agent_keeps_a_user_hook_listed_next_to_the_installed_one(
    cli: PeerCli, account: Path
) -> None:
    cli("connect", "claude")
    path = account / ".claude/settings.json"
    user_hook = {"type": "command", "command": "true"}
    settings = json.loads(path.read_text())
    settings["hooks"]["Stop"][0]["hooks"].append(user_hook)
    path.write_text(json.dumps(settings))
    cli("connect", "claude", "--remove", "--home", str(cli.base / "another"))
    assert json.loads(path.read_text()) == {"hooks": {"Stop": [{"hooks": [user_hook]}]}}


@pytest.mark.integration
def test_remove_lists_the_open_sessions_of_that_program(
    cli: PeerCli, open_session: SessionOpener
) -> None:
    for agent in ("claude", "codex"):
        cli("connect", agent, "--as", "core")
    with Peer.open(home=str(cli.home), name="core") as core:
        open_session(core.local)
        assert cli("connect", "codex", "--remove", "--json").json[0]["steps"] == []
        (step,) = cli("connect", "claude", "--remove", "--json").json[0]["steps"]
    assert "core/shop" in step


@pytest.mark.integration
def test_connect_warns_if_peer_is_not_yet_admitted(cli: PeerCli) -> None:
    cli("join", str(cli.share), "--name", "claude")
    shutil.rmtree(cli.home / "stewards")
    assert "`peer member admit claude" in cli("connect", "claude", "--as", "claude").stderr


@pytest.mark.integration
def test_connect_without_steward_key_shares_one_peer_or_suggests_invitation(cli: PeerCli) -> None:
    shutil.rmtree(cli.home / "stewards")
    assert "core, kay, librarian, scout" in cli("connect", "claude", code=2).stderr
    assert cli("connect", "claude", "--as", "scout", "--json").json[0]["peer"] == "scout"
    assert cli("connect", "claude", "--json").json[0]["peer"] == "scout", (
        "the existing connection is reused"
    )
    error = cli("connect", "gemini", code=3, env={"PEER_HOME": str(cli.base / "new")}).stderr
    assert "`peer setup`" in error
    assert "`peer member invite`" in error


@pytest.mark.integration
@pytest.mark.parametrize("name", ["codex"])
def test_one_invitation_covers_all_programs_of_a_machine(
    cli: PeerCli, account: Path, name: str
) -> None:
    code = cli("member", "invite", name, "--json").json["code"]
    cli.env["PEER_HOME"] = str(cli.base / "desktop")
    cli("join", str(cli.share), "--code", code)
    for folder in (".claude", ".codex", ".gemini", "config/opencode"):
        (account / folder).mkdir(parents=True)
    assert [result["peer"] for result in cli("connect", "--json").json] == [name] * 4
    cli("connect", "--remove")
    assert read_files(account) == {}
    assert cli("config", "schedule", "--json").json["every"], "`peer join` made this schedule"


@pytest.mark.integration
def test_broken_settings_of_one_program_fail_the_command_but_not_the_other_programs(
    cli: PeerCli, account: Path
) -> None:
    write_file(account / ".claude/settings.json", "{")
    (account / ".codex").mkdir()
    assert [result["agent"] for result in cli("connect", "--json", code=1).json] == ["codex"]


@pytest.mark.integration
def test_connecting_another_peer_reports_the_replaced_one(cli: PeerCli) -> None:
    """AGENT-4."""
    replaced = [
        cli("connect", "claude", "--as", name, "--json").json[0]["replaced"]
        for name in ("core", "core", "scout")
    ]
    assert replaced == [None, None, "core@lab"]


@pytest.mark.integration
def test_shell_of_gemini_cli_acts_as_its_peer(cli: PeerCli) -> None:
    """Gemini CLI sets only its own variable."""
    shell = {"GEMINI_CLI": "1", "PEER_HOME": ""}
    cli("connect", "gemini")
    cli("send", "core", "hello", env=shell)
    assert cli("inbox", "--as", "core", "--json").json[0]["agent"] == "gemini"
    cli("halt", code=6, env=shell)


def test_connect_print_option_outputs_mcp_server_config(cli: PeerCli) -> None:
    server = cli("connect", "--print", "--as", "scout").json["mcpServers"]["peer"]
    assert server["env"]["PEER_AGENT"] == "scout@lab"


# Plausible arguments, and the commands that run indefinitely or for long.
ARGUMENTS: dict[str, Any] = {"dir": "share", "file": "x", "name": "core", "agent": "codex"}
LONG_RUNNING = {"demo", "mcp", "run"}


@pytest.mark.integration
def test_no_command_lets_an_agent_sign_as_steward(
    cli: PeerCli,
) -> None:
    """AGENT-1: even with an unencrypted steward key in the same home."""

    def read_signed_files() -> dict[str, bytes]:
        folders = {name: read_files(cli.share / name) for name in ("charter", "orders")}
        return {
            name: text for part in folders.values() for name, text in part.items()
        } | read_files(cli.home / "stewards")

    before = read_signed_files()
    refused = set()
    for context in list_commands():
        _, *argv = context.command_path.split()
        path = " ".join(argv)
        if path in LONG_RUNNING:
            continue
        for param in context.command.params:
            if isinstance(param, click.Argument) and param.required:
                argv.append(ARGUMENTS.get(param.name or "", "x"))
            elif param.required:
                argv += [param.opts[0], "x"]
        output = cli.run(argv, env={"PEER_AGENT": "scout"})
        if "is an agent and may not run" in output.stderr:
            assert output.exit_code == 6, path
            refused.add(path)
        assert read_signed_files() == before, path
    assert {"halt", "member admit", "member revoke", "member leave", "network create"} <= refused
    assert {"charter goal add", "charter sign", "steward rotate"} <= refused
    assert {"approve", "resume", "config set"} <= refused


@pytest.mark.integration
def test_agent_cannot_act_as_another_peer(cli: PeerCli) -> None:
    agent = {"PEER_AGENT": "scout", "PEER_NAME": "core"}
    assert cli("status", env=agent).stdout.startswith("scout@lab")
    cli("send", "librarian", "from scout", env=agent)
    cli("send", "--as", "scout", "librarian", "me", env=agent)
    assert "--as" in cli("send", "--as", "kay", "core", "x", code=6, env=agent).stderr
    assert {message["from"] for message in cli("inbox", "--as", "librarian", "--json").json} == {
        "scout"
    }
    cli("charter", "show", env=agent)
    assert "Usage" in cli("halt", "--help", env=agent).stdout


@pytest.mark.integration
def test_connect_needs_no_passphrase_and_adds_no_member(
    tmp_path: Path, tools: FakeSchedulerTools
) -> None:
    kay = PeerCli(tmp_path, tools.environment)
    secret = tmp_path / "passphrase"
    secret.write_text("secret\n")
    kay("init", str(kay.share), "--as", "kay", "--passphrase-file", str(secret))
    assert kay("connect", "claude", "--json").json[0]["peer"] == "kay"
    kay("connect", "codex", "--as", "other", code=3)
    assert kay("network", "show", "--json").json["members"] == []
