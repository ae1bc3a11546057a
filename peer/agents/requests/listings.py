"""Show each machine's tasks on the user's other machines (BOARD-1 to BOARD-4).

A tick compares this machine's rows with their stored listings, and gives each changed one a new row
id. It has a cursor for each reader, which moves in the transaction that queues the listings. No
transition therefore has to send anything, and a kill loses nothing. A reader that is new, or may
have lost messages, gets all listings again.

A task's holder lists it, and so does a coordinator of the same user. A reader keeps the listing
with the highest version, which at a tie is the holder's, because only that one knows of a merge.
"""

from __future__ import annotations

import dataclasses
import json
import zlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from peer.agents.board_rows import RequestSummary, Wait, format_time, parse_time
from peer.agents.requests.kinds import Board, Selection, WorkKind
from peer.agents.turns.states import FINISHED_STATES
from peer.bus.delivery.remote_epochs import get_ended_epochs
from peer.bus.delivery.send import has_window_space
from peer.home.agent_facts import is_agent_home
from peer.home.caller import Caller
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.database import Store
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.escalations import compose_automatic
from peer.trust.members import has_left, list_inbox_machines
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.messages import ListedTask, ListedWait, Listing
from soma_protocol.records import replace

KEEP_DAYS = 30  # Of a finished task's listing.
MAX_LISTINGS_PER_TICK = 500  # For each reader.
_COMMIT_DELAY_MS = 60_000  # A task's end can become visible this long after its stored time.
_FRESH_MS = 15 * 60_000  # A row is dated once its author's heartbeat is older.
_OPEN_STATES = ("queued", "running", "waiting")
_PRIVATE_TITLE = "(private; this network is not encrypted)"


class _Stored(NamedTuple):
    """A listing, with the full address of its author, or "" for the local peer."""

    row_id: int
    author: str
    listing: Listing
    task: ListedTask


class ListingStore(Store):
    """For each task, the local peer's listing and the best received one."""

    def select(self, condition: str, *values: object) -> list[_Stored]:
        """Return the listings that meet an SQL condition."""
        rows = self._db.read(f"SELECT row_id, author, body FROM listing WHERE {condition}", *values)
        stored = []
        for row_id, author, body in rows:
            listing = wire.trusted(Listing, json.loads(body))
            assert listing.task
            stored.append(_Stored(row_id, author, listing, listing.task))
        return stored

    def find(self, task_id: str, *, is_local: bool) -> _Stored | None:
        """Return one of the listings of a task, or None."""
        return next(iter(self.select("id = ? AND is_local = ?", task_id, is_local)), None)

    def select_ids(self, selection: Selection) -> list[str]:
        """Return the ids of the selected tasks that have a listing."""
        sql = "SELECT id FROM listing WHERE"
        if selection.prefixes:
            match = f"{sql} id BETWEEN ?1 AND ?1 || '~' LIMIT 3"
            return [row[0] for each in selection.prefixes for row in self._db.read(match, each)]
        sql = f"{sql} finished_at IS NULL UNION ALL {sql} finished_at >= ?"
        return [row[0] for row in self._db.read(sql, selection.since_ms)]

    def save(self, author: str, listing: Listing, now_ms: int) -> None:
        """Replace a listing, and give it the highest row id. Requires a transaction."""
        self._db.write(
            "INSERT OR REPLACE INTO listing (id, is_local, author, finished_at, body)"
            " VALUES (?, ?, ?, ?, ?)",
            listing.request,
            not author,
            author,
            now_ms if listing.state in FINISHED_STATES else None,
            canonical.encode(wire.dump(listing)).decode(),
        )

    def delete(self, condition: str, *values: object) -> None:
        """Delete the listings that meet an SQL condition. Requires a transaction."""
        self._db.write(f"DELETE FROM listing WHERE {condition}", *values)


def _list_readers(peer: LocalPeer) -> list[str]:
    """Return the full addresses of the other machines that have exactly the local one's users."""
    names = [] if is_agent_home(peer.home) else list_inbox_machines(peer)
    addresses = (peer.full_address(name) for name in names if name != peer.name)
    return [address for address in addresses if not has_left(peer, address)]


def send_task_listings(peer: LocalPeer) -> list[str]:
    """Queue the listings that the user's other machines lack, and return their full addresses.

    An idle call writes nothing.
    """
    readers = _list_readers(peer)
    _record_changes(dataclasses.replace(peer, caller=Caller()), readers)  # A session may tick.
    for address in readers:
        _send_to(peer, address)
    return readers


def _record_changes(peer: LocalPeer, readers: Sequence[str]) -> None:
    store, now_ms = peer.home[ListingStore], peer.clock.wall_ms()
    scanned_ms = min(peer.home.state.get(state_keys.LISTED_UNTIL), now_ms)
    since_ms = max(scanned_ms - _COMMIT_DELAY_MS, now_ms - KEEP_DAYS * DAY_MS)
    rows = _list_local_rows(peer, Selection(since_ms=since_ms))
    has_finished = any(row.state in FINISHED_STATES for row in rows.values())
    listed = {
        each.listing.request: each for each in store.select("finished_at IS NULL AND is_local")
    }
    if closed_ids := tuple(listed.keys() - rows.keys()):
        rows |= _list_local_rows(peer, Selection(closed_ids))
    changed = [
        replace(listed[task_id].listing, state="cancelled", reason="it was deleted")
        for task_id in sorted(listed.keys() - rows.keys())
    ]
    dropped_ids = []
    for row in rows.values():
        if row.version is None or peer.full_address(row.holder) not in (peer.address, *readers):
            dropped_ids += [row.id] if row.id in listed else []
            continue
        listing = _build_listing(peer, row)
        earlier = listed.get(row.id) or store.find(row.id, is_local=True)
        if earlier is None or _omit_progress(earlier.listing) != _omit_progress(listing):
            changed.append(listing)
    if changed or dropped_ids or has_finished:
        with peer.home.transaction(durable=False):
            for listing in changed:
                store.save("", listing, now_ms)
            for task_id in dropped_ids:
                store.delete("id = ? AND is_local", task_id)
            peer.home.state.put(state_keys.LISTED_UNTIL, now_ms)


def _list_local_rows(peer: LocalPeer, selection: Selection) -> dict[str, RequestSummary]:
    boards = (kind.list(peer, selection) for kind in list_hooks(WorkKind))
    return {row.id: row for board in boards for row in board.requests}


def _omit_progress(listing: Listing) -> Listing:
    """Return a listing without the usage of a running task, which is not worth a write."""
    assert listing.task
    task = replace(listing.task, micro_usd=0, tokens=0, has_unknown_cost=False)
    return replace(listing, task=task) if listing.state == "running" else listing


def _build_listing(peer: LocalPeer, row: RequestSummary) -> Listing:
    is_withheld = row.is_private and not peer.is_encrypted
    has_fixed_reason = row.state == "running" or row.needs in ("answer", "review", "merge")
    waits = (ListedWait(kind=each.kind, id=each.id, text=each.text) for each in row.waiting_for)
    return Listing(
        request=row.id,
        state=row.state,
        text=_PRIVATE_TITLE if is_withheld else row.title,
        priority=row.priority,
        goal=None if is_withheld else row.goal,
        parent=row.parent,
        reason="" if is_withheld and not has_fixed_reason else row.reason,
        task=ListedTask(
            holder=row.holder,
            version=row.version or 0,
            coordinator=row.coordinator or None,
            agent=row.agent or None,
            labels=None if is_withheld else row.labels or None,
            attempt=row.attempt,
            needs=row.needs,
            waits=tuple(waits)[: limits.dependencies_max],
            created_at=parse_time(row.created_at),
            updated_at=parse_time(row.updated_at),
            micro_usd=round(row.cost * 1e6),
            tokens=row.tokens,
            has_unknown_cost=row.has_unknown_cost,
            is_cancelling=row.is_cancelling,
        ),
    )


def _send_to(peer: LocalPeer, address: str) -> None:
    home, store = peer.home, peer.home[ListingStore]
    key = state_keys.LISTING_CURSOR[address]
    is_silent = home.neighbours.is_silent(peer.short_name(address))
    earlier_stamp, _, position = (home.state.get(key) or "").partition(" ")
    # Otherwise each expired listing would make a dead machine get all of them again.
    stamp = earlier_stamp if earlier_stamp and is_silent else _summarize_reader(peer, address)
    after = int(position) if stamp == earlier_stamp else 0
    due = store.select("row_id > ? AND is_local ORDER BY 1 LIMIT ?", after, MAX_LISTINGS_PER_TICK)
    if not (due and has_window_space(peer, home.sent.get_stream(home.state.epoch, address))):
        return
    # A sleeping laptop gets the outcomes at once, and the steps on the way together with them.
    is_routine = all(not each.task.needs and each.listing.state in _OPEN_STATES for each in due)
    if is_silent and is_routine and len(due) < MAX_LISTINGS_PER_TICK:
        return
    items = [
        compose_automatic(peer, replace(listing, task=replace(task, epoch=home.state.epoch)))
        for _, _, listing, task in due
        if peer.full_address(task.holder) != address
    ]
    with home.transaction():
        home.sent.add(items, address, peer.clock.wall_ms())
        home.state.put(key, f"{stamp} {due[-1].row_id}")


def _summarize_reader(peer: LocalPeer, address: str) -> str:
    """Hash the facts after whose change a machine may lack earlier listings, or ignore them."""
    member = get_authorization(peer).find_member(peer.short_name(address))
    facts = (
        peer.home.state.epoch,
        member and member.reuse_count,
        sorted(get_ended_epochs(peer, address)),
        peer.home.sent.find_last_expired(Listing.kind, address),
    )
    return str(zlib.crc32(ascii(facts).encode()))


def store_task_listing(peer: LocalPeer, author: str, listing: Listing) -> None:
    """Store a task's listing from one of the user's machines. Requires a transaction."""
    assert listing.task
    readers, store = _list_readers(peer), peer.home[ListingStore]
    if author not in readers or peer.full_address(listing.task.holder) not in readers:
        return
    if listing.state not in (*_OPEN_STATES, "failed", *FINISHED_STATES):
        return
    earlier = store.find(listing.request, is_local=False)
    received = _Stored(0, author, listing, listing.task)
    is_kept = earlier and earlier.author != author and _is_current(peer, earlier, readers)
    if not (earlier and is_kept and _rank(peer, earlier) > _rank(peer, received)):
        store.save(author, listing, peer.clock.wall_ms())


def _rank(peer: LocalPeer, stored: _Stored) -> tuple[int, bool]:
    return stored.task.version, stored.author == peer.full_address(stored.task.holder)


def _is_current(peer: LocalPeer, stored: _Stored, readers: Sequence[str]) -> bool:
    """Return whether a listing is final, or its holder and its author can still report on it."""
    if stored.listing.state in FINISHED_STATES:
        return True
    is_lost = stored.task.epoch in get_ended_epochs(peer, stored.author)
    has_holder = peer.full_address(stored.task.holder) in readers
    return has_holder and stored.author in ("", *readers) and not is_lost


def add_listed_tasks(viewer: LocalPeer, local: Board, selection: Selection) -> Board:
    """Return this machine's board with the selected tasks of the user's other machines."""
    store, readers = viewer.home[ListingStore], _list_readers(viewer)
    rows = {row.id: row for row in local.requests if row.kind == "task"}
    # This machine has only coordinated or run these, so their holders may know better.
    ids = {row.id for row in rows.values() if row.holder != viewer.name}
    for task_id in sorted(ids.union(store.select_ids(selection))):
        listings = [
            stored
            for stored in store.select("id = ?", task_id)
            if stored.task.holder != viewer.name and _is_current(viewer, stored, readers)
            if stored.author or task_id not in rows
        ]
        best = max(listings, key=lambda stored: _rank(viewer, stored), default=None)
        version = rows[task_id].version if task_id in rows else None
        if best and (version is None or (version, False) < _rank(viewer, best)):
            is_stored = task_id in rows or not all(stored.author for stored in listings)
            rows[task_id] = replace(_describe(viewer, best), is_remote=not is_stored)
    requests = [row for row in local.requests if row.kind != "task"]
    gaps = [] if selection.agent else list(_list_gaps(viewer, readers))
    return Board([*requests, *rows.values()], [*local.gaps, *gaps])


def find_task(host: LocalPeer, task_id: str) -> RequestSummary | None:
    """Return the row of the task with a full id, on whichever machine it is, or None."""
    selection = Selection((task_id,))
    local = Board([*_list_local_rows(host, selection).values()], [])
    rows = add_listed_tasks(host, local, selection).requests
    return next((row for row in rows if row.id == task_id), None)


def _list_gaps(viewer: LocalPeer, readers: Sequence[str]) -> Iterator[str]:
    for name in map(viewer.short_name, readers):
        if viewer.home.state.get(state_keys.SENDS_NO_LISTINGS[name]):
            yield f"The tasks of {name} are missing, because it is too old; upgrade it."


def _describe(viewer: LocalPeer, stored: _Stored) -> RequestSummary:
    _, author, listing, task = stored
    updated_at, as_of = format_time(task.updated_at), None
    neighbour = viewer.home.neighbours.all().get(viewer.short_name(author)) if author else None
    if neighbour and listing.state not in FINISHED_STATES:
        heard_ms = neighbour.seen_wall_ms - (neighbour.delay_ms or 0)
        as_of = format_time(heard_ms) if viewer.clock.wall_ms() - heard_ms > _FRESH_MS else None
    return RequestSummary(
        id=listing.request,
        kind="task",
        holder=task.holder,
        coordinator=task.coordinator or "",
        agent=task.agent or "",
        sender=task.agent or task.holder,
        title=listing.text,
        state=listing.state,  # type: ignore[arg-type]  # It was checked on arrival.
        created_at=format_time(task.created_at),
        updated_at=updated_at,
        parent=listing.parent,
        waiting_for=tuple(Wait(each.kind, each.id, updated_at, each.text) for each in task.waits),
        reason=listing.reason,
        needs=task.needs,
        goal=listing.goal,
        priority=listing.priority,
        labels=task.labels or (),
        attempt=task.attempt,
        cost=task.micro_usd / 1e6,
        tokens=task.tokens,
        has_unknown_cost=task.has_unknown_cost,
        is_cancelling=task.is_cancelling,
        as_of=as_of,
        version=task.version,
    )


def prune_listings(peer: LocalPeer) -> None:
    """Delete the old listings of finished tasks, unless an absent reader may still need them."""
    store, readers, now_ms = peer.home[ListingStore], _list_readers(peer), peer.clock.wall_ms()
    neighbours = filter(None, map(peer.home.neighbours.all().get, map(peer.short_name, readers)))
    seen_ms = min([now_ms, *(neighbour.seen_wall_ms for neighbour in neighbours)])
    with peer.home.transaction():
        for is_local, until_ms in ((True, seen_ms), (False, now_ms)):
            cutoff_ms = until_ms - KEEP_DAYS * DAY_MS
            store.delete("finished_at < ? AND is_local = ?", cutoff_ms, is_local)
        for stored in store.select("finished_at IS NULL AND NOT is_local"):
            if not _is_current(peer, stored, readers):
                store.delete("row_id = ?", stored.row_id)
