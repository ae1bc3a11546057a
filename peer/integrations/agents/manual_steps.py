"""Find the steps that only the user can take. `peer connect` and `peer doctor` both show them."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from peer.agents.connect.connector import AgentProgram
from peer.agents.connect.hook_settings import is_our_hook
from peer.agents.connect.plugin_status import PluginError, query_codex_hooks
from peer.health.doctor.findings import Findings, finding_critical, finding_warn
from peer.integrations.agents.connections import read_setting
from peer.platform.programs import find_program

# For each program: the file, the key and the value that turn off all of its hooks.
_HOOK_SWITCHES = {
    "claude": ("~/.claude/settings.json", ("disableAllHooks",), True),
    "codex": ("~/.codex/config.toml", ("features", "hooks"), False),
    "gemini": ("~/.gemini/settings.json", ("hooksConfig", "enabled"), False),
}
_CONSEQUENCE = "so messages do not reach it and halts do not stop it"


def check_search_path() -> Findings:
    """Yield a finding if an agent's shell would not find the `peer` command."""
    if find_program("peer") is None:
        yield finding_warn(
            "connect PATH",
            "an agent's shell cannot find `peer`",
            f"add {os.path.dirname(sys.executable)} to the PATH of your login shell",
        )


def list_manual_steps(agent: AgentProgram, *, may_start_program: bool = True) -> Findings:
    """Yield a finding for each step that a connected program still needs from the user.

    Args:
        agent: The program.
        may_start_program: Whether the program may be asked, which makes it write its state files.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    check = f"connect {agent.name}"
    if agent.name in _HOOK_SWITCHES:
        file, key_path, off_value = _HOOK_SWITCHES[agent.name]
        path = agent.directory.resolve(file)
        if read_setting(path, key_path) is off_value:
            yield finding_critical(
                check,
                f"hooks are turned off in {agent.title}, {_CONSEQUENCE}",
                f"remove {'.'.join(key_path)} from {path}",
            )
            return
    if agent.name == "codex":
        yield from _check_codex_trust(agent, check, may_start_program=may_start_program)


def _check_codex_trust(agent: AgentProgram, check: str, *, may_start_program: bool) -> Findings:
    """Report untrusted hooks. Only Codex can tell whether a recorded trust is still valid."""
    text = f"Codex skips the hooks until you trust them, {_CONSEQUENCE}"
    remedy = "start Codex and choose to trust them, or type /hooks there"
    records = read_setting(agent.directory.resolve("~/.codex/config.toml"), ("hooks", "state"))
    if may_start_program and find_program(agent.name):
        with suppress(PluginError):
            if not records or _count_trusted_hooks(agent) < len(agent.hooks):
                yield finding_critical(check, text, remedy)
            return
    if records:
        text = "Codex skips hooks that have changed since you trusted them"
        remedy = "type /hooks in Codex to check them"
    yield finding_warn(check, text, remedy)


def _count_trusted_hooks(agent: AgentProgram) -> int:
    return sum(
        1
        for hook in query_codex_hooks(agent)
        if is_our_hook(hook) and hook.get("enabled") and hook.get("trustStatus") == "trusted"
    )
