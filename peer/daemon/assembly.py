"""A resident peer put together: its beats, how it notices messages, and its loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.core.context import Context
from peer.core.share import WatchedShare, ignore, stream_hints
from peer.daemon.outages import last_words
from peer.daemon.resident import LOOK_MS, Resident, Tell
from peer.daemon.slots import Slots
from peer.daemon.waiting import Waiter
from peer.daemon.watching import Hints, NativeHints, NoHints, unwatched
from peer.health.drives import POLL_SECONDS, kind_of_drive
from peer.storage.filesystem import kind_of, network_kind
from peer.storage.paths import is_stream


def live(
    peer: Context, share: WatchedShare, waiter: Waiter, stopped: Callable[[], bool], tell: Tell
) -> bool:
    """Until `stopped` says so; True: files of the identity changed, begin anew with them.

    `share` is the peer's; `tell(what, **facts)` hears what a person may want to know.
    """
    share.last_words = partial(last_words, peer)
    try:
        return _live(peer, share, waiter, stopped, tell)
    finally:
        share.last_words = ignore


def _live(
    peer: Context, share: WatchedShare, waiter: Waiter, stopped: Callable[[], bool], tell: Tell
) -> bool:
    timetable = peer.settings.schedule.timetable(peer.address)
    beats = Slots(timetable, peer.home, peer.clock)
    how = _how(peer, share)
    poll_ms = _poll_ms(peer, share)

    def hint() -> None:
        resident.hinted = True
        waiter.wake()

    hints: Hints = NoHints()
    if how == "native":
        try:
            root = peer.identity.share
            native = not is_stream(root)
            hints = NativeHints(root, hint, share.during) if native else stream_hints(root, hint)
        except OSError as error:
            how = unwatched(error)
    resident = Resident(
        peer, beats, waiter, hints,
        look_ms=LOOK_MS if how == "native" else poll_ms, poll_ms=poll_ms,
        stopped=stopped, tell=tell,
    )  # fmt: skip
    how = resident.follow() or how
    tell("ready", watch=how, look_ms=resident.look_ms, next_ms=beats.at_ms)
    try:
        return resident.run()
    finally:
        hints.close()


def _how(peer: Context, share: WatchedShare) -> str:
    """How to notice messages: as the settings say, else as fits the drive."""
    watch, root = peer.settings.run.watch, peer.identity.share
    found = [watch]
    if watch == "auto":
        share.during("look", "", lambda: found.append(kind_of_drive(kind_of(root), root).watching))
    return found[-1]


def _poll_ms(peer: Context, share: WatchedShare) -> int:
    """Between two looks; not below what network drives need to show what is new."""
    found = share.during("look", "", lambda: network_kind(peer.identity.share))
    return max(peer.settings.run.poll_s, POLL_SECONDS if found is not None else 1) * 1000
