"""Engines: the programs of agents, as a worker runs them. One file each; `ENGINES` names them.

An engine turns what is wanted (`Turn`) into a command, and each line that its program prints into
what a worker has to know (`Heard`). To add one, add a file and a line below; a program that only
takes a prompt and prints an answer needs no file but a line in the settings (`engines.NAME`).
"""

from __future__ import annotations

from typing import Final

from peer.worker.engines.base import Engine
from peer.worker.engines.claude import ClaudeEngine
from peer.worker.engines.codex import CodexEngine
from peer.worker.engines.command import CommandEngine

ENGINES: Final[dict[str, Engine]] = {"claude": ClaudeEngine(), "codex": CodexEngine()}

__all__ = ["ENGINES", "Engine", "CommandEngine"]
