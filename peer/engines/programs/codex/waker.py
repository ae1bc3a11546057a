"""Codex: recognise the calls of its hooks, and delegate the rest to this server's thread.

Codex starts one MCP server per thread, as it calls a conversation. Hooks, tool calls and the shell
report the thread's id, and nothing else identifies a session, because one process can run the
threads of many terminals. `threads` finds the thread of this server and wakes it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from peer.engines.interface.mentions import escape_skill_mentions
from peer.engines.interface.waker import HookPayload, ProgramState, WakeMechanism, Waker
from peer.engines.programs.codex import transcript

if TYPE_CHECKING:
    from peer.engines.programs.codex.threads import DaemonThread


class CodexWaker(Waker):
    """The waker for Codex."""

    name = "codex"
    has_own_process = False
    shows_server_instructions = False  # OpenAI's models get only their first line.
    prefers_waking = True  # Codex displays an extended turn as "Blocked by hook".

    _thread: DaemonThread | None = None

    def get_server_capabilities(self) -> dict[str, Any]:
        """Return a marker by which the server recognises itself, and turn lazy start-up off."""
        return {
            "peer/process": {"pid": os.getpid()},
            # With a cached tool list, Codex starts a server only when the model calls a tool.
            "codex/tool-catalog-cache": {"cacheable": False},
        }

    def read_calling_session(self, metadata: Mapping[str, Any]) -> str | None:
        """Return the id of the user's thread, also when one of its subagents makes the request."""
        return str(metadata["sessionId"]) if metadata.get("sessionId") else None

    def has_changed(self) -> bool:
        """Notice a new thread at once, so that it can inherit the name of the one it replaces."""
        return self._thread is not None and self._thread.has_changed()

    def identify(self) -> ProgramState | None:
        """Return the state of this server's thread, or None for a script or a subagent."""
        from peer.engines.programs.codex.threads import find_thread

        if self._thread is None:
            self._thread = find_thread(self.get_server_capabilities())
        return self.inspect()

    def inspect(self) -> ProgramState | None:
        """Return the thread's state, or None if no terminal shows it any more."""
        return None if self._thread is None else self._thread.inspect()

    def list_mechanisms(self) -> Sequence[WakeMechanism]:
        """Return the thread's message queue, provided that Codex runs the hooks."""
        return super().list_mechanisms() if self._thread is None else [self._thread.get_mechanism()]

    def escape_mentions(self, text: str) -> str:
        """Escape `$skill`."""
        return escape_skill_mentions(text)

    def owns_hook(self, event: str, payload: HookPayload) -> bool:
        """Recognise Codex by its turn id or, outside a turn, by the name of its transcript."""
        transcript_name = os.path.basename(_get_transcript_path(payload))
        return "turn_id" in payload or transcript_name.startswith("rollout-")

    def is_scripted_hook(self, payload: HookPayload) -> bool:
        """Consult the transcript, because `codex exec` sends the same payloads as a terminal."""
        return not transcript.is_interactive(_get_transcript_path(payload))

    def read_hook_mode(self, payload: HookPayload) -> bool | None:
        """Also consult the transcript, because `permission_mode` ignores the sandbox."""
        return super().read_hook_mode(payload) or transcript.is_unattended(
            _get_transcript_path(payload)
        )


def _get_transcript_path(payload: HookPayload) -> str:
    return str(payload.get("transcript_path") or "")
