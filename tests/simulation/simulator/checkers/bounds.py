"""Checkers for resource limits and for quiescence once all work is done."""

from __future__ import annotations

import re

import orjson

from peer.home.storage import state_keys
from soma_protocol import DAY_MS
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.drive import count_files
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import (
    PagePath,
    is_heartbeat_path,
    parse_document,
    parse_page_path,
    parse_receipt_path,
)
from tests.simulation.simulator.world import World

WINDOW_PAGES = 100
_match_protocol_path = re.compile(
    r"peers/[a-z0-9-]+/(card\.json|heartbeat\.json|canary|inbox/[a-z0-9-]+\.[a-z2-7]{8}\.\d+\.page"
    r"|outbox/(feed|mail/[a-z0-9-]+)/[a-z2-7]{8}\.\d+\.page|receipts/[a-z0-9.-]+/[a-z0-9-]+\.json"
    r"|summaries\.json|links/[a-z0-9.-]+\.json|blobs/[0-9a-f]{64})"
    r"|NETWORK\.json"  # Peers restore a deleted marker.
    r"|charter/\d+\.(root|charter|roster)\.[0-9a-f]{8}\.json|orders/[0-9a-f]{16}\.json"
    r"|charter/(revocation|(request|admission)\.[0-9a-f]{16})\.[0-9a-f]{16}\.json"
).fullmatch


class ResourceBoundsChecker(Checker):
    """Check that the files and per-tick work of each peer stay within limits.

    - Send window: an honest author writes only the first 100 unacknowledged pages for a recipient.
    - File names: honest peers write only paths defined by the protocol, never temporary ones.
    - Calls: a tick makes at most 120 + 60·M + 5·F shared-folder calls, for M members and F files at
      its start or end. Each file may be listed, read, compared, repaired and removed.
    """

    name = "resource-bounds"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._file_count = 0

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Check that the protocol allows the path and that few enough pages are unread."""
        if not instance.honest:
            return
        if _match_protocol_path(path) is None:
            self.fail(
                instance.name, f"wrongly wrote {path}, a path that the protocol does not allow"
            )
        page = parse_page_path(path)
        if page is not None and page.to != "all":
            self._check_send_window(instance, page, data)

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Count the files that a tick may have to read."""
        if operation == "tick":
            self._file_count = max(self._file_count, count_files(instance.view.store))

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that a tick did not make too many shared-folder calls."""
        if operation != "tick" or not instance.honest:
            return
        members = len(self.world.instances)
        if calls > 120 + 60 * members:  # Below this bound, files need not be counted.
            files = max(self._file_count, count_files(instance.view.store))
            bound = 120 + 60 * members + 5 * files
            if calls > bound:
                self.fail(
                    instance.name,
                    f"a tick made too many shared-folder calls: {calls}, with a limit of {bound}",
                )

    def on_round_end(self) -> None:
        """Forget the files that the round has deleted."""
        self._file_count = len(self.world.drive.list_files("peers"))

    def _check_send_window(self, instance: Instance, page: PagePath, data: bytes) -> None:
        """Fail if a page was written beyond the window of unacknowledged pages."""
        document = parse_document(data)
        audience = "" if document is None else document.body["audience"]
        row = instance.home.db.read_one(
            "SELECT count(*) FROM outgoing_page WHERE audience = ?1 AND acknowledged_at IS NULL"
            " AND row_id < (SELECT row_id FROM outgoing_page WHERE epoch = ?2 AND audience = ?1"
            " AND seq = ?3)",
            *(audience, "" if document is None else document.body["epoch"], page.seq),
        )
        if row is not None and row[0] >= WINDOW_PAGES:
            self.fail(
                instance.name,
                f"exceeded the limit on pages in transit: wrote page {page.seq} to {page.to} "
                f"while {row[0]} earlier pages are unacknowledged",
            )


FINAL_ROUNDS = 2
CALLS_PER_RENEWAL = 4
# Feed pages are kept for 90 days, but a wrong clock can make a page seem a week older.
MIN_FEED_RETENTION_MS = (90 - 7) * DAY_MS
EFFECTIVE_DOCUMENTS_SQL = (
    "(SELECT hash FROM document WHERE number = 0"
    " UNION SELECT type || scope FROM document WHERE number > 0)"
)
_PENDING_QUERIES = {
    "pages to": "SELECT audience FROM outgoing_page WHERE acknowledged_at IS NULL"
    " AND audience <> 'all'",
    "items to": "SELECT audience FROM item WHERE is_local = 1 AND state = 'waiting'",
    # A home's answers to its own questions arrive in no stream, and need no processing.
    "items from": "SELECT author FROM item WHERE is_local = 0 AND state <> 'processed'"
    " AND NOT (state = 'internal' AND stream_row_id IS NULL)",
}


class QuiescenceChecker(Checker):
    """Check that the network ends idle: nothing pending or paused, all alive, ticks cheap.

    In the last two rounds, peers write only heartbeats, summaries and canaries, and otherwise leave
    the shared folder unchanged.

    A tick in those rounds makes at most 14 + M + D + min(8, F) calls, however long the history is.
    It reads M heartbeats and D steward documents (effective or invalid), and audits up to eight of
    its own F feed pages. The 14 calls cover the marker, orders, folders, probe, its own heartbeat
    and one receipt. A peer that has or had attachments may make one more call.

    Feed pages expire after 90 days, in any round (AGE-2). A page of that age, less the week that a
    wrong clock can add (AGE-1), may be removed along with its attachments, at one call each.
    Its insights are first renewed (KEEP-1). Each new page costs every peer a few calls.

    Activity that involves a hostile, departed or powered-off peer may continue. Each hostile or
    departed peer may cost the others up to 40 more calls.
    """

    name = "quiescence"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        # A quiet phase this short cannot be expected to end idle, so the final rounds never start.
        short = world.plan.count_rounds()[1] <= FINAL_ROUNDS
        self._last_round = sum(world.plan.count_rounds()) - 1 + short * FINAL_ROUNDS * 2
        self._previous_files: dict[str, bytes] = {}
        self._first_written_ms: dict[str, int] = {}  # By path of feed page.
        self._expirable_paths: dict[str, set[str]] = {}  # By feed owner.
        self._published_hashes: set[str] = set()
        self._renewal_rounds: dict[str, int] = {}  # By path of a page with only renewed items.

    def on_round_end(self) -> None:
        """Check that the shared folder stays unchanged in the final rounds, heartbeats aside."""
        if self.world.quiet and self.world.round >= self._last_round - FINAL_ROUNDS:
            files = {
                path: data
                for path, data in self.world.drive.list_files().items()
                if not _is_periodic(path)
            }
            if self.world.round > self._last_round - FINAL_ROUNDS:
                for path in sorted(files.keys() | self._previous_files.keys()):
                    unchanged = files.get(path) == self._previous_files.get(path)
                    if unchanged or self._was_expired(path, files) or self._is_new_renewal(path):
                        continue
                    if self._involves_only_live_peers(path):
                        self.fail("", f"{path} changed although the network should be idle")
            self._previous_files = files

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if a peer still writes more than routine files in the final rounds."""
        if "/outbox/feed/" in path and path not in self._first_written_ms:
            self._first_written_ms[path] = self.world.now_ms
            hashes = _list_item_hashes(data)
            is_due = self._expirable_paths.get(instance.name)
            if is_due and hashes and self._published_hashes.issuperset(hashes):
                self._renewal_rounds[path] = self.world.round
            self._published_hashes.update(hashes)
        if (
            not self._in_final_rounds
            or not instance.honest
            or _is_periodic(path)
            or path.endswith("/canary")
            or self._is_new_renewal(path)
        ):
            return
        if self._involves_only_live_peers(path):
            self.fail(
                instance.name, f"still writes {path} at the end of the run, when it should be idle"
            )

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Record which old files a tick in the final rounds may delete as expired."""
        if self._in_final_rounds and operation == "tick":
            self._expirable_paths[instance.name] = self._find_expirable_files(instance.name)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that a tick in the final, idle rounds makes only a few shared-folder calls."""
        if self._in_final_rounds and instance.honest and operation == "tick":
            members = len(self.world.instances)
            feed = min(8, len(self.world.drive.list_files(f"peers/{instance.name}/outbox/feed")))
            documents = self._count_rows(instance, EFFECTIVE_DOCUMENTS_SQL)
            documents += self._count_unknown_documents(instance)
            attached = bool(
                self._count_rows(instance, "attachment WHERE is_local = 1")
                or self.world.drive.list_files(f"peers/{instance.name}/blobs")
            )
            # A damaged page of an ended epoch cannot be repaired. Its feed is listed and the page
            # is reread until it expires (ERASE-4).
            unread = 2 * len(instance.home.state.list_suffixes(state_keys.UNREAD_FEED))
            # Once a day, a peer checks the remote member lists that it publishes or reads. Below a
            # region it reads each from every bridge, because another one may have taken over.
            state = instance.home.state
            bridges = state.list_suffixes(state_keys.ANNOUNCED_BUNDLE_HASH)
            published = len(state.list_suffixes(state_keys.PUBLISHED_ROSTER))
            fetched = len(state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE))
            remote_member_checks = published + fetched * max(1, len(bridges))
            remaining = self.world.drive.list_files(f"peers/{instance.name}").keys()
            expired = len(self._expirable_paths[instance.name] - remaining)
            bound = 14 + members + documents + feed + attached + unread + expired
            bound += remote_member_checks + CALLS_PER_RENEWAL * len(self._renewal_rounds)
            if instance.name in bridges:  # It reads renewed bundles, then writes and announces one.
                bound += len(bridges) + 2
            if calls > bound + 40 * (members - len(self.world.list_honest_members())):
                self.fail(
                    instance.name,
                    f"an idle tick makes too many shared-folder calls: {calls}, with a limit of "
                    f"{bound}",
                )

    def on_run_end(self) -> None:
        """Check that every peer is healthy, has nothing pending and sees the others alive."""
        if not self.world.quiet:  # A minimised run may have no quiet phase.
            return
        members = self.world.list_live_members()
        for member in members:
            self._check_healthy(member)
            self._check_nothing_pending(member, members)
            self._check_sees_all_alive(member, members)
        self._check_inboxes_empty({member.name for member in members})

    @property
    def _in_final_rounds(self) -> bool:
        return self.world.quiet and self.world.round > self._last_round - FINAL_ROUNDS

    def _find_expirable_files(self, name: str) -> set[str]:
        """Return a peer's expired feed pages and the attachments that only they reference."""
        files = self.world.drive.list_files(f"peers/{name}")
        feed = {path: data for path, data in files.items() if "/outbox/feed/" in path}
        old = {
            path
            for path in feed
            if self.world.now_ms - self._first_written_ms.get(path, 0) >= MIN_FEED_RETENTION_MS
        }
        attachments = {
            path: _list_attachment_hashes(self.world.escrow.decrypt(path, data) or b"")
            for path, data in feed.items()
        }
        expiring = {blob for path in old for blob in attachments[path]}
        staying = {blob for path in feed.keys() - old for blob in attachments[path]}
        return old | {f"peers/{name}/blobs/{blob}" for blob in expiring - staying}

    def _is_new_renewal(self, path: str) -> bool:
        """Return whether a feed page was first written in this round, with only renewed items."""
        return self._renewal_rounds.get(path) == self.world.round

    def _was_expired(self, path: str, files: dict[str, bytes]) -> bool:
        """Return whether a file is gone and was expirable before its owner's last tick."""
        parts = path.split("/")
        return path not in files and path in self._expirable_paths.get(parts[1], ())

    def _involves_only_live_peers(self, path: str) -> bool:
        """Return whether every peer named by a path is an honest, running member."""
        if (page := parse_page_path(path)) is not None:
            names = [page.author] if page.to == "all" else [page.author, page.to]
        else:
            names = list(parse_receipt_path(path) or [])
        live_names = {member.name for member in self.world.list_live_members()}
        return all(name in live_names for name in names)

    def _count_rows(self, instance: Instance, from_clause: str) -> int:
        return instance.home.db.read_int(f"SELECT count(*) FROM {from_clause}")

    def _count_unknown_documents(self, instance: Instance) -> int:
        """Count the files in the steward folders that match no document in the peer's home."""
        rows = instance.home.db.read("SELECT type, number, hash FROM document")
        known = {
            f"{number}.{doc_type.split('/')[1]}.{digest[:8]}.json"
            if number
            else f"{digest[:16]}.json"
            for doc_type, number, digest in rows
        }
        listed = {*instance.view.peek_names("charter"), *instance.view.peek_names("orders")}
        return len(listed - known)

    def _check_healthy(self, instance: Instance) -> None:
        report = instance.report
        if instance.failure is not None or report is None:
            self.fail(instance.name, f"its last tick failed without a fault: {instance.failure}")
        if report.state == "paused" or report.required_action is not None:
            self.fail(
                instance.name, f"is still paused: {report.required_action or report.problems}"
            )
        hidden = instance.home.db.read("SELECT type, hash FROM withheld_document")
        if hidden:
            self.fail(
                instance.name,
                f"failed to recover: still treats {hidden[0][0]} {hidden[0][1][:8]} as missing",
            )

    def _check_nothing_pending(self, instance: Instance, members: list[Instance]) -> None:
        addresses = {"all", *(other.identity.address for other in members)}
        for label, query in _PENDING_QUERIES.items():
            if names := addresses & {row[0] for row in instance.home.db.read(query)}:
                self.fail(instance.name, f"never finished its {label} {min(names)}")

    def _check_sees_all_alive(self, instance: Instance, members: list[Instance]) -> None:
        states: dict[str, str] = dict(instance.home.db.read("SELECT name, state FROM neighbour"))
        for other in members:
            if other is not instance and states.get(other.name) != "alive":
                state = states.get(other.name, "never seen")
                self.fail(
                    instance.name,
                    f"wrongly sees the running peer {other.name} as {state} after all faults ended",
                )

    def _check_inboxes_empty(self, members: set[str]) -> None:
        for path in self.world.drive.list_files("peers"):
            page = parse_page_path(path)
            if page is None or page.location != "inbox":
                continue
            if page.to in members and page.author in members:
                self.fail(page.to, f"cleanup failed: {path} was never removed from the inbox")


def _is_periodic(path: str) -> bool:
    """Return whether a file is renewed even in an idle network, as proof of liveness."""
    return is_heartbeat_path(path) or path.endswith("/summaries.json")


def _list_item_hashes(page: bytes) -> list[str]:
    """Return the item hashes in a page's header, or none if the page is malformed."""
    try:
        return [str(digest) for digest in orjson.loads(page)["signed"]["items"]]
    except ValueError, TypeError, KeyError:
        return []


def _list_attachment_hashes(page: bytes) -> list[str]:
    """Return the attachment hashes in a page's items, or none if the page is malformed."""
    try:
        items = [item for item in orjson.loads(page)["items"] if item is not None]
        return [file["sha256"] for item in items for file in item.get("attachments", ())]
    except ValueError, TypeError, KeyError, AttributeError:
        return []
