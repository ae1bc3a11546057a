"""Split the differences between two rosters into changes that a reset can keep separately.

A roster lists all members, so an honest admission after a theft repeats the thief's members.
Keeping or dropping whole rosters could not separate the two.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from peer.stewards.describe import describe_document, format_key_fingerprint
from soma_protocol.governance.documents import Member, Roster
from soma_protocol.records import record, replace
from soma_protocol.signing import format_fingerprint


@record
class Change:
    """A change after the cut, which a reset either keeps or drops.

    Attributes:
        id: Its name in `--keep` and `--drop`.
        lines: A description, starting with a one-line summary.
        restricts: Whether it is a halt, denial or revocation that is in effect. Only those stay by
            default.
    """

    id: str
    lines: tuple[str, ...]
    restricts: bool = False


class RosterChanges:
    """The changes to one cluster's members and links since the cut."""

    def __init__(self, before: Roster, latest: Roster, between: Iterable[Roster]) -> None:
        """Compare rosters.

        Args:
            before: The roster at the cut, with only the tickets that need no decision.
            latest: The roster in effect now.
            between: Other rosters since the cut, whose removals the thief may have undone.
        """
        self.before = before
        self._latest = latest
        valid_keys = _list_valid_keys(before)
        self._removed_keys = valid_keys - _list_valid_keys(latest)
        self._own_tickets = set(before.tickets or ())
        for roster in between:
            self._own_tickets.intersection_update(roster.tickets or ())
            self._removed_keys |= valid_keys - _list_valid_keys(roster)

    def __iter__(self) -> Iterator[Change]:
        """Yield the changed members, open invitations, pools, removed keys and changed links."""
        for member in self._latest.members:
            old = self.before.get_member(member.name)
            if member.active and (
                old is None or self._remove_keys(old) != self._remove_keys(member)
            ):
                _, *details = describe_document(
                    replace(self.before, members=(member,)),
                    replace(self.before, members=() if old is None else (old,)),
                )
                summary = f"{'changes' if old else 'admits'} the member {member.name}"
                yield Change(self._get_id("", member.name), (summary, *details))
        for ticket in self._latest.tickets or ():
            if ticket in self._own_tickets:
                continue
            _, *details = describe_document(
                replace(self.before, tickets=(ticket,)), replace(self.before, tickets=None)
            )
            yield Change(self._get_id("", ticket.name), (f"invites {ticket.name}", *details))
        for pool in self._latest.pools or ():  # The thief may have copied even an older token.
            _, *details = describe_document(
                replace(self.before, pools=(pool,)), replace(self.before, pools=None)
            )
            yield Change(self._get_id("pool:", pool.name), (f"has the pool {pool.name}", *details))
        for member in self.before.members:
            if keys := [entry.key for entry in member.keys if entry.key in self._removed_keys]:
                lines = (
                    f"withdraws a key of the member {member.name}",
                    *map(format_key_fingerprint, keys),
                )
                yield Change(self._get_id("removal:", member.name), lines, restricts=True)
        for cluster in self._list_linked_clusters():
            root = self._latest.get_linked_root(cluster)
            if root != self.before.get_linked_root(cluster):
                summary = (
                    f"sets the root of {cluster} to {format_fingerprint(root) if root else 'none'}"
                )
                yield Change(self._get_id("link:", cluster), (summary,))

    def apply(self, kept: Collection[str]) -> Roster:
        """Return the roster at the cut with the changes whose ids are in `kept`."""
        members = {member.name: member for member in self.before.members}
        for member in self._latest.members:
            if member.active and self._get_id("", member.name) in kept:
                members[member.name] = self._restore_keys(member)
        for name, member in members.items():
            if self._get_id("removal:", name) in kept:
                members[name] = self._remove_keys(member)
        links = []
        for cluster in self._list_linked_clusters():
            source = self._latest if self._get_id("link:", cluster) in kept else self.before
            links += [link for link in source.linked or () if link.cluster == cluster]
        tickets = tuple(
            ticket
            for ticket in self._latest.tickets or ()
            if ticket in self._own_tickets or self._get_id("", ticket.name) in kept
        )
        pools = tuple(
            pool for pool in self._latest.pools or () if self._get_id("pool:", pool.name) in kept
        )
        return replace(
            self.before,
            pools=pools or None,
            members=tuple(members[name] for name in sorted(members)),
            tickets=tickets or None,
            linked=tuple(links) or None,
        )

    def _get_id(self, prefix: str, name: str) -> str:
        return f"{prefix}{name}@{self.before.cluster}"

    def _list_linked_clusters(self) -> list[str]:
        return sorted(
            {link.cluster for roster in (self.before, self._latest) for link in roster.linked or ()}
        )

    def _remove_keys(self, member: Member) -> Member:
        keys = (
            replace(entry, state="compromised") if entry.key in self._removed_keys else entry
            for entry in member.keys
        )
        return replace(member, keys=tuple(keys))

    def _restore_keys(self, member: Member) -> Member:
        """Undo the removal of a member's keys, which is a change of its own."""
        old = self.before.get_member(member.name)
        removed = {
            entry.key: entry
            for entry in (old.keys if old else ())
            if entry.key in self._removed_keys
        }
        return replace(member, keys=tuple(removed.get(entry.key, entry) for entry in member.keys))


def _list_valid_keys(roster: Roster) -> set[str]:
    """Return the keys that verify the messages of a roster's active members."""
    return {
        entry.key
        for member in roster.members
        if member.active
        for entry in member.keys
        if entry.state != "compromised"
    }
