"""One adapter per agent program, for the session runtime. `base` defines the interface."""

from __future__ import annotations

from peer.agents.base.waker import Adapter, HookPayload
from peer.agents.claude.waker import ClaudeAdapter
from peer.agents.codex.waker import CodexAdapter
from peer.agents.gemini.waker import GeminiAdapter
from peer.agents.opencode.waker import OpencodeAdapter

# Claude Code comes last, because it claims every hook call that no other program claims.
ADAPTERS: tuple[type[Adapter], ...] = (OpencodeAdapter, GeminiAdapter, CodexAdapter, ClaudeAdapter)


def create_adapter(program: str, folder: str) -> Adapter | None:
    """Return the adapter of the named program for the peer in `folder`, or None if it has none."""
    return next((adapter(folder) for adapter in ADAPTERS if adapter.name == program), None)


def select_hook_adapter(event: str, payload: HookPayload, folder: str) -> Adapter:
    """Return the adapter of the program that made a hook call to the peer in `folder`."""
    adapters = (adapter(folder) for adapter in ADAPTERS)
    return next(adapter for adapter in adapters if adapter.owns_hook(event, payload))
