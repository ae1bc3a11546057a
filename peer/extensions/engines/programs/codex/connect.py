"""Connect Codex: its plugin, its approvals and the trust of its hooks, as of version 0.177.3."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import suppress
from typing import Any

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    Placeholders,
    ServerEntry,
    SkillFile,
    VariablesEntry,
    edit_object,
    read_setting,
)
from peer.extensions.engines.connect.connector import (
    IDENTITY_VARIABLES,
    SERVER,
    ConfigDirectory,
    Connector,
)
from peer.extensions.engines.connect.environment import REMOTE_VARIABLES
from peer.extensions.engines.connect.hook_settings import (
    COMMON_EVENTS,
    WITHOUT_HOOKS,
    build_hooks,
    is_our_hook,
)
from peer.extensions.engines.connect.permissions import PRE_APPROVED_TOOLS
from peer.extensions.engines.connect.plugin_status import PluginError, start_program
from peer.extensions.engines.connect.plugin_systems import (
    ADD_MARKETPLACE,
    MARKETPLACE_NAME,
    PLUGIN_ID,
    REMOVE_MARKETPLACE,
    PluginStatus,
    PluginSystem,
    build_marketplace,
    require_list,
)
from peer.extensions.engines.programs.codex.daemon import describe_protocol_problem
from peer.kernel.base.agent_access import SECRET_FILES
from peer.kernel.base.version import VERSION
from peer.kernel.platform.programs import find_program, get_system_directory
from peer.service.findings import (
    Findings,
    finding_critical,
    finding_warn,
)
from soma_protocol.records import record

_CONFIG = "~/.codex/config.toml"


@record
class CodexApprovals:
    """The Codex settings that let it call the pre-approved MCP tools without asking the user.

    A tool for which the user has chosen an approval mode is left alone.
    """

    file: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with an approval mode for each pre-approved tool."""

        def approve_tools(server: Json) -> None:
            tools = server.get("tools", {})
            if "default_tools_approval_mode" in server or not isinstance(tools, dict):
                return
            for tool in PRE_APPROVED_TOOLS:
                if isinstance(tools.setdefault(tool, {}), dict):
                    tools[tool].setdefault("approval_mode", "approve")
            server["tools"] = tools

        return edit_object(text, self.file, ("mcp_servers", "peer"), approve_tools)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the text unchanged, because these settings go with the MCP server's entry."""
        return text


@record
class CodexHomeRules:
    """Entries that hide the home's keys in each permission profile that the user has defined.

    No profile is created, because selecting it would replace the user's choice of a sandbox.
    """

    file: str
    denies_home = True

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with the entries in each profile."""

        def add_rules(profiles: Json) -> None:
            for profile in profiles.values():
                if isinstance(profile, dict) and isinstance(
                    rules := profile.setdefault("filesystem", {}), dict
                ):
                    for path in _list_secret_paths(placeholders):
                        rules.setdefault(path, "deny")

        return edit_object(text, self.file, ("permissions",), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the entries."""

        def remove_rules(profiles: Json) -> None:
            for profile in profiles.values():
                if isinstance(profile, dict) and isinstance(
                    rules := profile.get("filesystem"), dict
                ):
                    for path in _list_secret_paths(placeholders):
                        if rules.get(path) == "deny":
                            del rules[path]

        return edit_object(text, self.file, ("permissions",), remove_rules)


def _list_secret_paths(placeholders: Placeholders) -> list[str]:
    home = os.path.realpath(str(placeholders["home"]))
    return [os.path.join(home, files.removesuffix("/**")) for files in SECRET_FILES]


def query_hooks(agent: Connector) -> list[Json]:
    """Return the hooks that Codex has loaded, each with `command`, `enabled` and `trustStatus`.

    Raises:
        PluginError: Codex is not on PATH, or does not list its hooks.
    """
    requests = (
        {
            "id": 1,
            "method": "initialize",
            "params": {"clientInfo": {"name": "peer", "version": VERSION}},
        },
        {"method": "initialized"},
        {"id": 2, "method": "hooks/list", "params": {"cwds": [get_system_directory()]}},
    )
    with (
        suppress(OSError, ValueError, LookupError, TypeError, AttributeError),
        start_program(agent, ("app-server",), {}, stderr=subprocess.DEVNULL) as process,
    ):
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write("".join(f"{json.dumps(request)}\n" for request in requests).encode())
        process.stdin.flush()  # The server stops as soon as its input is closed.
        for line in process.stdout:
            response = json.loads(line)
            if response.get("id") == 2:
                process.communicate()
                return [dict(hook) for hook in response["result"]["data"][0]["hooks"]]
    raise PluginError("Codex does not list its hooks")


def _check_trust(agent: Connector, may_start_program: bool) -> Findings:
    """Report untrusted hooks. Only Codex can tell whether a recorded trust is still valid."""
    text = f"Codex skips the hooks until you trust them, {WITHOUT_HOOKS}"
    remedy = "start Codex and choose to trust them, or type /hooks there"
    records = read_setting(agent.directory.resolve(_CONFIG), ("hooks", "state"))
    if may_start_program and find_program(agent.name):
        with suppress(PluginError):
            if not records or _count_trusted_hooks(agent) < len(agent.hooks):
                yield finding_critical("connect codex", text, remedy)
            return
    if records:
        text = "Codex skips hooks that have changed since you trusted them"
        remedy = "type /hooks in Codex to check them"
    yield finding_warn("connect codex", text, remedy)


def _count_trusted_hooks(agent: Connector) -> int:
    return sum(
        1
        for hook in query_hooks(agent)
        if is_our_hook(hook) and hook.get("enabled") and hook.get("trustStatus") == "trusted"
    )


def _check_daemon(agent: Connector) -> Findings:
    """Report a changed daemon here, because its sessions may be unable to register (SESS-31)."""
    codex_home = os.path.dirname(agent.directory.resolve(_CONFIG))
    if problem := describe_protocol_problem(codex_home):
        yield finding_warn(
            "connect codex",
            f"until a session has used a tool, it gets messages only when a turn ends: {problem}",
            "upgrade soma-network and Codex, then run `codex app-server daemon restart`",
        )


def _build_windows_hook(posix: str, powershell: str) -> Json:
    return {"command": posix, "commandWindows": powershell}


def _build_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    approvals = {tool: {"approval_mode": "approve"} for tool in PRE_APPROVED_TOOLS}
    return build_marketplace(metadata, server | {"tools": approvals})


def _parse_listing(listing: Any) -> PluginStatus | None:
    for plugin in require_list(listing["installed"]):
        if plugin["pluginId"] == PLUGIN_ID:
            return PluginStatus(plugin["version"], plugin["enabled"])
    return None


_PLUGINS = PluginSystem(
    build_manifests=_build_manifests,
    server_file=".mcp.json",
    steps=(
        (ADD_MARKETPLACE, REMOVE_MARKETPLACE),
        (("plugin", "add", PLUGIN_ID), ("plugin", "remove", PLUGIN_ID)),
    ),
    refresh_steps=(("plugin", "add", PLUGIN_ID),),
    # Without the filter, a broken marketplace of the user's would make the command fail.
    list_arguments=("plugin", "list", "--marketplace", MARKETPLACE_NAME, "--json"),
    parse_listing=_parse_listing,
    source=(_CONFIG, ("marketplaces", MARKETPLACE_NAME, "source")),
    namesakes=((_CONFIG, ("marketplaces", MARKETPLACE_NAME)),),
    keys={_CONFIG: (("plugins", PLUGIN_ID), ("marketplaces", MARKETPLACE_NAME))},
    directories=(f"~/.codex/plugins/cache/{MARKETPLACE_NAME}",),
)

CONNECTOR = Connector(
    name="codex",
    title="Codex",
    login_query=(("login", "status"), "Not logged in"),
    directory=ConfigDirectory("~/.codex", "CODEX_HOME"),
    # Codex passes only the listed variables to an MCP server.
    server=ServerEntry(
        _CONFIG, ("mcp_servers", "peer"), SERVER | {"env_vars": ["CODEX_HOME", *REMOTE_VARIABLES]}
    ),
    hooks=(
        *build_hooks(
            "~/.codex/hooks.json",
            *(event for event in COMMON_EVENTS if event != "SessionEnd"),
            windows_builder=_build_windows_hook,
        ),
        # Codex warns at every start if these two may take longer.
        *build_hooks(
            "~/.codex/hooks.json",
            "SessionEnd",
            "Interrupt",
            timeout=3,
            windows_builder=_build_windows_hook,
        ),
    ),
    skill=SkillFile("~/.codex/skills/peer/SKILL.md"),
    plugins=_PLUGINS,
    settings=(
        VariablesEntry(_CONFIG, ("shell_environment_policy", "set"), IDENTITY_VARIABLES),
        CodexHomeRules(_CONFIG),
    ),
    standalone_settings=(CodexApprovals(_CONFIG),),
    hook_switch=(_CONFIG, ("features", "hooks"), False),
    check_manual_steps=_check_trust,
    check_health=_check_daemon,
)
