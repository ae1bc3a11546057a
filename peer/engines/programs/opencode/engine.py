"""The profile of opencode, as `opencode acp` (tested with 1.19.5).

Unless the user's own task runs unconfined, opencode ignores the user's and the repository's
configuration and plugins. It gets the settings and login of one provider in its environment, so no
credential is written to a file.

Most subscriptions replace their refresh token whenever it is used. A confined agent therefore never
gets one: renewing a copy would log the user out, and a token from the sandbox cannot be trusted.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from peer.engines.acp.engine import AcpEngine
from peer.engines.interface.engine import Engine, EngineRequest
from peer.engines.interface.whole_agent import (
    AgentSetup,
    create_private_directory,
    launch_whole_agent,
    list_rule_files,
    prepare_state_directory,
)
from peer.engines.json_fields import Json, get_field
from peer.engines.jsonc import JsonError, parse_json
from peer.engines.programs.opencode.connect import CONNECTOR
from peer.engines.programs.opencode.login import (
    OpencodeLogin,
    load_opencode_login,
    locate_catalogue,
    merge_objects,
)
from peer.engines.sandbox.launch import Launch
from peer.home.clock import SystemClock
from peer.home.config.settings import strip_privileged_variables
from peer.home.processes.subprocesses import run_command
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_PLUGIN_PACKAGE = "@opencode-ai/plugin"
_RENEWAL_MARGIN_MS = 5 * 60_000  # opencode does not renew a token any earlier.
_RENEWAL_TIMEOUT_S = 90
_ISOLATION_VARIABLES = dict.fromkeys(
    (
        "OPENCODE_PURE",
        "OPENCODE_DISABLE_PROJECT_CONFIG",
        "OPENCODE_DISABLE_CLAUDE_CODE",
        "OPENCODE_DISABLE_EXTERNAL_SKILLS",
        "OPENCODE_DISABLE_AUTOUPDATE",
        "OPENCODE_DISABLE_MODELS_FETCH",
        "OPENCODE_DISABLE_LSP_DOWNLOAD",
    ),
    "1",
)


class OpencodeEngine(AcpEngine):
    """The engine of opencode."""

    program = "opencode"
    install_hint = "npm install -g opencode-ai"
    login_command = "opencode auth login"
    paid_keys: Sequence[str] = ()  # A key never overrides the login that the user has stored.

    def login_environment(self) -> dict[str, str]:
        """Return the variables of the default provider, and the one that its settings refer to."""
        with suppress(UsageError):  # A launch reports it.
            login = load_opencode_login("")
            key = get_field(login.settings, "options", "apiKey")
            referenced = {name: value for name, value in os.environ.items() if key and value == key}
            return login.variables | referenced
        return {}

    def find_default_model(self) -> str:
        """Return the configured or last selected model."""
        return load_opencode_login("").model

    def has_system_prompt(self) -> bool:
        """Return True, because opencode adds the files in its setting `instructions` to it."""
        return True

    def launch_agent(self, turn: EngineRequest) -> Launch:
        """Return the command of the ACP server."""
        # opencode retries a failed model request silently, except in this log.
        arguments = ["acp", "--print-logs", "--log-level=ERROR"]
        # The driver then decides these calls by the task's rights.
        rules = dict.fromkeys(("bash", "edit", "webfetch"), "ask") if turn.has_shell else {}
        rules = {} if turn.uses_owner_settings else rules | _build_rules(turn)
        # opencode does not pass on a subagent's permission request, and waits for it forever.
        config = {"permission": rules | {"task": "deny"}}
        if turn.uses_owner_settings:
            setup = _extend_owner_settings(turn, config)
        else:
            setup = _prepare_private_settings(turn, config)
        # The sessions stay with the task, and are found again if its sandbox is turned on or off.
        state = prepare_state_directory(turn)
        variables = {**setup.variables, "OPENCODE_DB": os.path.join(state, "opencode.db")}
        setup = replace(setup, variables=variables, writable=(*setup.writable, state))
        return launch_whole_agent(turn, [self.program, *arguments], setup)


def _extend_owner_settings(turn: EngineRequest, config: Json) -> AgentSetup:
    """Return the setup that adds the task's model and tools to the user's own configuration."""
    if turn.model:
        model = load_opencode_login(turn.model).model
        config = {**config, "model": model, "agent": {"build": {"model": model}}}
    if servers := CONNECTOR.list_other_servers():  # They need an approval.
        config = merge_objects({"mcp": {name: {"enabled": False} for name in servers}}, config)
    variable = "OPENCODE_CONFIG_CONTENT"
    with suppress(JsonError):
        config = merge_objects(parse_json(os.environ.get(variable, "")), config)
    return AgentSetup(variables={variable: json.dumps(config)})


def _prepare_private_settings(turn: EngineRequest, config: Json) -> AgentSetup:
    """Return the setup that gives opencode one provider and nothing else of the user's.

    Raises:
        UsageError: The user's configuration cannot be read.
        OSError: A file cannot be written.
    """
    login = load_opencode_login(turn.model)
    home = create_private_directory(turn)
    _create_config_directory(Path(home, "opencode"))
    if _needs_renewal(login):
        _renew_login(login, home)
        login = load_opencode_login(turn.model)
    if turn.instructions:
        path = Path(home, "instructions.md")
        path.write_bytes(turn.instructions.encode(errors="replace"))
        config = {**config, "instructions": [str(path)]}
    account = login.account
    if account.get("expires"):  # A token that never expires is its own refresh token.
        account = {**account, "refresh": ""}
    variables = {
        **login.variables,
        **_build_isolation_variables(home),
        "OPENCODE_CONFIG_CONTENT": json.dumps(_build_config(login) | config),
        "OPENCODE_AUTH_CONTENT": json.dumps({login.provider: account} if account else {}),
    }
    catalogue = [os.path.realpath(path) for path in (locate_catalogue(),) if path.is_file()]
    if catalogue:
        variables["OPENCODE_MODELS_PATH"] = catalogue[0]
    hidden = list_rule_files(turn, "AGENTS.md", "CONTEXT.md")
    return AgentSetup(
        variables=variables,
        endpoints=login.endpoints,
        writable=(home,),
        readable=catalogue,
        write_protected=hidden,
        hidden=hidden,
    )


def _build_isolation_variables(home: str) -> dict[str, str]:
    """Return the variables with which opencode loads configuration only from a private home."""
    return {
        **_ISOLATION_VARIABLES,
        "XDG_CONFIG_HOME": home,
        # opencode loads `~/.opencode`, and this is the only way to move it without moving HOME.
        "OPENCODE_TEST_HOME": home,
        "OPENCODE_CONFIG": "",
        "OPENCODE_CONFIG_DIR": "",
    }


def _create_config_directory(directory: Path) -> None:
    """Create a configuration directory into which opencode does not download its plugin library."""
    (directory / "node_modules").mkdir(parents=True)
    lock = {"packages": {"": {"dependencies": {_PLUGIN_PACKAGE: "*"}}}}
    (directory / "package-lock.json").write_text(json.dumps(lock), encoding="utf-8")


def _build_config(login: OpencodeLogin) -> Json:
    config: Json = {
        "provider": {login.provider: login.settings} if login.settings else {},
        "enabled_providers": [login.provider],
        "agent": {"title": {"disable": True}},
        "share": "disabled",
        "snapshot": False,
        "lsp": False,
        "formatter": False,
    }
    return config | {"model": login.model} if login.model else config


def _build_rules(turn: EngineRequest) -> dict[str, str]:
    """Return opencode's permission rules. A tool that is always denied is not offered."""
    if not turn.has_tools:
        return {"*": "deny"}
    rules = {"question": "deny"}  # The task has its own tool for questions.
    if turn.sandbox is not None:
        rules |= {"external_directory": "allow", "read": "allow", "websearch": "deny"}
    if turn.access_level != "own":
        rules |= {"webfetch": "deny", "websearch": "deny"}
    if turn.forbids_unlisted_commands:
        # opencode does not ask about a line that only assigns variables, which can run any command.
        rules["bash"] = "deny"
    return rules


def _needs_renewal(login: OpencodeLogin) -> bool:
    expires_ms = login.account.get("expires")
    if not isinstance(expires_ms, int | float) or not login.account.get("refresh"):
        return False
    return 0 < expires_ms < SystemClock().wall_ms() + _RENEWAL_MARGIN_MS


def _renew_login(login: OpencodeLogin, home: str) -> None:
    """Let opencode renew the user's stored login, outside the sandbox.

    opencode has no command for this, so it answers a fixed prompt without tools or a saved session.
    If that fails, the task's own request reports the expired login.
    """
    environment = {
        **strip_privileged_variables(os.environ),
        **_build_isolation_variables(home),
        "OPENCODE_DB": ":memory:",
        "OPENCODE_CONFIG_CONTENT": json.dumps(_build_config(login) | {"permission": {"*": "deny"}}),
    }
    command = [OpencodeEngine.program, "run", "Reply with OK."]
    run_command(command, _RENEWAL_TIMEOUT_S, home, environment)


ENGINE: Engine = OpencodeEngine()
