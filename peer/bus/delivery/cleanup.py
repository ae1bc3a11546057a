"""Remove junk and forged pages from the local peer's folders in the shared folder.

Only the owner of a folder may clean it, and it has to: every reader lists and reads the junk again
on every tick.

A page that the local key signed for its exact location is kept even if this home does not know it,
because it was written in an epoch that was lost when a backup was restored. Any other file with a
page's name is quarantined before it is removed, and every removal is reported.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.home.item_kinds import parse_extension_bodies
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareError,
    SpecialFileError,
    UndecryptableError,
    UnknownKeyError,
)
from soma_protocol.file_encryption import read_key_id
from soma_protocol.governance.documents import SUPERSEDED_STATES
from soma_protocol.page import (
    ALL,
    Page,
    PageHeader,
    erase_items,
    list_erased_hashes,
    verify_page,
    verify_page_allowing_erasures,
)
from soma_registry import outbox, peer_folder
from soma_registry.layout import PageName


def remove_junk_files(
    peer: LocalPeer,
    folder: str,
    junk_count: int,
    is_valid_name: Callable[[str], bool],
    report: TickReport,
) -> None:
    """Remove a batch of invalidly named files from a folder that contains too many.

    Args:
        peer: The local peer.
        folder: One of the local peer's folders, relative to the shared folder.
        junk_count: The number of invalid names in the latest listing.
        is_valid_name: Returns whether a file name belongs in the folder.
        report: Receives a description of the problem.
    """
    state = peer.home.state
    key = state_keys.JUNK_HASHES[folder]
    pending_hashes = state.get(key)
    if junk_count <= peer_folder.JUNK_THRESHOLD:
        if pending_hashes is not None:
            with peer.home.transaction(durable=False):
                state.delete(key)
        return
    try:
        result = peer_folder.remove_junk(peer.share, folder, is_valid_name, pending_hashes or b"")
    except ShareError as error:
        report.problems.append(f"cannot remove {junk_count} junk files from {folder}: {error}")
        return
    with peer.home.transaction(durable=False):
        state.put(key, result.pending_hashes)
    report.problems.append(
        f"{folder} contains {junk_count} junk files; removed {result.removed_count}, and will "
        "continue on the next tick"
    )


def remove_if_foreign_page(
    peer: LocalPeer, recipient: str | None, name: PageName, report: TickReport
) -> bool | None:
    """Quarantine and remove a file in the local outbox unless the local peer signed it.

    Args:
        peer: The local peer.
        recipient: The short name of the recipient, or None for the feed.
        name: The file's name.
        report: Receives the quarantine count and any problems.

    Returns:
        True if the file is a genuine local page and was kept, False if it is gone, or None if it
        must be checked again.
    """
    path = outbox.page_path(recipient, name)
    data = b""
    try:
        data = outbox.read_page(peer.share, recipient, name)
        # In the feed, a null item is one that was erased in another local epoch.
        verify = verify_page_allowing_erasures if recipient is None else verify_page
        page = verify(data, peer.identity.network)
        _verify_own_page(peer, recipient, name, page.header)
        if recipient is None:
            from peer.bus.delivery.renewal import recover_lasting_items  # Only after a restore.

            _apply_own_erasures(peer, name, page, data)
            recover_lasting_items(peer, parse_extension_bodies(page))
        return True
    except MissingError:
        return False
    except (OversizedError, SpecialFileError) as error:
        violation = RuleError("PAGE-13", str(error))
    except UndecryptableError as error:
        if isinstance(error, UnknownKeyError) and _may_be_own_key(
            peer, recipient, path, error.data
        ):
            return None
        data, violation = error.data, error.violation
    except ShareError:
        return None  # An unreadable file may be genuine.
    except RuleError as error:
        violation = error
    with peer.home.transaction(durable=False):
        tick = peer.home.state.get(state_keys.TICK)
        quarantine = peer.home.quarantine
        now_ms = peer.clock.wall_ms()
        if (
            quarantine.add_unless_incomplete(path, data, violation, tick, now_ms, peer.address)
            is None
        ):
            return None
    report.quarantined += 1
    report.problems.append(f"removing {path}, which this peer did not write: {violation}")
    try:
        outbox.remove_page(peer.share, recipient, name)
    except ShareError as error:
        report.problems.append(f"cannot remove {path}: {error}")
        return None
    return False


def _may_be_own_key(peer: LocalPeer, recipient: str | None, path: str, data: bytes) -> bool:
    """Return whether a file may use an awaited cluster key, or a retired key of a lost home."""
    if recipient is None:
        return not peer.share.can_write(path)
    member = get_authorization(peer).member
    return member is not None and any(
        canonical.decode_base64(key.encryption, limits.key_bytes) in read_key_id(data)
        for key in member.keys
        if key.state in SUPERSEDED_STATES and key.encryption
    )


def _apply_own_erasures(peer: LocalPeer, name: PageName, page: Page, data: bytes) -> None:
    """Apply the erasures in a page from a lost local epoch, and redact that page."""
    erasures = peer.home.erasures
    if new_hashes := set(list_erased_hashes(page)) - erasures.get_erased_hashes(peer.address):
        with peer.home.transaction():
            erasures.erase(peer.address, new_hashes, peer.home.state.age_days, is_local=True)
    erased = erasures.get_erased_hashes(peer.address).intersection(page.header.items)
    if erased and (redacted := erase_items(data, peer.address, erased)) != data:
        outbox.publish_page(peer.share, None, name, redacted)


def _verify_own_page(
    peer: LocalPeer, recipient: str | None, name: PageName, header: PageHeader
) -> None:
    """Raise RuleError unless a page has a valid local key and is stored under its own name."""
    audience = ALL if recipient is None else peer.full_address(recipient)
    location = (header.author, header.epoch[:8], header.seq, header.audience)
    if location != (peer.address, name.epoch8, name.seq, audience):
        raise RuleError(
            "PAGE-10", f"page {header.seq} from {header.author} has the wrong file name"
        )
    member = get_authorization(peer).member
    state = None if member is None else member.get_key_state(header.key)
    if state is None:
        raise RuleError("PAGE-11", f"the signing key is not in the roster entry of {header.author}")
    if state == "compromised":
        raise RuleError(
            "PAGE-12", "the page is signed with an earlier key of this peer that was revoked"
        )
