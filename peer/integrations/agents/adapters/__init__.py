"""One adapter per agent program, for the session runtime. `base` defines the interface."""

from __future__ import annotations

from peer.integrations.agents.adapters.base import Adapter, HookPayload
from peer.integrations.agents.adapters.claude import ClaudeAdapter
from peer.integrations.agents.adapters.codex import CodexAdapter
from peer.integrations.agents.adapters.gemini import GeminiAdapter
from peer.integrations.agents.adapters.opencode import OpencodeAdapter

# Claude Code comes last, because it claims every hook call that no other program claims.
ADAPTERS: tuple[type[Adapter], ...] = (OpencodeAdapter, GeminiAdapter, CodexAdapter, ClaudeAdapter)


def create_adapter(program: str, folder: str) -> Adapter | None:
    """Return the adapter of the named program for the peer in `folder`, or None if it has none."""
    return next((adapter(folder) for adapter in ADAPTERS if adapter.name == program), None)


def select_hook_adapter(event: str, payload: HookPayload, folder: str) -> Adapter:
    """Return the adapter of the program that made a hook call to the peer in `folder`."""
    adapters = (adapter(folder) for adapter in ADAPTERS)
    return next(adapter for adapter in adapters if adapter.owns_hook(event, payload))
