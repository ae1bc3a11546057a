"""Find the steps that only the user can take. `peer connect` and `peer doctor` both show them."""

from __future__ import annotations

from contextlib import suppress

from peer.health.doctor.findings import Findings, finding_bad, finding_warn
from peer.integrations.agents.catalog import AgentProgram
from peer.integrations.agents.connections import read_setting
from peer.integrations.agents.hook_settings import is_our_hook
from peer.integrations.agents.plugin_status import PluginError, query_codex_hooks

# For each program: the file, the key and the value that turn off all of its hooks.
_HOOK_SWITCHES = {
    "claude": ("~/.claude/settings.json", ("disableAllHooks",), True),
    "codex": ("~/.codex/config.toml", ("features", "hooks"), False),
    "gemini": ("~/.gemini/settings.json", ("hooksConfig", "enabled"), False),
}
_CONSEQUENCE = "so messages do not reach it and halts do not stop it"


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
            yield finding_bad(
                check,
                f"hooks are turned off in {agent.title}, {_CONSEQUENCE}",
                f"remove {'.'.join(key_path)} from {path}",
            )
            return
    if agent.name != "codex":
        return
    remedy = "start Codex and trust them when it asks, or with /hooks"
    if may_start_program:
        with suppress(PluginError):
            if _count_trusted_hooks(agent) < len(agent.hooks):
                text = f"Codex does not trust the hooks yet, {_CONSEQUENCE}"
                yield finding_bad(check, text, remedy)
            return
    yield finding_warn(check, "Codex skips new or changed hooks", remedy)


def _count_trusted_hooks(agent: AgentProgram) -> int:
    return sum(
        1
        for hook in query_codex_hooks(agent)
        if is_our_hook(hook) and hook.get("enabled") and hook.get("trustStatus") == "trusted"
    )
