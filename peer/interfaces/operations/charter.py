"""`peer charter`: add and retire goals and values, and sign a draft."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

from peer.home.config.toml_source import read_source
from peer.home.text import Row
from peer.home.validation import validate_goal_id
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Line, Param, parse_path
from peer.interfaces.views.lead import describe_goal_routing
from peer.membership.stewards import charters
from peer.membership.stewards.charter_toml import CharterDraft, parse_draft
from peer.membership.stewards.halts import resolve_scope
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Charter

Scope = Annotated[str | None, Param(metavar="S")]


@operation(
    "charter goal add",
    callers=("form",),
    signs=True,
    examples=[
        'peer charter goal add clean-stock "Know what we have."',
        'peer charter goal add dry-store "Keep it dry." --scope store.eu',
    ],
)
def add_goal(
    signing: SigningSession, id: str, text: Line = "", *, scope: Scope = None
) -> Result[Row]:
    """Add the goal ID, described by TEXT.

    Adding a retired ID reactivates that goal.

    Args:
        scope: For a peer, a cluster or a region, instead of the network.
    """
    _check_entry("goal", id, text)
    target = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: charters.add_goal(signing, target, id, text)
    )
    outcome = "is now a goal" if changed else "is already a goal"
    hint = _describe_routing(signing, [id])[id] if changed else ""
    return _report(charter, _describe_goal(charter, id), outcome, changed=changed, hint=hint)


@operation(
    "charter goal retire",
    callers=("form",),
    signs=True,
    examples=['peer charter goal retire clean-stock --reason "We know it."'],
)
def retire_goal(
    signing: SigningSession, id: str, *, reason: Line = "", scope: Scope = None
) -> Result[Row]:
    """Retire the goal ID.

    Args:
        reason: The reason, visible to all members.
        scope: For a peer, a cluster or a region, instead of the network.
    """
    validate_goal_id(id)
    target = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: charters.retire_goal(signing, target, id, reason)
    )
    outcome = "is retired" if changed else "is already retired"
    return _report(charter, _describe_goal(charter, id), outcome, changed=changed)


@operation(
    "charter value add",
    callers=("form",),
    signs=True,
    examples=['peer charter value add consent "Never buy addresses."'],
)
def add_value(
    signing: SigningSession, id: str, text: Line = "", *, scope: Scope = None
) -> Result[Row]:
    """Add the value ID, or replace its TEXT.

    Args:
        scope: For a peer, a cluster or a region, instead of the network.
    """
    _check_entry("value", id, text)
    target = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: charters.set_value(signing, target, id, text)
    )
    outcome = "is now a value" if changed else "is already a value"
    return _report(charter, {"value": id, "text": text}, outcome, changed=changed)


@operation(
    "charter value retire",
    callers=("form",),
    signs=True,
    examples=["peer charter value retire consent"],
)
def retire_value(signing: SigningSession, id: str, *, scope: Scope = None) -> Result[Row]:
    """Remove the value ID.

    Args:
        scope: For a peer, a cluster or a region, instead of the network.
    """
    validate_goal_id(id, "value")
    target = resolve_scope(signing, scope)
    charters.require_value(signing, target, id)
    charter, changed = signing.retry_on_conflict(
        lambda: charters.set_value(signing, target, id, None)
    )
    return _report(charter, {"value": id}, "is retired", changed=changed)


@operation("charter sign", signs=True, examples=["peer charter sign charter.toml"])
def sign_charter(
    signing: SigningSession, file: Annotated[str, Param(parse=parse_path)], *, scope: Scope = None
) -> Result[Row]:
    """Sign the TOML draft in FILE as the next charter. Its changes are shown first.

    Args:
        scope: For a peer, a cluster or a region, instead of the network.
    """
    draft = read_draft(file, scope)
    target = resolve_scope(signing, scope or draft.scope)
    current = charters.list_charters(signing.load_readable_catalog())
    earlier = {goal for each in current if each.scope == target for goal in each.goals}
    charter, changed = charters.sign_draft(signing, target, draft)
    outcome = "is now in effect" if changed else "already matches the draft"
    lines = [f"charter {charter.version} of {'the network' if target == '*' else target} {outcome}"]
    if changed:
        lines.append("peers apply the new charter from their next tick")
        new_ids = [
            goal.id for goal in charter.goals if goal.state == "active" and goal not in earlier
        ]
        lines += (f"{id}: {hint}" for id, hint in _describe_routing(signing, new_ids).items())
    return Result({"scope": target, "version": charter.version, "changed": changed}, lines)


def read_draft(file: str, scope: str | None) -> CharterDraft:
    """Parse a charter's draft, or raise `UsageError`, also if it names another scope."""
    draft = parse_draft(read_source(file, limits.steward_bytes_max), file)
    if scope and draft.scope not in (None, scope):
        raise UsageError(
            f"the draft is for {draft.scope}, but --scope is {scope}; change one of them"
        )
    return draft


def _check_entry(noun: str, id: str, text: str) -> None:
    """Raise `UsageError` unless a new goal or value has a valid id and a text."""
    if not text and " " in id:
        raise UsageError(
            f"a {noun} needs a short name before its text: `peer charter {noun} add ID TEXT`"
        )
    validate_goal_id(id, noun)
    if not text.strip():
        raise UsageError(f"the {noun}'s text is empty; describe the {noun}")


def _describe_routing(signing: SigningSession, ids: Sequence[str]) -> dict[str, str]:
    """Say which agent each new goal wakes, as far as this machine knows."""
    if not any(member.host and member.active for member in load_admitted_roster(signing).members):
        return dict.fromkeys(ids, "to have an agent work on goals: peer agent add NAME DIR --lead")
    return describe_goal_routing(signing, ids) if ids else {}


def _describe_goal(charter: Charter, id: str) -> Row:
    goal = next(goal for goal in charter.goals if goal.id == id)
    fields: Row = {"goal": goal.id, "text": goal.text, "state": goal.state}
    return fields | {"reason": goal.reason} if goal.reason else fields


def _report(
    charter: Charter, fields: Row, outcome: str, *, changed: bool, hint: str = ""
) -> Result[Row]:
    def format_lines() -> Iterator[str]:
        id = output.bold(fields.get("goal") or fields["value"])
        scope = "the network" if charter.scope == "*" else charter.scope
        yield f"{id} {outcome}, by charter {charter.version} of {scope}"
        if changed:
            yield "peers see the change at their next tick"
        if changed and hint:
            yield hint

    version = {"scope": charter.scope, "charter": charter.version, "changed": changed}
    return Result(fields | version, format_lines())
