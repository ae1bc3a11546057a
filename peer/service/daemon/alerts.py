"""Notice critical alerts and the lessons of errors in the neighbours' feeds between ticks (RUN-3).

Other published items must not wake a daemon, because ticks publish too. The scanner therefore reads
each feed's next page by name, which costs one failed read per idle neighbour. A match is only a
hint: the tick verifies the page. If the notifier tracks writes, idle feeds are not read at all.

For a bridge every page is urgent. This starts no loop, because a bridge forwards an item only once.

A question must not wait for the schedule either (RUN-150). A step that names the peer is urgent, as
are the end of a wait and, for a peer that follows a question, any page from another cluster.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol, runtime_checkable

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.service.tick.question_schedule import get_deadline_ms
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareError
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL
from soma_registry import layout, outbox
from soma_registry.drive.access import prefetch
from soma_registry.layout import PageName

_MIN_INTERVAL_MS = 30_000  # The interval of the daemon's slowest periodic scan.
_INTERVAL_PER_NEIGHBOUR_MS = 1_000
_SPEEDUP = 12  # A bridge or a waiting asker scans this many times as often.
_MAX_PAGES_PER_FEED = 16  # In one scan.
# Pages are canonical JSON, also inside a relay, and a text would have its quotes escaped.
_CRITICAL_FIELD = b'"severity":"critical"'
# An open session may meet the error at any moment. Ticks do not write such triggers.
_ERROR_TRIGGER_FIELD = b'"errors":["'
_RELAY_FIELD = b'"kind":"relay"'


@runtime_checkable
class FeedTracker(Protocol):
    """A change notifier that also knows which feeds were written to."""

    def take_written_folders(self) -> set[str] | None:
        """Return the feed folders with writes since the last call, or None if that is unknown."""


class AlertScanner:
    """Detector of urgent items in the feed pages that no tick has read yet."""

    def __init__(
        self, peer: LocalPeer, tracker: FeedTracker | None = None, *, is_bridge: bool = False
    ) -> None:
        self._is_bridge = is_bridge
        self._noticed_members: set[str] = set()
        self._tracker = tracker
        self._idle_epochs: dict[str, str] = {}  # By the folder of a feed that was read to its end.
        self._peer = peer
        self._scanned_ms = peer.clock.monotonic_ms()
        self._last_seqs: dict[tuple[str, str], int] = {}  # By author and epoch prefix.
        self._checked_ms = (peer.clock.wall_ms(), peer.age_ms)  # Earlier deadlines are reported.

    @property
    def awaits_result(self) -> bool:
        """Whether the peer waits for the next step of a question that is under way."""
        remaining_ms = get_deadline_ms(self._peer) - self._peer.clock.wall_ms()
        return 0 < remaining_ms <= limits.linked_wait_ms

    def flag_urgent_feeds(self) -> bool:
        """Have the next tick read each feed with a new urgent item; return whether any has one.

        The feeds are scanned only if the interval has passed. The end of a wait counts as an item.
        """
        peer = self._peer
        if get_worker_pool(peer.name):
            return False
        neighbours = [
            row for row in peer.home.neighbours.all().values() if not get_worker_pool(row.name)
        ]
        interval_ms = max(_MIN_INTERVAL_MS, _INTERVAL_PER_NEIGHBOUR_MS * len(neighbours))
        is_eager = self._is_bridge or self.awaits_result
        interval_ms //= _SPEEDUP if is_eager else 1
        # Periods have fixed bounds, so that all peers of a machine share the reads of one scan.
        if peer.clock.monotonic_ms() // interval_ms == self._scanned_ms // interval_ms:
            return False
        self._scanned_ms = peer.clock.monotonic_ms()
        for author, epoch8, _, seq in peer.home.received.list_stream_positions(ALL):
            stream = (peer.short_name(author), epoch8)
            self._last_seqs[stream] = max(self._last_seqs.get(stream, 0), seq)
        written = self._tracker.take_written_folders() if self._tracker else None
        for folder in list(self._idle_epochs) if written is None else written:
            self._idle_epochs.pop(folder, None)
        streams = [(row.name, row.epoch[:8]) for row in neighbours]
        next_pages = (PageName(*each, self._last_seqs.get(each, 0) + 1) for each in streams)
        prefetch(peer.raw_share, (outbox.page_path(None, page) for page in next_pages))
        names = [other.name for other in neighbours if self._scan_feed(other.name, other.epoch[:8])]
        for name in names:  # The author's heartbeat may not announce the page yet.
            with peer.home.transaction(durable=False):
                peer.home.state.put(state_keys.UNREAD_FEED[peer.full_address(name)], 1)
        return self._has_wait_ended() or bool(names) or (is_eager and self._has_new_publisher())

    def _has_wait_ended(self) -> bool:
        """Return whether the deadline of an asker or a bridge has passed since the last call."""
        peer = self._peer
        last_wall_ms, last_age_ms = self._checked_ms
        wall_ms, age_ms = self._checked_ms = (peer.clock.wall_ms(), peer.age_ms)
        sources = get_authorization(peer).linked_clusters if self._is_bridge else ()
        return last_wall_ms < get_deadline_ms(peer) <= wall_ms or any(
            statistics.has_short_wait_ended(peer.home.db, source, last_age_ms, age_ms)
            for source in sources
        )

    def _is_urgent(self, page: bytes) -> bool:
        peer = self._peer
        fields = [_CRITICAL_FIELD, _ERROR_TRIGGER_FIELD, f'"peer":"{peer.address}"'.encode()]
        if peer.home.state.has(state_keys.FOLLOWED_QUESTIONS):
            fields.append(_RELAY_FIELD)
        return any(field in page for field in fields)

    def _has_new_publisher(self) -> bool:
        """Return whether a member whose heartbeat no tick has read has begun to publish."""
        peer = self._peer
        known = {peer.name, *peer.home.neighbours.all(), *self._noticed_members}
        for name in sorted(get_authorization(peer).active_members - known):
            with suppress(ShareError):
                if peer.share.list_names(layout.feed_folder(name), 1, str):
                    self._noticed_members.add(name)
                    return True
        return False

    def _scan_feed(self, name: str, epoch8: str) -> bool:
        if self._idle_epochs.get(layout.feed_folder(name)) == epoch8:
            return False
        first_seq = self._last_seqs.get((name, epoch8), 0) + 1
        for seq in range(first_seq, first_seq + _MAX_PAGES_PER_FEED):
            try:
                page = outbox.read_page(self._peer.share, None, PageName(name, epoch8, seq))
            except MissingError:
                self._idle_epochs[layout.feed_folder(name)] = epoch8
                break
            except ShareError:  # A tick will report the problem.
                break
            self._last_seqs[name, epoch8] = seq
            if self._is_bridge or self._is_urgent(page):
                return True
        return False
