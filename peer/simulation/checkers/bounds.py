"""What peers place, keep and do is bounded, and ends when there is nothing to do."""

from __future__ import annotations

import re
from collections import Counter

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.drive import count_files
from peer.simulation.instance import Instance
from peer.simulation.parsing import (
    PagePath,
    is_heartbeat_path,
    parse_document,
    parse_page_path,
    parse_receipt_path,
)
from peer.simulation.world import World
from peer.storage.key_value import MEMBERS_SOURCE_PREFIX
from peer.storage.remote_peers import PUBLISHED_MEMBERS_PREFIX
from soma_protocol import DAY_MS

WINDOW_PAGES = 100
MAX_QUARANTINE_ENTRIES = 10_000 + 2_000
MAX_QUARANTINE_BYTES = (64 + 16) * 1024 * 1024
_match_protocol_path = re.compile(
    r"peers/[a-z0-9-]+/(card\.json|heartbeat\.json|canary|inbox/[a-z0-9-]+\.[a-z2-7]{8}\.\d+\.page"
    r"|outbox/(feed|mail/[a-z0-9-]+)/[a-z2-7]{8}\.\d+\.page|receipts/[a-z0-9.-]+/[a-z0-9-]+\.json"
    r"|links/[a-z0-9.-]+\.json|blobs/[0-9a-f]{64})"
    r"|NETWORK\.json"  # put back where somebody deleted it
    r"|charter/\d+\.(root|charter|roster)\.[0-9a-f]{8}\.json|orders/[0-9a-f]{16}\.json"
).fullmatch


class ResourceBoundsChecker(Checker):
    """What peers place and keep at home is bounded, and so is the work of one tick.

    pages    an honest author's open pages for one reader are at most 100 a window: whatever it
    places is among the first 100 that no receipt covers, and of each epoch at most 100
    pages lie in the shared folder that the reader does not hold (200 where that epoch existed in
    two homes, or any epoch of the reader did: what it held and lost lies there, too)
    names    honest peers place files at names of the protocol only, no temporary ones
    aside    quarantine: at most 10,000 entries and 64 MiB of bytes, and what one tick adds
    calls    a tick makes at most 120 + 60·M + 5·F calls: M members, F shared files when it
    began or ended, each of which may be listed, read, compared, mended and removed
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._file_count = self._changes_at_count = 0
        self._uncounted_changes: dict[Instance, int] = {}  # uncounted when a tick of it began
        self._genuine_pages: dict[bytes, PagePath] = {}

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if not instance.honest:
            return
        if _match_protocol_path(path) is None:
            self.fail(instance.name, f"placed {path}, a name that the protocol does not know")
        page = parse_page_path(path)
        if page is not None and page.to != "all":
            self._genuine_pages[data] = page
            self._check_send_window(instance, page, data)

    def before_operation(self, instance: Instance, operation: str) -> None:
        drive = self.world.drive
        grown = drive.changes - self._changes_at_count
        # Counting is dear where many peers tick: an eighth more or less is near enough where only
        # peers write. A strike may change the drive by the back door.
        if operation == "tick" and (self.world.injected_faults or 8 * grown > self._file_count):
            self._file_count = max(self._file_count, count_files(instance.view.store))
            self._changes_at_count = drive.changes
            grown = 0
        if operation == "tick":
            self._uncounted_changes[instance] = grown

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if operation != "tick" or not instance.honest:
            return
        members = len(self.world.instances)
        if calls > 120 + 60 * members:  # else the files need not be counted
            more = self._uncounted_changes.get(instance, 0)
            files = max(self._file_count, count_files(instance.view.store)) + more
            bound = 120 + 60 * members + 5 * files
            if calls > bound:
                self.fail(instance.name, f"a tick made {calls} calls, more than {bound}")

    def on_round_end(self) -> None:
        files = self.world.drive.list_files("peers")
        self._file_count = len(files)
        self._changes_at_count = self.world.drive.changes
        self._check_unread_pages(files)
        for instance in self.world.list_honest_members():
            if not instance.has_changed(self.name, "quarantine"):
                continue
            row = instance.home.db.read_one(
                "SELECT count(*), coalesce(sum(length(data)), 0) FROM quarantine"
            )
            assert row is not None
            if row[0] > MAX_QUARANTINE_ENTRIES or row[1] > MAX_QUARANTINE_BYTES:
                self.fail(instance.name, f"holds {row[0]} entries, {row[1]} bytes in quarantine")

    def _check_send_window(self, instance: Instance, page: PagePath, data: bytes) -> None:
        read = parse_document(data)
        audience = "" if read is None else read.body["audience"]
        row = instance.home.db.read_one(
            "SELECT count(*) FROM own_page WHERE audience = ?1 AND covered_at IS NULL AND n <"
            " (SELECT n FROM own_page WHERE epoch = ?2 AND audience = ?1 AND seq = ?3)",
            *(audience, "" if read is None else read.body["epoch"], page.seq),
        )
        if row is not None and row[0] >= WINDOW_PAGES:
            self.fail(
                instance.name, f"placed page {page.seq} to {page.to} before {row[0]} open ones"
            )

    def _check_unread_pages(self, files: dict[str, bytes]) -> None:
        lying: Counter[tuple[str, str, str]] = Counter()
        for data in {data for path, data in files.items() if "/inbox/" in path or "/mail/" in path}:
            page = self._genuine_pages.get(data)
            if page is not None and not self._is_stored_by_recipient(page):
                lying[page.author, page.to, page.epoch8] += 1
        for (author, to, epoch8), count in sorted(lying.items()):
            one = self.world.instances.get(to)
            writer = self.world.instances[author]
            doubled = any(epoch.startswith(epoch8) for epoch in writer.cloned_epochs)
            twice = one is None or bool(one.cloned_epochs) or doubled
            if count > WINDOW_PAGES * (1 + twice) and writer.honest:
                self.fail(author, f"{count} unread pages of epoch {epoch8} to {to} lie there")

    def _is_stored_by_recipient(self, page: PagePath) -> bool:
        reader, author = (self.world.instances.get(name) for name in (page.to, page.author))
        if reader is None or author is None:
            return True
        return (
            reader.home.db.read_one(
                "SELECT 1 FROM stream LEFT JOIN page ON stream.n = page.stream AND seq = ?4"
                " WHERE author = ?1 AND substr(epoch, 1, 8) = ?2 AND audience = ?3"
                " AND (seq IS NOT NULL OR kept > ?4)",
                *(author.identity.address, page.epoch8, reader.identity.address, page.seq),
            )
            is not None
        )


FINAL_ROUNDS = 2
MIN_FEED_RETENTION_MS = (
    90 - 7
) * DAY_MS  # a page of a feed, by true time: its home may think it a week older
EFFECTIVE_DOCUMENTS_SQL = (
    "(SELECT digest FROM document WHERE number = 0"
    " UNION SELECT type || scope FROM document WHERE number > 0)"
)


class QuiescenceChecker(Checker):
    """At the end nobody waits or is paused, all see each other alive, and ticks do next to nothing.

    The last two rounds write heartbeats and canaries only and leave the shared folder as it is. A
    tick of theirs makes at most 14 + M + D + min(8, F) calls, and one where its attachments were or
    are: one read of each of M heartbeats and of each of D steward documents in force or not
    genuine, eight of its own F feed pages looked at, and 14 for marker, orders, folders, probe, its
    own heartbeat and one of its receipts; never more with history. What a feed has kept for 90 days
    goes whenever they are over (AGE-2): an own page that was placed so long ago, less the week that
    a wrong clock can add (AGE-1), may be removed, with the files of its items, in one call each.
    Whatever concerns a hostile peer, or one that has left or is off, may go on, and costs others at
    most 40 calls each.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        # A quiet phase of fewer rounds has no end that could be still.
        short = world.plan.count_rounds()[1] <= FINAL_ROUNDS
        self._last_round = sum(world.plan.count_rounds()) - 1 + short * FINAL_ROUNDS * 2
        self._previous_files: dict[str, bytes] = {}
        self._first_written_ms: dict[str, int] = {}  # pages of feeds: when each was placed first
        self._expirable_paths: dict[str, set[str]] = {}  # whose feed: what may go from there now

    def on_round_end(self) -> None:
        if self.world.quiet and self.world.round >= self._last_round - FINAL_ROUNDS:
            now = {
                p: d for p, d in self.world.drive.list_files().items() if not is_heartbeat_path(p)
            }
            if self.world.round > self._last_round - FINAL_ROUNDS:
                for path in sorted(now.keys() | self._previous_files.keys()):
                    same = now.get(path) == self._previous_files.get(path)
                    if not (
                        same or self._was_expired(path, now)
                    ) and self._involves_only_live_peers(path):
                        self.fail("", f"{path} changed in a round in which nothing should happen")
            self._previous_files = now

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if "/outbox/feed/" in path:
            self._first_written_ms.setdefault(path, self.world.now_ms)
        if (
            not self._in_final_rounds
            or not instance.honest
            or is_heartbeat_path(path)
            or path.endswith("/canary")
        ):
            return
        if self._involves_only_live_peers(path):
            self.fail(instance.name, f"still writes {path} at the end of the quiet phase")

    def before_operation(self, instance: Instance, operation: str) -> None:
        if self._in_final_rounds and operation == "tick":
            self._expirable_paths[instance.name] = self._find_expirable_files(instance.name)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if self._in_final_rounds and instance.honest and operation == "tick":
            members = len(self.world.instances)
            feed = min(8, len(self.world.drive.list_files(f"peers/{instance.name}/outbox/feed")))
            documents = self._count_rows(
                instance, EFFECTIVE_DOCUMENTS_SQL
            ) + self._count_unknown_documents(instance)
            attached = bool(
                self._count_rows(instance, "attachment WHERE mine = 1")
                or self.world.drive.list_files(f"peers/{instance.name}/blobs")
            )
            # A struck page of a life that is over, which nobody can mend: its feed is listed, and
            # it is read again until it has had its time (ERASE-4).
            unread = 2 * len(instance.home.state.list_suffixes("feed:"))
            # Once a day it looks at what it shows, and is shown, of members of other clusters.
            abroad = sum(
                len(instance.home.state.list_suffixes(one))
                for one in (PUBLISHED_MEMBERS_PREFIX, MEMBERS_SOURCE_PREFIX)
            )
            lying = self.world.drive.list_files(f"peers/{instance.name}").keys()
            retired = len(self._expirable_paths[instance.name] - lying)
            bound = 14 + members + documents + feed + attached + unread + retired
            bound += abroad
            if calls > bound + 40 * (members - len(self.world.list_honest_members())):
                self.fail(instance.name, f"an idle tick makes {calls} calls, more than {bound}")

    def on_run_end(self) -> None:
        if not self.world.quiet:  # a shortened run has no quiet phase
            return
        members = [one for one in self.world.list_honest_members() if one.powered_on]
        for one in members:
            self._check_healthy(one)
            self._check_nothing_pending(one, members)
            self._check_sees_all_alive(one, members)
        self._check_inboxes_empty({one.name for one in members})

    @property
    def _in_final_rounds(self) -> bool:
        return self.world.quiet and self.world.round > self._last_round - FINAL_ROUNDS

    def _find_expirable_files(self, name: str) -> set[str]:
        """The pages of a feed that had their time, and the files that only their items name."""
        files = self.world.drive.list_files(f"peers/{name}")
        feed = {path: data for path, data in files.items() if "/outbox/feed/" in path}
        old = {
            path
            for path in feed
            if self.world.now_ms - self._first_written_ms.get(path, 0) >= MIN_FEED_RETENTION_MS
        }
        named = {path: _list_attachment_hashes(data) for path, data in feed.items()}
        going = {one for path in old for one in named[path]}
        staying = {one for path in feed.keys() - old for one in named[path]}
        return old | {f"peers/{name}/blobs/{one}" for one in going - staying}

    def _was_expired(self, path: str, files: dict[str, bytes]) -> bool:
        """Whether it is gone, and was old before the last tick of its owner."""
        parts = path.split("/")
        return path not in files and path in self._expirable_paths.get(parts[1], ())

    def _involves_only_live_peers(self, path: str) -> bool:
        """Whether only honest peers who are there have to do with a path."""
        if (page := parse_page_path(path)) is not None:
            names = [page.author] if page.to == "all" else [page.author, page.to]
        else:
            names = list(parse_receipt_path(path) or [])
        there = {one.name for one in self.world.list_honest_members() if one.powered_on}
        return all(name in there for name in names)

    def _count_rows(self, instance: Instance, from_clause: str) -> int:
        row = instance.home.db.read_one(f"SELECT count(*) FROM {from_clause}")
        return 0 if row is None else int(row[0])

    def _count_unknown_documents(self, instance: Instance) -> int:
        """How many files among the shared documents are none that its home remembers."""
        rows = instance.home.db.read("SELECT type, number, digest FROM document")
        known = {
            f"{number}.{type_.split('/')[1]}.{digest[:8]}.json" if number else f"{digest[:16]}.json"
            for type_, number, digest in rows
        }
        lying = {*instance.view.peek_names("charter"), *instance.view.peek_names("orders")}
        return len(lying - known)

    def _check_healthy(self, instance: Instance) -> None:
        if instance.failure is not None or instance.report is None:
            self.fail(instance.name, f"its last tick failed: {instance.failure}")
        if instance.report.state == "paused" or instance.report.human is not None:
            why = instance.report.human or "; ".join(instance.report.problems) or "nobody says why"
            self.fail(instance.name, f"is still paused: {why}")
        hidden = instance.home.db.read("SELECT type, digest FROM hidden")
        if hidden:
            self.fail(instance.name, f"believes that {hidden[0][0]} {hidden[0][1][:8]} is hidden")

    def _check_nothing_pending(self, instance: Instance, members: list[Instance]) -> None:
        for other in members:
            address = other.identity.address
            row = instance.home.db.read_one(
                "SELECT count(*), min(seq) FROM own_page WHERE audience = ? AND covered_at IS NULL",
                address,
            )
            if row is not None and row[0]:
                self.fail(instance.name, f"{row[0]} pages to {other.name} are open, from {row[1]}")
        row = instance.home.db.read_one(
            "SELECT count(*), min(audience) FROM item WHERE mine = 1 AND state = 'waiting'"
            f" AND audience IN ({', '.join('?' * (len(members) + 1))})",
            *("all", *(other.identity.address for other in members)),
        )
        if row is not None and row[0]:
            self.fail(instance.name, f"{row[0]} items are in no page yet, for example to {row[1]}")
        addresses = {other.identity.address for other in members}
        for state, author, count in instance.home.db.read(
            "SELECT state, author, count(*) FROM item WHERE mine = 0 AND state <> 'processed'"
            " GROUP BY state, author"
        ):
            if author in addresses:
                self.fail(instance.name, f"{count} items of {author} are still {state}")

    def _check_sees_all_alive(self, instance: Instance, members: list[Instance]) -> None:
        states: dict[str, str] = dict(instance.home.db.read("SELECT name, state FROM neighbour"))
        for other in members:
            if other is not instance and states.get(other.name) != "alive":
                state = states.get(other.name, "never heard of")
                self.fail(instance.name, f"sees {other.name} as {state} after a quiet time")

    def _check_inboxes_empty(self, members: set[str]) -> None:
        for path in self.world.drive.list_files("peers"):
            page = parse_page_path(path)
            if page is None or page.location != "inbox":
                continue
            if page.to in members and page.author in members:
                self.fail(page.to, f"{path} still lies there")


def _list_attachment_hashes(page: bytes) -> list[str]:
    """The hashes of the files that the items of a page name; none where it is no whole page."""
    try:
        items = [item for item in orjson.loads(page)["items"] if item is not None]
        return [file["sha256"] for item in items for file in item.get("attachments", ())]
    except (ValueError, TypeError, KeyError, AttributeError):
        return []
