"""Find the local peer's epochs in the shared folder, and start a new epoch.

A lost or restored database does not know about later epochs. A new epoch must declare all of them
ended (EPOCH-4), or recipients would wait forever for their missing pages. One document is enough to
reveal an epoch, but any of them may be lost, so every document in the peer's own folder is
examined. Other peers' claims about local epochs prove nothing and are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from peer.home.clock import Clock, Entropy
from peer.home.storage import Home, state_keys
from peer.home.storage.paths import Identity
from soma_protocol import limits
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.page import list_erased_hashes, verify_page_allowing_erasures, verify_page_header
from soma_protocol.peer_documents import verify_heartbeat, verify_receipt
from soma_registry import layout, outbox
from soma_registry.interface import Share

MAX_LISTED_NAMES = 5_000
REPUBLISH_DAYS = 30


class EpochHistory(NamedTuple):
    """The past of an identity, as reconstructed from its documents in the shared folder.

    Attributes:
        author: The identity's full address.
        epochs: The ids of the database instances (epochs) that it has used.
        erasures: The hashes of the items that it has erased.
    """

    author: str
    epochs: tuple[str, ...]
    erasures: tuple[str, ...]


class _EpochClaim(NamedTuple):
    """The epoch of a signed document, and the earlier epochs that it declares ended."""

    earlier: tuple[str, ...]
    epoch: str


def load_epoch_history(share: Share, identity: Identity, keys: Iterable[str] = ()) -> EpochHistory:
    """Collect a peer's past database instances (epochs) and erasures from the shared folder.

    Args:
        share: The shared folder.
        identity: The local identity.
        keys: Further keys whose documents count, in addition to the identity's own.
    """
    identities = [replace(identity, key=key) for key in dict.fromkeys([identity.key, *keys])]
    epochs = [epoch for variant in identities for epoch in find_published_epochs(share, variant)]
    erasures = [
        erased for variant in identities for erased in find_published_erasures(share, variant)
    ]
    return EpochHistory(
        identity.address, tuple(dict.fromkeys(epochs)), tuple(dict.fromkeys(erasures))
    )


def find_published_epochs(share: Share, identity: Identity) -> tuple[str, ...]:
    """Return the database instance ids (epochs) in the files that a peer signed, oldest first."""
    claims = _collect_epoch_claims(share, identity)
    return tuple(
        dict.fromkeys(epoch_id for earlier, epoch in claims for epoch_id in (*earlier, epoch))
    )


def find_published_erasures(share: Share, identity: Identity) -> tuple[str, ...]:
    """Return the hashes of the items that an identity's published pages declare erased."""
    hashes: list[str] = []
    try:
        pages = outbox.list_pages(share, identity.name, None)
    except ShareError:
        return ()
    for name in pages:
        try:
            page = verify_page_allowing_erasures(
                outbox.read_page(share, None, name), identity.network
            )
        except ShareError, RuleError:
            continue
        if (page.header.key, page.header.author) == (identity.key, identity.address):
            hashes += list_erased_hashes(page)
    return tuple(dict.fromkeys(hashes))


def start_new_epoch(
    home: Home,
    history: EpochHistory,
    clock: Clock,
    entropy: Entropy,
    *,
    key: str | None = None,
    republish_days: int = REPUBLISH_DAYS,
) -> tuple[str, int]:
    """Give an intact home a new instance id (epoch), and requeue its undelivered items.

    All earlier epochs are declared ended, and page numbering restarts.

    Args:
        home: The local home.
        history: The epochs and erasures found in the shared folder.
        clock: The source of the time at which problems are resolved.
        entropy: The source of the new epoch id.
        key: A new signing key, which no earlier epoch used, or None to keep the current key.
        republish_days: Items published within this many days are published again.

    Returns:
        The new epoch and the number of requeued items.
    """
    with home.transaction():
        day = home.state.age_days
        if (current := home.state.get(state_keys.EPOCH)) is not None:
            home.receipts.reopen_unproven(current, home.state.get(state_keys.AGE_MS))
        epoch = home.state.begin_epoch(entropy.random_bytes, history.epochs)
        home.erasures.erase(history.author, history.erasures, day, is_local=True)
        home.sent.end_streams()
        requeued = home.sent.requeue_ended_epochs(home.state.earlier_epochs)
        requeued += home.sent.requeue_published(
            home.retention.get_cutoff(day - republish_days).item_row_id
        )
        home.state.put_all({state_keys.RECEIPTS_DUE: 1, state_keys.RENEWAL_DUE: 1})
        if key is not None:
            former_epochs = " ".join(home.state.earlier_epochs)
            home.state.put_all(
                {
                    state_keys.SIGNING_KEY: key,
                    state_keys.FORMER_KEY_EPOCHS: former_epochs,
                    state_keys.KEY_FILES_PENDING: 1,
                }
            )
            home.problems.resolve_all("rekey", clock.wall_ms())
        home.state.delete(state_keys.HEARTBEAT)
        if home.state.get(state_keys.PAUSE_REASON) != state_keys.RESTORE_PAUSE:
            home.state.delete(state_keys.PAUSE_REASON)
            home.problems.resolve("paused", clock.wall_ms())
        home.problems.resolve_all("invalid_receipt", clock.wall_ms())
        home.problems.resolve_all("refused_page", clock.wall_ms())
    return epoch, requeued


def _collect_epoch_claims(share: Share, identity: Identity) -> list[_EpochClaim]:
    pages = _read_page_claims(share, identity)
    receipts = _read_receipt_claims(share, identity)
    return [*pages, *receipts, *_read_heartbeat_claims(share, identity)]


def _read_heartbeat_claims(share: Share, identity: Identity) -> list[_EpochClaim]:
    try:
        data = share.read(layout.heartbeat_path(identity.name), limits.document_bytes_max)
        heartbeat = verify_heartbeat(data, identity.network, identity.address)
    except ShareError, RuleError:
        return []
    return (
        [_EpochClaim(heartbeat.earlier_epochs, heartbeat.epoch)]
        if heartbeat.key == identity.key
        else []
    )


def _read_receipt_claims(share: Share, identity: Identity) -> Iterator[_EpochClaim]:
    folder = layout.receipts_folder(identity.name, identity.cluster)
    for name in _list_names(share, folder):
        author = name.removesuffix(".json")
        try:
            data = share.read(f"{folder}/{name}", limits.document_bytes_max)
            receipt = verify_receipt(
                data, identity.network, identity.address, f"{author}@{identity.cluster}"
            )
        except ShareError, RuleError:
            continue
        if receipt.key == identity.key:
            yield _EpochClaim(receipt.earlier_epochs, receipt.reader_epoch)


def _read_page_claims(share: Share, identity: Identity) -> Iterator[_EpochClaim]:
    recipients = _list_names(share, f"{layout.peer_folder(identity.name)}/outbox/mail")
    for recipient in (None, *recipients):
        seen: set[str] = set()
        try:
            pages = outbox.list_pages(share, identity.name, recipient)
        except ShareError:
            continue
        for page in pages:
            if page.epoch8 in seen:
                continue
            try:
                header = verify_page_header(
                    outbox.read_page(share, recipient, page), identity.network
                )
            except ShareError, RuleError:
                continue
            if header.key == identity.key and header.author == identity.address:
                seen.add(page.epoch8)
                yield _EpochClaim((), header.epoch)


def _list_names(share: Share, folder: str) -> list[str]:
    try:
        return share.list_names(folder, MAX_LISTED_NAMES)
    except ShareError:
        return []
