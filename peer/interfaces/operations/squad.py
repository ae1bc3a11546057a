"""`peer squad`: manage the named groups of machines and agents."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations

from peer.home.text import Row
from peer.interfaces.operation import Result, operation
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.squads import (
    describe_squads,
    include_invited,
    load_draft_roster,
    update_squad,
)
from peer.trust.policy import share_squad
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import Roster
from soma_protocol.page import ALL


@operation("squad add", signs=True, examples=["peer squad add dev core scout"])
def add_members(signing: SigningSession, squad: str, names: Sequence[str]) -> Result[Row]:
    """Add machines or agents to a new or existing squad.

    Its machines trust each other and share tasks. An agent gets the squad's messages and insights,
    but keeps its machine's trust.

    Note: The squad's name is an address for `peer send`.
    """
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=True))
    return _report(signing, squad, changed)


@operation("squad coordinator", signs=True, examples=["peer squad coordinator dev scout"])
def name_coordinator(signing: SigningSession, squad: str, name: str) -> Result[Row]:
    """Let a member of SQUAD that stays on coordinate its new tasks."""
    member = include_invited(load_draft_roster(signing)).get_member(name)
    if member is None or squad not in member.memberships:
        raise NotFoundError(
            f"{name} is not in the squad {squad}", f"add it with `peer squad add {squad} {name}`"
        )
    changed, _ = signing.retry_on_conflict(
        lambda: update_squad(signing, squad, [name], add=True, coordinator=name)
    )
    return _report(signing, squad, changed)


@operation("squad remove", signs=True, examples=["peer squad remove dev scout"])
def remove_members(signing: SigningSession, squad: str, names: Sequence[str]) -> Result[Row]:
    """Remove members from SQUAD. Their running tasks continue."""
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=False))
    return _report(signing, squad, changed)


def _report(signing: SigningSession, squad: str, changed: list[str]) -> Result[Row]:
    """Describe a squad after a change, including the peers that are invited to it."""
    roster = include_invited(load_draft_roster(signing))
    row = describe_squads(roster).get(squad, {"members": [], "coordinator": None})
    lines = [f"the squad {squad} has {', '.join(row['members']) or 'no members'}"]
    if row["coordinator"]:
        lines.append(f"{row['coordinator']} coordinates its new tasks")
    elif any(squad in member.squads for member in roster.members if member.active):
        command = f"`peer squad coordinator {squad} NAME`"
        lines.append(f"to let its tasks continue while you are offline: {command}")
    lines.append("peers see the change at their next tick" if changed else "nothing has changed")
    fields = {"squad": squad, "changed": changed, **row}
    return Result(fields, lines, [*_list_warnings(roster, squad, row["members"])])


def _list_warnings(roster: Roster, squad: str, names: Sequence[str]) -> Iterator[str]:
    """Yield the reasons why mail to a squad will not reach its members."""
    namesake = roster.get_member(squad)
    if names and (squad == ALL or (namesake and namesake.active and not roster.is_owner(squad))):
        yield f"the address {squad} is taken, so no message reaches this squad; use another name"
    members = [member for member in roster.members if member.name in names]
    machines = [*filter(None, map(roster.find_machine, members))]
    for first, second in combinations(machines, 2):
        if first != second and not share_squad(first, second):
            yield (
                f"{first.name} and {second.name} do not trust each other, and neither do their "
                f"agents; to change that: `peer squad add {squad} {first.name} {second.name}`"
            )
            return
