"""Who has heard what stewards signed: heartbeats carry its signed head, and so confirm it.

A steward cannot make anybody listen who deletes files for ever, but must know who has not heard.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import STEWARD_ROLE, DocumentHead, Roster, scope_contains
from soma_protocol.peer_documents import verify_heartbeat
from soma_protocol.records import record
from soma_registry import peer_folder
from soma_registry.interface import Share


@record
class ConfirmationStatus:
    """The bare names of who has confirmed a document, and of who has not; ascending."""

    confirmed: tuple[str, ...]
    missing: tuple[str, ...]

    def to_json(self) -> dict[str, list[str]]:
        """For `--json`."""
        return {"confirmed": [*self.confirmed], "missing": [*self.missing]}


def collect_confirmations(
    share: Share, cluster: str, roster: Roster, scopes: Mapping[str, str]
) -> dict[str, ConfirmationStatus]:
    """Who has heard each of these documents (digest → scope): of the peers there with a key."""
    names = [one.name for one in roster.members if one.active and STEWARD_ROLE not in one.roles]
    heard = {
        name: {head.hash for head in heads}
        for name, heads in read_member_heads(share, roster, names).items()
    }
    found = {}
    for digest, scope in scopes.items():
        bound = [name for name in names if scope_contains(scope, f"{name}@{cluster}")]
        yes = tuple(name for name in bound if digest in heard[name])
        found[digest] = ConfirmationStatus(yes, tuple(sorted(set(bound) - set(yes))))
    return found


def read_member_heads(
    share: Share, roster: Roster, names: list[str]
) -> dict[str, list[DocumentHead]]:
    """What each of these members holds in force, as far as its own heartbeat there says so."""
    heard: dict[str, list[DocumentHead]] = {name: [] for name in names}
    beats = peer_folder.fetch_heartbeats(share, names, [None] * len(names))
    for name, data in zip(names, beats, strict=True):
        if not isinstance(data, bytes):
            continue
        try:
            beat = verify_heartbeat(data, roster.network, f"{name}@{roster.cluster}")
        except RuleError:
            continue  # somebody else wrote it
        member = roster.get_member(name)
        if member is not None and member.get_key_state(beat.key) == "active":
            for head in beat.heads:
                with suppress(RuleError):  # a member can write anything there
                    signed = canonical.encode_unchecked(head.get("signed"))
                    heard[name].append(wire.validate(DocumentHead, signed, "HB-2"))
    return heard


def describe_confirmations(status: ConfirmationStatus) -> str:
    """The same in a few words, for one line of a screen."""
    if not status.missing:
        return "confirmed by all" if status.confirmed else "there is nobody to confirm it"
    some = ", ".join(status.missing[:_MAX_LISTED_NAMES])
    more = len(status.missing) - _MAX_LISTED_NAMES
    return f"not confirmed yet by {some}" + (f" and {more} more" if more > 0 else "")


_MAX_LISTED_NAMES = 5
