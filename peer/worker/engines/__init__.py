"""Engines: adapters for the agent programs that a worker can run.

An engine turns a `Turn` into a command, and each line of the program's output into an
`EngineEvent`. To add one, write a module and list it in `ENGINES`. A program that only takes a
prompt and prints an answer needs no module; configure it with the setting `engines.NAME`.
Neither does one that speaks the Agent Client Protocol; its setting is `acp.NAME`.
"""

from __future__ import annotations

from typing import Final

from peer.worker.engines.acp import AcpEngine
from peer.worker.engines.acp_profiles import ACP_PROFILES
from peer.worker.engines.base import Engine
from peer.worker.engines.claude import ClaudeEngine
from peer.worker.engines.codex import CodexEngine
from peer.worker.engines.command import CommandEngine

ENGINES: Final[dict[str, Engine]] = {
    "claude": ClaudeEngine(),
    "codex": CodexEngine(),
    **{name: AcpEngine(profile) for name, profile in ACP_PROFILES.items()},
}

__all__ = ["ENGINES", "CommandEngine", "Engine"]
