"""What the stewards want, as a home knows it: charters in force, their goals, what serves none.

Rules: a goal is in force for whoever its charter speaks for, so what somebody announces is measured
by the goals for its author, not by those for its reader. What was flagged because it served none
may serve one now: then that is over. The shared folder is not touched.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from peer.core.context import Context
from peer.governance import authorization
from peer.storage import Home
from peer.storage.messages import StoredMessage
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import CHARTER, Charter, scope_contains
from soma_protocol.governance.effective import EffectiveDocuments, GoalWarning, Policy, build_policy
from soma_protocol.messages import Announcement, load_stored_item


def load_effective_charters(
    home: Home, network: str, address: str | None = None
) -> tuple[Charter, ...]:
    """The charters in force that a home holds, widest first; only those that speak for `address`.

    Without one: all of every scope.
    """
    ruling = authorization.load_effective_documents(home, network)
    found = home.documents.get_derived("charters", lambda: _parse_charters(home, ruling))
    if address is None:
        return found
    return tuple(one for one in found if scope_contains(one.scope, address))


def load_policy(home: Home, network: str, address: str) -> Policy:
    """What holds for a peer, as far as this home knows."""
    return Policy(load_effective_charters(home, network, address))


def _parse_charters(home: Home, effective: EffectiveDocuments) -> tuple[Charter, ...]:
    found = [
        home.documents.get(digest)
        for (type_, _), digest in effective.newest.items()
        if type_ == CHARTER
    ]
    bodies = [
        authorization.parse_stored_body(Charter, stored.data)
        for stored in found
        if stored is not None
    ]
    return build_policy(bodies).charters


def list_goals(
    charters: Iterable[Charter], *, include_inactive: bool = False
) -> list[dict[str, Any]]:
    """The goals of charters as JSON has them, active ones only unless `everything`.

    Of goals of one id the widest charter says what it is, for everybody it speaks for.
    """
    rows: list[dict[str, Any]] = []
    for charter in build_policy(list(charters)).charters:
        for goal in charter.goals:
            row: dict[str, Any] = {"id": goal.id, "text": goal.text, "scope": charter.scope}
            if include_inactive:
                rows.append(row | {"state": goal.state, "because": goal.because})
            elif goal.state == "active" and not _is_overridden(rows, row):
                rows.append(row)
    return rows


def _is_overridden(rows: list[dict[str, Any]], row: dict[str, Any]) -> bool:
    return any(
        one["id"] == row["id"] and scope_contains(one["scope"], row["scope"]) for one in rows
    )


def unflag_announcements(peer: Context) -> None:
    """Resolve what was said of announcements that the goals in force explain."""
    charters = load_effective_charters(peer.home, peer.identity.network)
    ids = " ".join(f"{row['scope']}/{row['id']}" for row in list_goals(charters))
    if ids == (peer.home.state.get_text("goals") or ""):
        return
    now = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        for concern in peer.home.notices.list_open():
            message = _find_announcement(peer, concern.key)
            if message is not None and not _evaluate_announcement(peer, message):
                peer.home.notices.resolve(concern.key, now)
        peer.home.state.put("goals", ids)


def _find_announcement(peer: Context, key: str) -> StoredMessage | None:
    """The announcement that a concern is about, where it is about one."""
    if not key.startswith("item:"):
        return None
    try:
        message = peer.home.messages.get(key.rpartition(":")[2])
    except NotFoundError:
        return None  # its time at home is over
    if message.kind != Announcement.kind or not message.understood or message.state == "erased":
        return None
    return message


def _evaluate_announcement(peer: Context, message: StoredMessage) -> GoalWarning | None:
    """What is odd about it by the goals in force for its author."""
    body = load_stored_item(message.data, understood=True).body
    assert isinstance(body, Announcement)
    return load_policy(peer.home, peer.identity.network, message.author).check_goals(body.serves)
