"""Find out which peers have received a steward document.

A peer confirms a document by listing its signed head in its heartbeat. A steward cannot force
delivery while an attacker keeps deleting files, but must be able to see which peers were not
reached.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    DocumentHead,
    Roster,
    scope_contains,
)
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_protocol.records import record
from soma_registry import peer_folder
from soma_registry.interface import Share

_MAX_LISTED_NAMES = 5


@record
class ConfirmationStatus:
    """The sorted short names of the peers that have, and have not, confirmed a steward document."""

    confirmed: tuple[str, ...]
    missing: tuple[str, ...]

    def to_json(self) -> dict[str, list[str]]:
        """Return both lists of names for `--json` output."""
        return {"confirmed": [*self.confirmed], "missing": [*self.missing]}


def collect_confirmations(
    share: Share, cluster: str, roster: Roster, scopes: Mapping[str, str]
) -> dict[str, ConfirmationStatus]:
    """Check the heartbeats to see which peers have received each of some steward documents.

    All active members within a document's scope are checked. A steward's peer runs agents too.

    Args:
        share: The shared folder.
        cluster: The cluster's name.
        roster: The cluster's effective roster.
        scopes: The scope of each document, by digest.

    Returns:
        The status of each document, by digest.
    """
    names = [member.name for member in roster.members if member.active]
    hashes_by_name = {
        name: {head.hash for head in heads}
        for name, heads in read_member_heads(share, roster, names).items()
    }
    statuses = {}
    for digest, scope in scopes.items():
        in_scope = [name for name in names if scope_contains(scope, f"{name}@{cluster}")]
        confirmed = tuple(name for name in in_scope if digest in hashes_by_name[name])
        statuses[digest] = ConfirmationStatus(
            confirmed, tuple(sorted(set(in_scope) - set(confirmed)))
        )
    return statuses


def read_member_heads(
    share: Share, roster: Roster, names: list[str]
) -> dict[str, list[DocumentHead]]:
    """Return the steward documents that each member's heartbeat says it has, by member name.

    Each document is given as its head, a short signed reference.

    Args:
        share: The shared folder.
        roster: The roster against which the heartbeats are verified.
        names: The members to check. One without a valid heartbeat gets an empty list.
    """
    heads_by_name: dict[str, list[DocumentHead]] = {name: [] for name in names}
    for name, heartbeat in iter_heartbeats(share, roster, names):
        for head in heartbeat.heads:
            with suppress(RuleError):  # A member can put anything into its heads.
                signed = canonical.encode_unchecked(head.get("signed"))
                heads_by_name[name].append(wire.validate(DocumentHead, signed, "HB-2"))
    return heads_by_name


def iter_heartbeats(
    share: Share, roster: Roster, names: list[str]
) -> Iterator[tuple[str, Heartbeat]]:
    """Yield the name and heartbeat of each member that has signed one with an active key."""
    heartbeats = peer_folder.fetch_heartbeats(share, names, [None] * len(names))
    for name, data in zip(names, heartbeats, strict=True):
        if not isinstance(data, bytes):
            continue
        try:
            heartbeat = verify_heartbeat(data, roster.network, f"{name}@{roster.cluster}")
        except RuleError:
            continue  # The heartbeat is forged or corrupt.
        member = roster.get_member(name)
        if member is not None and member.get_key_state(heartbeat.key) == "active":
            yield name, heartbeat


def describe_confirmations(status: ConfirmationStatus) -> str:
    """Summarize in one line which peers have not yet confirmed a document."""
    if not status.missing:
        return "confirmed by all" if status.confirmed else "no peers need to confirm receipt"
    names = ", ".join(status.missing[:_MAX_LISTED_NAMES])
    omitted = len(status.missing) - _MAX_LISTED_NAMES
    return f"not confirmed yet by {names}" + (f" and {omitted} more" if omitted > 0 else "")
