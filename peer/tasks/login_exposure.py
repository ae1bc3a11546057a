"""Keep other peers' tasks away from engines whose login is visible to the agent's commands."""

from __future__ import annotations

from peer.core.context import Context


def find_login_refusal(peer: Context, engine: str, model: str, *, is_own_task: bool) -> str:
    """Return why an engine must not run a task, or "" if it may.

    Args:
        peer: The local peer.
        engine: The engine's name.
        model: The model, or empty for the engine's default.
        is_own_task: The result of `confinement.is_own_task`.
    """
    if is_own_task or engine in peer.settings.work.expose_login.split():
        return ""
    if engine not in ("gemini", "opencode"):
        return ""
    return f"{engine} runs only its owner's tasks; see the setting work.expose_login"
