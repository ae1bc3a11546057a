"""Pass a session's commands and turns on to `peer.coding.lessons.learning`."""

from __future__ import annotations

from functools import partial

from peer.coding.lessons.learning import failures, lessons
from peer.coding.lessons.storage.lesson_cues import LessonCueStore
from peer.coding.lessons.triggers.tool_calls import ToolOutcome
from peer.coding.sessions.hooks.session_insights import build_hook_situation
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.interface.waker import HookPayload, Waker
from peer.home.local_peer import LocalPeer


class SessionLessons:
    """The part of one hook call that concerns lessons. The user must have agreed to learning."""

    def __init__(
        self, peer: LocalPeer, waker: Waker, payload: HookPayload, session: AgentSession | None
    ) -> None:
        self._peer = peer
        self._conversation = failures.identify_conversation(payload)
        self._build_situation = partial(build_hook_situation, peer, waker, payload, session)
        self._session_id = session.id if session else 0
        # In plan mode, the tool that shares a lesson would be refused or need a permission.
        self._may_ask = payload.get("permission_mode") != "plan"

    def record_outcome(self, outcome: ToolOutcome) -> None:
        """Note that a command has failed, or has repaired earlier failures."""
        home = self._peer.home
        if outcome.seems_failed:
            now_ms = self._peer.clock.wall_ms()
            with home.transaction(durable=False):
                failures.record_failure(
                    home.db.write, self._conversation, outcome.command, outcome.output, now_ms
                )
        else:
            lessons.record_success(self._peer, self._conversation, outcome.command)

    def close_requests(self) -> None:
        """End the unanswered requests of the conversation, and of its session's subagents."""
        cues = [
            cue
            for cue in self._peer.home[LessonCueStore].list_asked(0)
            if cue.conversation == self._conversation or cue.author == str(self._session_id)
        ]
        lessons.close_cues(self._peer, cues)

    def take_request(self) -> str:
        """Return the request for any lessons that are due, and record it as made."""
        if not self._may_ask or not (due := lessons.list_due_cues(self._peer, self._conversation)):
            return ""
        from peer.coding.lessons.learning.repairs import derive_new_trigger

        situation = self._build_situation()
        masked = [
            cue._replace(
                error=derive_new_trigger(self._peer, situation.scope, cue.error, situation.root)
            )
            for cue in due
        ]
        author = lessons.identify_author(self._session_id, situation.directory)
        return lessons.request_lessons(self._peer, masked, author)
