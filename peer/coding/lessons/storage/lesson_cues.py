"""Store the failed commands about which an agent may be asked for a lesson."""

from __future__ import annotations

from typing import Literal, NamedTuple

from peer.home.storage.database import Store

_SELECT = "SELECT conversation, digest, commands, error, state, author FROM lesson_cue"


class LessonCue(NamedTuple):
    """An event from which an agent may have learned something.

    Attributes:
        conversation: The program's ids of the session and of any subagent.
        digest: A hash of the normalised error.
        commands: The fingerprints of the commands that had the error, separated by commas.
        error: The error line. It is masked when the agent is asked.
        state: See `peer.coding.lessons.learning.lessons`.
        author: The session that was asked, or the repository of an unregistered agent.
    """

    conversation: str
    digest: str
    commands: str
    error: str
    state: Literal["failed", "due", "asked", "closed"]
    author: str = ""


class LessonCueStore(Store):
    """The table `lesson_cue`. Writes require a transaction."""

    def list_for_conversation(self, conversation: str) -> list[LessonCue]:
        """Return a conversation's cues, oldest first."""
        rows = self._db.read(f"{_SELECT} WHERE conversation = ? ORDER BY rowid", conversation)
        return [LessonCue(*row) for row in rows]

    def list_asked(self, since_ms: int) -> list[LessonCue]:
        """Return the cues of the unanswered requests since a time, oldest first."""
        sql = f"{_SELECT} WHERE state = 'asked' AND changed_at >= ? ORDER BY rowid"
        return [LessonCue(*row) for row in self._db.read(sql, since_ms)]

    def put(self, cue: LessonCue, now_ms: int) -> None:
        """Add or update a cue."""
        sql = "INSERT OR REPLACE INTO lesson_cue VALUES (?, ?, ?, ?, ?, ?, ?)"
        self._db.write(sql, *cue, now_ms)
