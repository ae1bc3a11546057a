"""`peer connect` with a plugin system: switching forms, failures, upgrades and `peer doctor`."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from peer.extensions.engines.connect.connector import list_connectors
from peer.extensions.sessions.commands.hook import command as hook_command
from tests.support.agents.config_files import (
    read_files,
    write_file,
)
from tests.support.agents.fake_claude import install_fake_claude
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

SETTINGS = ".claude/settings.json"
USER_SETTINGS = '{\r\n\t"model": "opus",\r\n\t"cleanupPeriodDays": 3\r\n}'


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    cli.env = FakeSchedulerTools(tmp_path / "tools").environment
    install_fake_claude(Path(cli.env["PATH"]))
    return cli


@pytest.fixture
def account(cli: PeerCli) -> Path:
    write_file(Path(cli.env["HOME"], SETTINGS), USER_SETTINGS)
    return Path(cli.env["HOME"])


def connect_claude(cli: PeerCli, *options: str, **variables: str) -> Any:
    arguments = ("connect", "claude", "--as", "core", "--every", "never", "--json", *options)
    return cli(*arguments, env=variables).json[0]


def load_settings(account: Path) -> Any:
    return json.loads((account / SETTINGS).read_text())


def list_doctor_levels(cli: PeerCli, check: str = "connect claude") -> list[str]:
    findings = cli.run(["doctor", "--as", "core", "--json"]).json["checks"]
    return [finding["severity"] for finding in findings if finding["check"] == check]


def assert_removal_restores_settings(cli: PeerCli, account: Path) -> None:
    cli("connect", "claude", "--remove")
    assert read_files(account) == {SETTINGS: USER_SETTINGS.encode()}
    assert not (cli.home / "plugins").exists()


def test_every_declared_hook_event_is_handled() -> None:
    [events] = [param.type for param in hook_command.params if param.name == "event"]
    for agent in list_connectors():
        for hook in agent.hooks:
            assert events.convert(hook.event, None, None) == hook.event


@pytest.mark.integration
def test_plugin_carries_server_hooks_and_skill_and_is_removed_exactly(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4, AGENT-6, AGENT-9."""
    plugin = read_files(Path(connect_claude(cli)["plugin"]))
    assert json.loads(plugin[".mcp.json"])["mcpServers"]["peer"]["env"]["PEER_AGENT"] == "core@lab"
    assert "PreToolUse" in json.loads(plugin["hooks/hooks.json"])["hooks"]
    assert "skills/peer/SKILL.md" in plugin
    assert list(read_files(account)) == [SETTINGS]
    assert read_files(account)[SETTINGS].startswith(USER_SETTINGS[:-3].encode())
    settings = load_settings(account)
    assert "hooks" not in settings
    tools = {
        rule.removeprefix("mcp__plugin_peer_peer__") for rule in settings["permissions"]["allow"]
    }
    assert "reply" in tools
    assert all(tool.isidentifier() and "mcp" not in tool for tool in tools)
    assert {tool for tool in tools if "task" in tool} == {"read_tasks"}
    again = connect_claude(cli)
    assert (again["files"], again["commands"]) == ([], [])
    assert_removal_restores_settings(cli, account)


@pytest.mark.integration
@pytest.mark.parametrize("options", [(), ("--remove",)])
def test_dry_run_announces_the_commands_and_files_and_changes_nothing(
    cli: PeerCli, account: Path, options: tuple[str, ...]
) -> None:
    if options:
        connect_claude(cli)
    before = (read_files(account), read_files(cli.home / "plugins"))
    plan = connect_claude(cli, "--dry-run", *options)
    assert (read_files(account), read_files(cli.home / "plugins")) == before
    result = connect_claude(cli, *options)
    assert plan["commands"] == result["commands"] != []
    assert {file["path"] for file in plan["files"]} == {file["path"] for file in result["files"]}


@pytest.mark.integration
@pytest.mark.parametrize("fault", ["error", "ignore"])
def test_plugin_that_cannot_be_installed_is_replaced_by_settings(
    cli: PeerCli, account: Path, fault: str
) -> None:
    """AGENT-9."""
    assert connect_claude(cli, FAKE_CLAUDE_FAULT=fault)["plugin"] is None
    settings = load_settings(account)
    assert "PreToolUse" in settings["hooks"]
    assert "mcp__plugin" not in json.dumps(settings["permissions"])
    assert "extraKnownMarketplaces" not in settings
    assert list_doctor_levels(cli) == ["ok"]
    assert_removal_restores_settings(cli, account)


@pytest.mark.integration
def test_nothing_changes_if_neither_plugin_nor_settings_can_be_installed(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4."""
    write_file(account / ".claude.json", "{}")
    (account / ".claude.json").chmod(0o444)
    before = read_files(account)
    cli("connect", "claude", "--as", "core", code=1, env={"FAKE_CLAUDE_FAULT": "error"})
    assert read_files(account) == before


@pytest.mark.integration
def test_killed_installation_is_reported_and_undone_by_the_next_command(
    cli: PeerCli, account: Path
) -> None:
    cli.warm = False
    assert cli.run(
        ["connect", "claude", "--as", "core"], env={"FAKE_CLAUDE_FAULT": "kill"}
    ).exit_code
    cli.warm = True
    assert list_doctor_levels(cli, "connect") == ["critical"]
    assert connect_claude(cli)["plugin"]
    assert list_doctor_levels(cli) == ["ok"]
    assert_removal_restores_settings(cli, account)


@pytest.mark.integration
def test_only_one_form_is_installed_as_the_program_comes_and_goes(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-9."""
    program = Path(cli.env["PATH"], "claude")
    for mode, has_plugin in ((0o644, False), (0o755, True), (0o644, False), (0o755, True)):
        program.chmod(mode)
        connect_claude(cli)
        assert ("enabledPlugins" in load_settings(account)) is has_plugin
        assert ("hooks" in load_settings(account)) is not has_plugin
        assert (account / ".claude.json").exists() is not has_plugin
    program.unlink()
    assert_removal_restores_settings(cli, account)


@pytest.mark.integration
def test_users_restrictions_of_tools_also_apply_to_the_plugin(cli: PeerCli, account: Path) -> None:
    """AGENT-6."""
    permissions = {"deny": ["mcp__peer__reply", "mcp__peerless"], "ask": ["mcp__peer"]}
    write_file(account / SETTINGS, json.dumps({"permissions": permissions}))
    connect_claude(cli)
    rules = load_settings(account)["permissions"]
    tool_rules = [rule for rule in rules["deny"] if not rule.startswith(("Read(", "Edit("))]
    assert tool_rules == [*permissions["deny"], "mcp__plugin_peer_peer__reply"]
    assert rules["ask"] == ["mcp__peer", "mcp__plugin_peer_peer"]
    cli("connect", "claude", "--remove")
    assert load_settings(account) == {"permissions": permissions}


@pytest.mark.integration
def test_server_with_settings_of_the_user_is_not_moved_into_the_plugin(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4."""
    server = {"command": "peer", "env": {"PEER_AGENT": "core@lab", "TZ": "UTC"}}
    write_file(account / ".claude.json", json.dumps({"mcpServers": {"peer": server}}))
    assert connect_claude(cli)["plugin"] is None
    assert "TZ" in (account / ".claude.json").read_text()


@pytest.mark.integration
def test_users_marketplace_of_the_same_name_is_left_alone(cli: PeerCli, account: Path) -> None:
    """AGENT-4."""
    settings = {"extraKnownMarketplaces": {"soma": {"source": {"source": "github", "repo": "a/b"}}}}
    write_file(account / SETTINGS, json.dumps(settings))
    assert connect_claude(cli)["plugin"] is None
    cli("connect", "claude", "--remove")
    assert load_settings(account) == settings


@pytest.mark.integration
def test_two_configuration_directories_keep_separate_connections(
    cli: PeerCli, account: Path
) -> None:
    other = {"CLAUDE_CONFIG_DIR": str(cli.base / "other")}
    connect_claude(cli)
    cli("connect", "claude", "--as", "scout", env=other)
    assert list_doctor_levels(cli) == ["ok"]
    cli("connect", "claude", "--remove", env=other)
    assert list_doctor_levels(cli) == ["ok"]
    assert_removal_restores_settings(cli, account)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("damage", "level"),
    [
        ("disabled", "critical"),
        ("uninstalled", "critical"),
        ("deleted", "critical"),
        ("stale", "warn"),
    ],
)
def test_doctor_reports_a_damaged_plugin_and_connect_repairs_it(
    cli: PeerCli, account: Path, damage: str, level: str
) -> None:
    """AGENT-10."""
    plugin = Path(connect_claude(cli)["plugin"])
    if damage == "deleted":
        shutil.rmtree(plugin)
    elif damage == "stale":
        write_file(plugin / "hooks/hooks.json", "{}")
    else:
        plugins = {"peer@soma": False} if damage == "disabled" else {}
        write_file(
            account / SETTINGS, json.dumps(load_settings(account) | {"enabledPlugins": plugins})
        )
    assert list_doctor_levels(cli) == [level]
    connect_claude(cli)
    assert list_doctor_levels(cli) == ["ok"]


@pytest.mark.integration
def test_manual_steps_are_printed_by_connect_and_checked_by_doctor(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-10."""
    write_file(account / SETTINGS, '{"disableAllHooks": true}')
    assert any("disableAllHooks" in step for step in connect_claude(cli)["steps"])
    assert "critical" in list_doctor_levels(cli)
    assert list_doctor_levels(cli, "connect PATH") == ["warn"]
    assert "/hooks" in cli("connect", "codex", "--as", "core").stdout
    assert "warn" in list_doctor_levels(cli, "connect codex")


@pytest.mark.integration
def test_program_that_takes_the_plugin_query_for_a_prompt_starts_no_session(
    cli: PeerCli, tmp_path: Path
) -> None:
    session = tmp_path / "session"
    Path(cli.env["PATH"], "claude").write_text(f"#!/bin/sh\nread -r prompt\n: > {session}\n")
    assert not connect_claude(cli)["plugin"]
    assert not session.exists()
