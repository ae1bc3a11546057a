"""Store what this machine has sent to each target, by the target's fingerprint."""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from peer.channels.state_keys import CHAT_UNREAD, NOTIFICATION_PROGRESS
from peer.home.local_peer import LocalPeer
from soma_protocol import HOUR_MS

HANDOVER_MS = 3 * 60_000  # A machine has this long to learn of a target, and again to reach it.


class Backoff(NamedTuple):
    """A series of failed requests: its start, the present delay, its end and the last error."""

    failed_at_ms: int = 0
    delay_ms: int = 0
    retry_at_ms: int = 0
    error: str = ""

    def measure_ms(self, now_ms: int) -> int:
        """Return for how long the requests have failed, or 0 if the last one has worked."""
        return now_ms - self.failed_at_ms if self.error else 0


@dataclass
class Progress:
    """The state of one target. Times are Unix times in milliseconds.

    Attributes:
        since_ms: Earlier messages are not sent. It starts as the time at which the target was
            added, and later follows a day behind, without passing an unsent message.
        backoff: The failures since the last success.
        sent: The `at_ms` of each sent notification by its key, while it may be listed again.
        parts: The number of successful requests for each notification that is partly sent.
        has_worked: Whether this machine has ever reached the target.
        stopped: The agents whose stop it has been sent, and whose resumption not yet.
    """

    since_ms: int
    backoff: Backoff = field(default_factory=Backoff)
    sent: dict[str, int] = field(default_factory=dict)
    parts: dict[str, int] = field(default_factory=dict)
    has_worked: bool = False
    stopped: list[str] = field(default_factory=list)

    def is_out_of_reach(self) -> bool:
        """Return whether the target seems to work only from elsewhere, as opposed to being down."""
        tried_at_ms = self.backoff.retry_at_ms - self.backoff.delay_ms
        return not self.has_worked and self.backoff.measure_ms(tried_at_ms) >= HANDOVER_MS


def load_progress(peer: LocalPeer, target: str) -> Progress:
    """Return the progress of a target, which for an unknown one starts now."""
    now_ms = peer.clock.wall_ms()
    stored = peer.home.state.get(NOTIFICATION_PROGRESS[target])
    progress = Progress(**json.loads(stored)) if stored else Progress(now_ms)
    progress.backoff = Backoff(*progress.backoff)
    if progress.since_ms > now_ms:  # The clock was set back, and mail may have been written since.
        progress.since_ms = now_ms - min(progress.since_ms - now_ms, HOUR_MS)
    return progress


def save_progress(peer: LocalPeer, target: str, progress: Progress) -> None:
    """Store the progress of a target. Requires a transaction."""
    peer.home.state.put(NOTIFICATION_PROGRESS[target], json.dumps(vars(progress)))


def start_progress(peer: LocalPeer, targets: Collection[str], since_ms: int) -> None:
    """Let the new ones among some targets get the mail from a time on. Requires a transaction."""
    for target in targets:
        if not peer.home.state.has(NOTIFICATION_PROGRESS[target]):
            save_progress(peer, target, Progress(since_ms))


def delete_progress(peer: LocalPeer, targets: Collection[str]) -> None:
    """Forget removed targets, so that they get no history on a return. Requires a transaction."""
    for target in targets:
        peer.home.state.delete(NOTIFICATION_PROGRESS[target])
        peer.home.state.delete(CHAT_UNREAD[target])
