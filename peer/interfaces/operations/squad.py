"""`peer squad`: manage the groups of members that trust each other."""

from __future__ import annotations

from collections.abc import Sequence

from peer.interfaces.formatting.output import Verbatim
from peer.interfaces.operation import Result, operation
from peer.kernel.base.text import Row
from peer.trust.stewards.signing import SigningSession
from peer.trust.stewards.squads import (
    describe_unsuitable_coordinator,
    load_draft_roster,
    set_coordinator,
    update_squad,
)


@operation("squad add", signs=True, examples=["peer squad add dev core scout"])
def add_members(signing: SigningSession, squad: str, names: Sequence[str]) -> Result[Row]:
    """Add members to a new or existing squad."""
    return _change_members(signing, squad, names, joins=True)


@operation("squad remove", signs=True, examples=["peer squad remove dev scout"])
def remove_members(signing: SigningSession, squad: str, names: Sequence[str]) -> Result[Row]:
    """Remove members from SQUAD. Their running tasks continue."""
    return _change_members(signing, squad, names, joins=False)


def _change_members(
    signing: SigningSession, squad: str, names: Sequence[str], *, joins: bool
) -> Result[Row]:
    coordinator = load_draft_roster(signing).get_squad_coordinator(squad)
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=joins))
    lines = [f"the squad {squad} is unchanged"]
    if changed:
        verb = "joined" if joins else "left"
        lines = [f"{', '.join(changed)} {verb} {squad}; peers see it at their next tick"]
    command = f"`peer squad coordinator {squad} NAME`"
    if joins and coordinator is None:
        lines.append(
            f"to let tasks for {squad} continue while you are offline, name a member that stays "
            f"on: {command}"
        )
    warnings = []
    if not joins and coordinator in changed:
        warnings.append(f"{squad} has no coordinator now; name one with {command}")
    return Result({"squad": squad, "changed": changed}, lines, warnings)


@operation("squad coordinator", signs=True, examples=["peer squad coordinator dev scout"])
def name_coordinator(signing: SigningSession, squad: str, name: str) -> Result[Row]:
    """Make the member NAME the coordinator of SQUAD.

    The coordinator assigns, checks, retries and merges the squad's tasks, so choose a machine that
    stays on. Tasks that were already submitted keep their coordinator until they are moved.
    """
    previous = load_draft_roster(signing).get_squad_coordinator(squad)
    changed, _ = signing.retry_on_conflict(lambda: set_coordinator(signing, squad, name))
    warning = describe_unsuitable_coordinator(signing, name)
    lines = [f"{name} coordinates new tasks for {squad}; peers see it at their next tick"]
    if previous == name:
        lines = [f"{name} is already the coordinator of {squad}"]
    elif previous is not None:
        lines.append(f"existing tasks stay with {previous} until their submitters move them")
    value = {"squad": squad, "coordinator": name, "changed": changed, "warning": warning}
    # The remedy is for another machine, so no local options are added to it.
    return Result(value, lines, [warning and Verbatim(warning)])
