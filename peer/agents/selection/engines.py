"""Engines: adapters for the agent programs that a worker can run.

An engine turns a `Turn` into a command, and each line of the program's output into an
`EngineEvent`. To add one, write a module and list it in `ENGINES`. A program that only takes a
prompt and prints an answer needs no module; configure it with the setting `engines.NAME`.
Neither does one that speaks the Agent Client Protocol; its setting is `acp.NAME`.
"""

from __future__ import annotations

from typing import Final

from peer.agents.acp.engine import AcpEngine
from peer.agents.acp.profile import AcpProfile
from peer.agents.base.command import CommandEngine
from peer.agents.base.engine import Engine
from peer.agents.claude.engine import ClaudeEngine
from peer.agents.codex.engine import CodexEngine
from peer.agents.gemini.engine import GeminiProfile
from peer.agents.opencode.engine import OpencodeProfile

ACP_PROFILES: Final[dict[str, AcpProfile]] = {
    "gemini": GeminiProfile(),
    "opencode": OpencodeProfile(),
}
ENGINES: Final[dict[str, Engine]] = {
    "claude": ClaudeEngine(),
    "codex": CodexEngine(),
    **{name: AcpEngine(profile) for name, profile in ACP_PROFILES.items()},
}

__all__ = ["ENGINES", "CommandEngine", "Engine"]
