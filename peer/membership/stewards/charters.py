"""List the effective charters, and build and sign new versions of them.

A new version is always based on the newest one in the shared folder or the steward's archive. A
goal id is never reused for a different goal, because requests refer to goals by id.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.signing import SigningSession
from peer.trust.governance.goals import parse_value
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import (
    CHARTER,
    Charter,
    Goal,
    SquadSkill,
)
from soma_protocol.governance.effective import build_policy
from soma_protocol.governance.texts import is_unreadable
from soma_protocol.governance.verify import StewardDocument, has_unknown_fields
from soma_protocol.names import describe_scope

# Signatures, boxes and the head need up to 64 KiB, and encrypted texts grow by a third.
_MAX_CHARTER_BYTES = (limits.steward_bytes_max - 64 * 1024) * 3 // 4


def list_charters(catalog: DocumentCatalog) -> list[Charter]:
    """Return the effective charters in a catalog, broadest scope first."""
    newest = catalog.effective.newest.items()
    bodies = [catalog.documents[digest].body for (type_, _), digest in newest if type_ == CHARTER]
    return list(build_policy([body for body in bodies if isinstance(body, Charter)]).charters)


def build_next_charter(
    signing: SigningSession, scope: str, sections: Mapping[str, Any], base: StewardDocument | None
) -> Charter:
    """Build the unsigned charter version that follows `base`.

    Args:
        signing: The steward's session.
        scope: The scope that the charter applies to.
        sections: The goals, values, policy and budgets. Unless they also
            include `skills`, those of `base` are kept.
        base: The current charter, or None for the first one of this scope.

    Raises:
        UsageError: The charter is too large.
    """
    version, prev = signing.get_next_version(base)
    skills = base.body.skills if base and isinstance(base.body, Charter) else None
    sections = {"skills": skills, **sections}
    body = Charter(
        network=signing.identity.network,
        scope=scope,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        **sections,
    )
    size = len(canonical.encode(wire.dump(body)))
    if size > _MAX_CHARTER_BYTES:
        raise UsageError(
            f"the charter has {size} bytes but the limit is {_MAX_CHARTER_BYTES}; shorten its texts"
        )
    return body


def get_base_charter(
    signing: SigningSession, scope: str, *, is_replaced: bool = False
) -> StewardDocument | None:
    """Return the charter on which the next version of a scope is based, or None if it has none.

    Args:
        signing: The steward's session.
        scope: The scope that the charter applies to.
        is_replaced: Whether the next version may drop texts that the steward cannot read.

    Raises:
        UsageError: The charter has fields that this release does not know, or is unreadable.
    """
    catalog = signing.load_readable_catalog()
    base = signing.get_base_document(catalog, CHARTER, scope)
    if base is None:
        return None
    if has_unknown_fields(base):
        raise UsageError(
            "the charter was written by a newer release; upgrade soma-network before changing it"
        )
    if is_unreadable(base.body) and not is_replaced:
        raise UsageError(
            "you have no key to the charter's goals, values and skills",
            "wait until a bridge has synced, or replace them all with `peer charter sign FILE` and "
            "a file without `replaces`",
        )
    return base


def sign_draft(signing: SigningSession, scope: str, draft: CharterDraft) -> tuple[Charter, bool]:
    """Sign a draft as the next charter version, unless it changes nothing.

    Args:
        signing: The steward's session.
        scope: The scope that the charter applies to.
        draft: The new content.

    Returns:
        The effective charter, and whether it changed.
    """
    base = get_base_charter(signing, scope, is_replaced=draft.replaces is None)
    return _sign_if_changed(signing, scope, draft, base)


def _sign_if_changed(
    signing: SigningSession, scope: str, draft: CharterDraft, base: StewardDocument | None
) -> tuple[Charter, bool]:
    """Sign a draft if it differs from `base`; return the charter and whether it changed."""
    body = build_charter_from_draft(signing, scope, draft, base)
    if body is None:
        signing.restore_missing()
        assert base is not None
        assert isinstance(base.body, Charter)
        return base.body, False
    signing.sign(body)
    return body, True


def build_charter_from_draft(
    signing: SigningSession, scope: str, draft: CharterDraft, base: StewardDocument | None
) -> Charter | None:
    """Build the next charter version from a draft, or return None if nothing would change.

    Args:
        signing: The steward's session.
        scope: The scope that the charter applies to.
        draft: The new content.
        base: The current charter, or None if the scope has none.

    Raises:
        UsageError: The draft is based on another version and would undo later changes.
    """
    body = build_next_charter(signing, scope, draft.sections, base)
    if base is not None and _get_sections(base) == draft.sections and not is_unreadable(base.body):
        return None
    number = base.number if base else 0
    if draft.replaces is not None and draft.replaces != number:
        raise UsageError(
            f"the draft is based on version {draft.replaces}, but the newest is version {number}; "
            "start again from `peer charter show --toml`, or merge the changes and set replaces "
            f"= {number}"
        )
    return body


def make_empty_charter(scope: str) -> Charter:
    """Return an unsigned version 0 placeholder for a scope that has no charter yet."""
    return Charter(network="", scope=scope, version=0, at=0)


def _get_sections(base: StewardDocument) -> dict[str, Any]:
    """Return the editable sections of a signed charter."""
    assert isinstance(base.body, Charter)
    return {name: getattr(base.body, name) for name in CharterDraft().sections}


def add_goal(signing: SigningSession, scope: str, goal_id: str, text: str) -> tuple[Charter, bool]:
    """Sign a charter that adds a goal, or reactivates a retired one.

    Args:
        signing: The steward's session.
        scope: The scope of the charter.
        goal_id: The id by which agents refer to the goal.
        text: The description of the goal.

    Returns:
        The effective charter, and whether it changed.

    Raises:
        UsageError: The id belongs to a different goal, or the charter has too many goals.
    """
    base = get_base_charter(signing, scope)
    goals = _get_goals(base)
    existing = next((goal for goal in goals if goal.id == goal_id), None)
    if existing is not None and existing.text != text:
        raise UsageError(
            f"the id {goal_id} already belongs to the {existing.state} goal "
            f"{' '.join(existing.text.split())[:80]!r}; choose another id, because requests "
            "refer to goals by id"
        )
    if existing is None and len(goals) >= limits.goals_max:
        raise UsageError(
            f"a charter can have at most {limits.goals_max} goals, including retired ones; remove "
            "some with `peer charter show --toml` and `peer charter sign`"
        )
    goal = Goal(id=goal_id, text=text)
    changed = tuple(goal if other.id == goal_id else other for other in goals)
    return _sign_goals(signing, scope, base, changed if existing else (*goals, goal))


def retire_goal(
    signing: SigningSession, scope: str, goal_id: str, reason: str
) -> tuple[Charter, bool]:
    """Sign a charter that marks a goal as retired.

    Args:
        signing: The steward's session.
        scope: The scope of the charter.
        goal_id: The goal to retire.
        reason: Why it is retired. If empty, an earlier reason is kept.

    Returns:
        The effective charter, and whether it changed.

    Raises:
        NotFoundError: The charter has no such goal.
    """
    base = get_base_charter(signing, scope)
    goals = _get_goals(base)
    existing = next((goal for goal in goals if goal.id == goal_id), None)
    if existing is None:
        scope_name = describe_scope(scope)
        raise NotFoundError(
            f"the charter of {scope_name} has no goal {goal_id}; list the goals with `peer "
            "charter show`"
        )
    retired = replace(existing, state="retired", reason=reason or existing.reason)
    changed = tuple(retired if other.id == goal_id else other for other in goals)
    return _sign_goals(signing, scope, base, changed)


def set_value(
    signing: SigningSession, scope: str, value_id: str, text: str | None
) -> tuple[Charter, bool]:
    """Sign a charter that adds a value, replaces its text or removes it.

    Args:
        signing: The steward's session.
        scope: The scope of the charter.
        value_id: The value's id. The charter stores the line `ID: TEXT`.
        text: The description of the value, or None to remove it.

    Returns:
        The effective charter, and whether it changed.

    Raises:
        UsageError: The line is too long, or the charter has too many values.
    """
    base = get_base_charter(signing, scope)
    sections = _get_sections(base) if base else {}
    wanted = [] if text is None else [f"{value_id}: {text}"]
    values = [*sections.get("values", ())]
    indexes = [index for index, line in enumerate(values) if parse_value(line)[0] == value_id]
    values = [line for index, line in enumerate(values) if index not in indexes]
    position = indexes[0] if indexes else len(values)
    values[position:position] = wanted
    if any(len(line) > limits.line_chars_max for line in wanted):
        raise UsageError(
            f"a value and its id can have at most {limits.line_chars_max} characters", "shorten it"
        )
    if len(values) > limits.goals_max:
        raise UsageError(
            f"a charter can have at most {limits.goals_max} values",
            "remove one with `peer charter value retire ID`",
        )

    sections["values"] = tuple(values)
    return _sign_if_changed(signing, scope, CharterDraft(**sections), base)


def require_value(signing: SigningSession, scope: str, value_id: str) -> None:
    """Raise `NotFoundError` unless the effective charter of a scope has a value with this id."""
    effective = signing.load_readable_catalog().get_effective(CHARTER, scope)
    values = effective.body.values if effective and isinstance(effective.body, Charter) else ()
    if not any(parse_value(line)[0] == value_id for line in values):
        raise NotFoundError(
            f"the charter of {describe_scope(scope)} has no value {value_id}",
            "list the values with `peer charter show`",
        )


def sign_skills(
    signing: SigningSession, base: StewardDocument | None, skills: Sequence[SquadSkill]
) -> bool:
    """Sign a charter for the steward's cluster with these skills; return whether they changed.

    Args:
        signing: The steward's session.
        base: The result of `get_base_charter` for that cluster.
        skills: The skills of all of its squads.
    """
    scope = signing.identity.cluster
    ordered = tuple(sorted(skills, key=lambda skill: (skill.squad, skill.name))) or None
    if base is None and ordered is None:
        return False
    if base is not None and isinstance(base.body, Charter) and base.body.skills == ordered:
        signing.restore_missing()
        return False
    sections = (_get_sections(base) if base else {}) | {"skills": ordered}
    signing.sign(build_next_charter(signing, scope, sections, base))
    return True


def _get_goals(base: StewardDocument | None) -> tuple[Goal, ...]:
    """Return a charter's goals, or none if there is no charter."""
    if base is None:
        return ()
    assert isinstance(base.body, Charter)
    return base.body.goals


def _sign_goals(
    signing: SigningSession, scope: str, base: StewardDocument | None, goals: tuple[Goal, ...]
) -> tuple[Charter, bool]:
    """Sign a charter with these goals."""
    sections = _get_sections(base) if base else {}
    sections["goals"] = goals
    return _sign_if_changed(signing, scope, CharterDraft(**sections), base)
