"""Charters as a steward sees them: which are in force, and the next version of one.

Rules: a new version is made over the newest that share and home show, or not at all; an id that a
goal had is never given to another one, because announcements name goals by their ids.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from peer.stewards.catalog import DocumentCatalog
from peer.stewards.charter_toml import CharterDraft
from peer.stewards.describe import describe_document
from peer.stewards.signing import SigningSession, get_pending_draft
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import CHARTER, Charter, Goal
from soma_protocol.governance.effective import build_policy
from soma_protocol.governance.verify import StewardDocument, has_unknown_fields
from soma_protocol.names import describe_scope

_MAX_SIGNATURES_BYTES = 64 * 1024  # what signatures and the head may add to what is signed


def list_charters(catalog: DocumentCatalog) -> list[Charter]:
    """The charters in force that a steward knows, widest first."""
    newest = catalog.effective.newest.items()
    bodies = [catalog.documents[digest].body for (type_, _), digest in newest if type_ == CHARTER]
    return list(build_policy([body for body in bodies if isinstance(body, Charter)]).charters)


def read_charters(signing: SigningSession) -> list[Charter]:
    """The charters in force as the shared folder shows them and the steward remembers them."""
    return list_charters(signing.load_catalog())


def build_next_charter(
    signing: SigningSession, scope: str, sections: Mapping[str, Any], base: StewardDocument | None
) -> Charter:
    """The charter that follows `base` (None: the first of its scope), and says these parts."""
    version, prev = signing.get_next_version(base)
    body = Charter(
        network=signing.identity.network,
        scope=scope,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        **sections,
    )
    size = len(canonical.encode(wire.dump(body)))
    if size > limits.steward_bytes_max - _MAX_SIGNATURES_BYTES:
        raise UsageError(
            f"the charter would have {size} bytes; a charter has at most"
            f" {limits.steward_bytes_max - _MAX_SIGNATURES_BYTES}: shorten its texts"
        )
    return body


def get_base_charter(signing: SigningSession, scope: str) -> StewardDocument | None:
    """The charter of a scope that the next version is made over.

    It says what this steward signed already, where that waits for others.
    """
    known = signing.load_catalog()
    found = signing.get_base_document(known, CHARTER, scope)
    if found is None:
        return None
    if has_unknown_fields(found):
        raise UsageError("a newer version wrote the charter; upgrade soma-network before you sign")
    return replace(found, body=get_pending_draft(signing, known, found))


def sign_draft(signing: SigningSession, scope: str, draft: CharterDraft) -> tuple[Charter, bool]:
    """Sign what a draft says as the next version; (charter in force, whether it changed)."""
    return _sign_if_changed(
        signing, scope, draft, get_base_charter(signing, scope), lambda charter: False
    )


def _sign_if_changed(
    signing: SigningSession,
    scope: str,
    draft: CharterDraft,
    base: StewardDocument | None,
    is_satisfied_by: Callable[[Charter], bool],
) -> tuple[Charter, bool]:
    """`is_in`: whether another charter says what is asked for, although not all of the draft."""
    body = build_charter_from_draft(signing, scope, draft, base)
    if body is None:
        signing.restore_missing()
        assert base is not None
        in_force = signing.load_catalog().documents[base.digest].body
        assert isinstance(base.body, Charter)
        assert isinstance(in_force, Charter)
        if in_force != base.body and not is_satisfied_by(in_force):
            raise signing.make_waiting_error(base.body)
        return in_force, False
    signing.sign(body)
    return body, True


def build_charter_from_draft(
    signing: SigningSession, scope: str, draft: CharterDraft, base: StewardDocument | None
) -> Charter | None:
    """The next version by a draft; None where the newest says it already.

    UsageError where the draft was made from another version: it would take back what was signed
    since.
    """
    body = build_next_charter(signing, scope, draft.sections, base)
    if base is not None and _get_sections(base) == draft.sections:
        return None
    number = base.number if base else 0
    if draft.replaces is not None and draft.replaces != number:
        raise UsageError(
            f"the draft was made from version {draft.replaces}, and version {number} is the newest;"
            " make a new one with `peer charter show --toml`, or see what both say, and write"
            f" replaces = {number}"
        )
    return body


def make_empty_charter(scope: str) -> Charter:
    """What stands for the charter of a scope that has none yet: version 0, which nobody signs."""
    return Charter(network="", scope=scope, version=0, at=0)


def compare_charters(
    draft: CharterDraft, current: Charter | None, network: str, scope: str
) -> dict[str, Any]:
    """What signing a draft would change, as `peer charter diff --json` has it."""
    before = current or make_empty_charter(scope)
    body = Charter(network=network, scope=scope, version=before.version + 1, at=0, **draft.sections)
    return {
        "scope": scope,
        "version": body.version,
        "changed": current is None
        or any(getattr(current, n) != v for n, v in draft.sections.items()),
        "stale": draft.replaces not in (None, before.version),
        "lines": describe_document(body, current),
    }


def _get_sections(base: StewardDocument) -> dict[str, Any]:
    assert isinstance(base.body, Charter)
    return {name: getattr(base.body, name) for name in CharterDraft().sections}


def add_goal(signing: SigningSession, scope: str, goal_id: str, text: str) -> tuple[Charter, bool]:
    """Put a goal in force, a new one or one that was retired; (charter in force, whether changed).

    UsageError where the id stands, or stood, for another goal.
    """
    base = get_base_charter(signing, scope)
    goals = _get_goals(base)
    known = next((goal for goal in goals if goal.id == goal_id), None)
    if known is not None and known.text != text:
        raise UsageError(
            f"{goal_id} is the goal {' '.join(known.text.split())[:80]!r} ({known.state}); choose"
            " another id, because announcements name goals by their ids"
        )
    if known is None and len(goals) >= limits.goals_max:
        raise UsageError(
            f"a charter has at most {limits.goals_max} goals, retired ones included; take those out"
            " that are over with `peer charter show --toml` and `peer charter sign`"
        )
    goal = Goal(id=goal_id, text=text)
    changed = tuple(goal if one.id == goal_id else one for one in goals)
    return _sign_goals(signing, scope, base, changed if known else (*goals, goal), goal)


def retire_goal(
    signing: SigningSession, scope: str, goal_id: str, reason: str
) -> tuple[Charter, bool]:
    """Say that a goal is over; NotFoundError where the charter of the scope has none of this id."""
    base = get_base_charter(signing, scope)
    goals = _get_goals(base)
    known = next((goal for goal in goals if goal.id == goal_id), None)
    if known is None:
        whose = describe_scope(scope)
        raise NotFoundError(
            f"no goal {goal_id} in the charter of {whose}; `peer goal list` names them"
        )
    over = replace(known, state="retired", because=reason or known.because)
    changed = tuple(over if one.id == goal_id else one for one in goals)
    return _sign_goals(signing, scope, base, changed, over)


def _get_goals(base: StewardDocument | None) -> tuple[Goal, ...]:
    if base is None:
        return ()
    assert isinstance(base.body, Charter)
    return base.body.goals


def _sign_goals(
    signing: SigningSession,
    scope: str,
    base: StewardDocument | None,
    goals: tuple[Goal, ...],
    goal: Goal,
) -> tuple[Charter, bool]:
    draft = CharterDraft(**((_get_sections(base) if base else {}) | {"goals": goals}))
    return _sign_if_changed(signing, scope, draft, base, lambda charter: goal in charter.goals)
