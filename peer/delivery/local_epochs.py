"""My own epochs: those that the shared folder still shows, and how a new one begins.

A lost or restored database does not know the epochs that came after it. Whoever begins a new one
must call them over (EPOCH-4), or what is held back in them waits for ever. One trace is enough, and
faults take traces away, so every document of one's own folder is asked. What others say about my
epochs proves nothing and is not asked.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from peer.core.clock import Clock, Entropy
from peer.storage import Home
from peer.storage.paths import Identity
from soma_protocol import limits
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.page import list_erased_hashes, verify_page_allowing_erasures, verify_page_header
from soma_protocol.peer_documents import verify_heartbeat, verify_receipt
from soma_registry import layout, outbox
from soma_registry.interface import Share

MAX_LISTED_NAMES = 5_000
REPUBLISH_DAYS = 30


class EpochHistory(NamedTuple):
    """What the shared folder tells of `author`: its epochs, and hashes of what it took back."""

    author: str
    epochs: tuple[str, ...]
    erasures: tuple[str, ...]


class _EpochClaim(NamedTuple):
    """What a document says of its author's lives: those that are over, and its own."""

    earlier: tuple[str, ...]
    epoch: str


def load_epoch_history(share: Share, identity: Identity, keys: Iterable[str] = ()) -> EpochHistory:
    """Everything that a new epoch must know of what was signed by the key, and by these others."""
    mine = [replace(identity, key=key) for key in dict.fromkeys([identity.key, *keys])]
    epochs = [epoch for one in mine for epoch in find_published_epochs(share, one)]
    erasures = [erased for one in mine for erased in find_published_erasures(share, one)]
    return EpochHistory(
        identity.address, tuple(dict.fromkeys(epochs)), tuple(dict.fromkeys(erasures))
    )


def find_published_epochs(share: Share, identity: Identity) -> tuple[str, ...]:
    """Epochs that the key has begun, each once; those that are over for longest come first."""
    signed = _collect_epoch_claims(share, identity)
    return tuple(dict.fromkeys(one for earlier, epoch in signed for one in (*earlier, epoch)))


def count_active_epochs(share: Share, identity: Identity) -> int:
    """How many go on with the key: epochs that none of its heartbeats and receipts calls over."""
    signed = _collect_epoch_claims(share, identity)
    epochs = {epoch for _, epoch in signed}
    going = epochs.difference(*(earlier for earlier, _ in signed))
    return len(going or epochs)  # where each calls the other over, there are two


def find_published_erasures(share: Share, identity: Identity) -> tuple[str, ...]:
    """Hashes of what the key took back, as far as its feed still says so."""
    found: list[str] = []
    try:
        pages = outbox.list_pages(share, identity.name, None)
    except ShareError:
        return ()
    for name in pages:
        try:
            page = verify_page_allowing_erasures(
                outbox.read_page(share, None, name), identity.network
            )
        except (ShareError, RuleError):
            continue
        if (page.header.key, page.header.author) == (identity.key, identity.address):
            found += list_erased_hashes(page)
    return tuple(dict.fromkeys(found))


def start_new_epoch(
    home: Home,
    history: EpochHistory,
    clock: Clock,
    entropy: Entropy,
    *,
    key: str | None = None,
    republish_days: int = REPUBLISH_DAYS,
) -> tuple[str, int]:
    """A new epoch of a sound home; those of `lives` are over: (epoch, how many items wait again).

    `key`: from now on this one signs, and no earlier epoch is of it. What was published in
    `published_days` is published again.
    """
    with home.transaction():
        day = home.state.age_days
        if (current := home.state.get_text("epoch")) is not None:
            home.receipts.reopen_unproven(current, home.state.get_int("lived_ms"))
        epoch = home.state.begin_epoch(entropy.random_bytes, history.epochs)
        home.erasures.erase(history.author, history.erasures, day, is_local=True)
        home.sent.end_streams()
        again = home.sent.requeue_ended_epochs(home.state.earlier_epochs)
        again += home.sent.requeue_published(home.retention.get_cutoff(day - republish_days).item)
        home.state.put("greet", 1)
        if key is not None:
            former = " ".join(home.state.earlier_epochs)
            home.state.put_all({"key": key, "former_epochs": former, "unsettled": 1})
            home.state.delete("code")  # the key that came in one signs no more
            home.notices.resolve("rekey", clock.wall_ms())
        for name in ("paused", "beat", "moved"):
            home.state.delete(name)
        home.notices.resolve("paused", clock.wall_ms())
        home.notices.resolve_prefix("claim:", clock.wall_ms())
        home.notices.resolve_prefix("refused:", clock.wall_ms())
    return epoch, again


def _collect_epoch_claims(share: Share, identity: Identity) -> list[_EpochClaim]:
    pages = _read_page_claims(share, identity)
    receipts = _read_receipt_claims(share, identity)
    return [*pages, *receipts, *_read_heartbeat_claims(share, identity)]


def _read_heartbeat_claims(share: Share, identity: Identity) -> list[_EpochClaim]:
    try:
        data = share.read(layout.heartbeat_path(identity.name), limits.document_bytes_max)
        beat = verify_heartbeat(data, identity.network, identity.address)
    except (ShareError, RuleError):
        return []
    return [_EpochClaim(beat.earlier_epochs, beat.epoch)] if beat.key == identity.key else []


def _read_receipt_claims(share: Share, identity: Identity) -> Iterator[_EpochClaim]:
    folder = layout.receipts_folder(identity.name, identity.cluster)
    for name in _list_names(share, folder):
        author = name.removesuffix(".json")
        try:
            data = share.read(f"{folder}/{name}", limits.document_bytes_max)
            receipt = verify_receipt(
                data, identity.network, identity.address, f"{author}@{identity.cluster}"
            )
        except (ShareError, RuleError):
            continue
        if receipt.key == identity.key:
            yield _EpochClaim(receipt.earlier_epochs, receipt.reader_epoch)


def _read_page_claims(share: Share, identity: Identity) -> Iterator[_EpochClaim]:
    mail = _list_names(share, f"{layout.peer_folder(identity.name)}/outbox/mail")
    for to in (None, *mail):
        seen: set[str] = set()
        try:
            pages = outbox.list_pages(share, identity.name, to)
        except ShareError:
            continue
        for page in pages:
            if page.epoch8 in seen:
                continue
            try:
                header = verify_page_header(outbox.read_page(share, to, page), identity.network)
            except (ShareError, RuleError):
                continue
            if header.key == identity.key and header.author == identity.address:
                seen.add(page.epoch8)
                yield _EpochClaim((), header.epoch)


def _list_names(share: Share, folder: str) -> list[str]:
    try:
        return share.list_names(folder, MAX_LISTED_NAMES)
    except ShareError:
        return []
