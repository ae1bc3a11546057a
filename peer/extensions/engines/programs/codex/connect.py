"""Connect Codex: its plugin, its approvals and the trust of its hooks, as of version 0.177.3."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    Placeholders,
    RulesEntry,
    ServerEntry,
    SkillFile,
    VariablesEntry,
    is_our_server,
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
    PluginSystem,
    build_marketplace,
)
from peer.extensions.engines.programs.codex.daemon import (
    DaemonClient,
    DaemonError,
    describe_protocol_problem,
)
from peer.kernel.base.agent_access import SECRET_FILES
from peer.kernel.platform.programs import find_program, get_system_directory
from peer.service.findings import (
    Findings,
    finding_critical,
    finding_warn,
)

_CONFIG = "~/.codex/config.toml"


def _build_approvals() -> Json:
    """Return the settings of a server whose pre-approved tools Codex calls without asking."""
    return {"tools": {tool: {"approval_mode": "approve"} for tool in PRE_APPROVED_TOOLS}}


def _approve_tools(server: Json, placeholders: Placeholders) -> Json:
    """Return the approvals for our server, unless the user has chosen a mode for all its tools."""
    is_open = is_our_server(server) and "default_tools_approval_mode" not in server
    return _build_approvals() if is_open else {}


def _build_home_rules(profiles: Json, placeholders: Placeholders) -> Json:
    """Return the entries that hide the home's keys in each of the user's permission profiles.

    No profile is created, because selecting it would replace the user's choice of a sandbox.
    """
    home = os.path.realpath(str(placeholders["home"]))
    paths = [os.path.join(home, files.removesuffix("/**")) for files in SECRET_FILES]
    return {name: {"filesystem": dict.fromkeys(paths, "deny")} for name in profiles}


def query_hooks(agent: Connector) -> list[Json]:
    """Return the hooks that Codex has loaded, each with `command`, `enabled` and `trustStatus`.

    Raises:
        PluginError: Codex is not on PATH, or does not list its hooks.
    """
    with (
        suppress(DaemonError, OSError, ValueError, LookupError, TypeError, AttributeError),
        start_program(agent, ("app-server",), {}, stderr=subprocess.DEVNULL) as process,
    ):
        assert process.stdin is not None
        assert process.stdout is not None
        pipe = process.stdin.fileno()
        client = DaemonClient(
            lambda line: os.write(pipe, f"{line}\n".encode()), process.stdout.readline
        )
        hooks = client.list_hooks(get_system_directory())
        process.communicate()  # The server stops as soon as its input is closed.
        return hooks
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
    return build_marketplace(metadata, server | _build_approvals())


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
    list_path=("installed",),
    list_identity={"pluginId": PLUGIN_ID},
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
        RulesEntry(_CONFIG, ("permissions",), _build_home_rules, denies_home=True),
    ),
    standalone_settings=(RulesEntry(_CONFIG, ("mcp_servers", "peer"), _approve_tools),),
    hook_switch=(_CONFIG, ("features", "hooks"), False),
    check_manual_steps=_check_trust,
    check_health=_check_daemon,
)
