"""`peer squad`: manage the groups of members that trust each other."""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.text import Row
from peer.interfaces.operation import Result, operation
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.squads import (
    describe_squads,
    include_invited,
    load_draft_roster,
    update_squad,
)
from soma_protocol.errors import NotFoundError


@operation("squad add", signs=True, examples=["peer squad add dev core scout"])
def add_members(signing: SigningSession, squad: str, names: Sequence[str]) -> Result[Row]:
    """Add members to a new or existing squad."""
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=True))
    return _report(signing, squad, changed)


@operation("squad coordinator", signs=True, examples=["peer squad coordinator dev scout"])
def name_coordinator(signing: SigningSession, squad: str, name: str) -> Result[Row]:
    """Let a member of SQUAD that stays on coordinate its new tasks."""
    member = include_invited(load_draft_roster(signing)).get_member(name)
    if member is None or squad not in member.squads:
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
    squads = describe_squads(include_invited(load_draft_roster(signing)))
    row = squads.get(squad, {"members": [], "coordinator": None})
    lines = [f"the squad {squad} has {', '.join(row['members']) or 'no members'}"]
    if row["coordinator"]:
        lines.append(f"{row['coordinator']} coordinates its new tasks")
    elif row["members"]:
        command = f"`peer squad coordinator {squad} NAME`"
        lines.append(f"to let its tasks continue while you are offline: {command}")
    lines.append("peers see the change at their next tick" if changed else "nothing has changed")
    return Result({"squad": squad, "changed": changed, **row}, lines)
