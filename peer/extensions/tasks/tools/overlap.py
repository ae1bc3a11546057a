"""Hold back an agent's first request for a task that overlaps another peer's work."""

from __future__ import annotations

from peer.extensions.tasks.overlap import (
    describe_overlaps,
    find_overlaps_before_submission,
)
from peer.extensions.tasks.submission.prepare import PreparedTasks
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.untrusted import UNTRUSTED_NOTICE


class OverlapGuard:
    """Remembers the tasks about which one agent was warned, so that a repeated call adds them."""

    def __init__(self) -> None:
        self._warned_texts: set[str] = set()

    def warn_once(self, peer: LocalPeer, prepared: PreparedTasks) -> list[str]:
        """Return the tool's output if a task must not be added yet, or else an empty list."""
        text = "\0".join(task.text for task in prepared.tasks.values())
        if text in self._warned_texts:
            return []
        overlaps = find_overlaps_before_submission(peer, prepared)
        if not overlaps:
            return []
        self._warned_texts.add(text)
        return [
            "No task was added, because it may overlap other work. To add it anyway, repeat this"
            " call.",
            UNTRUSTED_NOTICE,
            *dict.fromkeys(line for work in overlaps.values() for line in describe_overlaps(work)),
        ]
