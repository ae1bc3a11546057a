"""Who has heard what stewards signed: heartbeats carry its signed head, and so confirm it.

A steward cannot make anybody listen who deletes files for ever, but must know who has not heard.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from protocol import canonical, wire
from protocol.errors import RuleError
from protocol.governance.documents import STEWARD, Head, Roster, contains
from protocol.records import record
from protocol.self_signed import open_heartbeat
from registry import peer_folder
from registry.share import Share


@record
class Heard:
    """The bare names of who has confirmed a document, and of who has not; ascending."""

    confirmed: tuple[str, ...]
    missing: tuple[str, ...]

    def as_json(self) -> dict[str, list[str]]:
        """For `--json`."""
        return {"confirmed": [*self.confirmed], "missing": [*self.missing]}


def confirmations(
    share: Share, cluster: str, members: Roster, scopes: Mapping[str, str]
) -> dict[str, Heard]:
    """Who has heard each of these documents (digest → scope): of the peers there with a key."""
    names = [one.name for one in members.members if one.active and STEWARD not in one.roles]
    heard = {
        name: {head.hash for head in heads}
        for name, heads in heads_of(share, members, names).items()
    }
    found = {}
    for digest, scope in scopes.items():
        bound = [name for name in names if contains(scope, f"{name}@{cluster}")]
        yes = tuple(name for name in bound if digest in heard[name])
        found[digest] = Heard(yes, tuple(sorted(set(bound) - set(yes))))
    return found


def heads_of(share: Share, members: Roster, names: list[str]) -> dict[str, list[Head]]:
    """What each of these members holds in force, as far as its own heartbeat there says so."""
    heard: dict[str, list[Head]] = {name: [] for name in names}
    beats = peer_folder.fetch_heartbeats(share, names, [None] * len(names))
    for name, data in zip(names, beats, strict=True):
        if not isinstance(data, bytes):
            continue
        try:
            beat = open_heartbeat(data, members.network, f"{name}@{members.cluster}")
        except RuleError:
            continue  # somebody else wrote it
        member = members.member(name)
        if member is not None and member.state_of(beat.key) == "active":
            for head in beat.heads:
                with suppress(RuleError):  # a member can write anything there
                    signed = canonical.reencode(head.get("signed"))
                    heard[name].append(wire.validate(Head, signed, "HB-2"))
    return heard


def describe(heard: Heard) -> str:
    """The same in a few words, for one line of a screen."""
    if not heard.missing:
        return "confirmed by all" if heard.confirmed else "there is nobody to confirm it"
    some = ", ".join(heard.missing[:_named_max])
    more = len(heard.missing) - _named_max
    return f"not confirmed yet by {some}" + (f" and {more} more" if more > 0 else "")


_named_max = 5
