"""What the stewards want, as a home knows it: charters in force, their goals, what serves none.

Rules: a goal is in force for whoever its charter speaks for, so what somebody announces is measured
by the goals for its author, not by those for its reader. What was flagged because it served none
may serve one now: then that is over. The shared folder is not touched.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from peer.core.context import Context
from peer.governance import in_force
from peer.storage import Home
from peer.storage.messages import Message
from protocol.errors import NotFoundError
from protocol.governance.documents import CHARTER, Charter, contains
from protocol.governance.in_force import Flag, Policy, Ruling, policy_of
from protocol.messages import Announcement, stored_item


def charters_in_force(home: Home, network: str, address: str | None = None) -> tuple[Charter, ...]:
    """The charters in force that a home holds, widest first; only those that speak for `address`.

    Without one: all of every scope.
    """
    ruling = in_force.ruling(home, network)
    found = home.documents.derived("charters", lambda: _parsed(home, ruling))
    if address is None:
        return found
    return tuple(one for one in found if contains(one.scope, address))


def policy_for(home: Home, network: str, address: str) -> Policy:
    """What holds for a peer, as far as this home knows."""
    return Policy(charters_in_force(home, network, address))


def _parsed(home: Home, ruling: Ruling) -> tuple[Charter, ...]:
    found = [
        home.documents.get(digest)
        for (type_, _), digest in ruling.newest.items()
        if type_ == CHARTER
    ]
    bodies = [in_force.body_of(Charter, stored.data) for stored in found if stored is not None]
    return policy_of(bodies).charters


def goal_rows(charters: Iterable[Charter], *, everything: bool = False) -> list[dict[str, Any]]:
    """The goals of charters as JSON has them, active ones only unless `everything`.

    Of goals of one id the widest charter says what it is, for everybody it speaks for.
    """
    rows: list[dict[str, Any]] = []
    for charter in policy_of(list(charters)).charters:
        for goal in charter.goals:
            row: dict[str, Any] = {"id": goal.id, "text": goal.text, "scope": charter.scope}
            if everything:
                rows.append(row | {"state": goal.state, "because": goal.because})
            elif goal.state == "active" and not _is_said(rows, row):
                rows.append(row)
    return rows


def _is_said(rows: list[dict[str, Any]], row: dict[str, Any]) -> bool:
    return any(one["id"] == row["id"] and contains(one["scope"], row["scope"]) for one in rows)


def unflag_announcements(peer: Context) -> None:
    """Resolve what was said of announcements that the goals in force explain."""
    charters = charters_in_force(peer.home, peer.identity.network)
    ids = " ".join(f"{row['scope']}/{row['id']}" for row in goal_rows(charters))
    if ids == (peer.home.state.text("goals") or ""):
        return
    now = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        for concern in peer.home.concerns.all():
            message = _announcement(peer, concern.key)
            if message is not None and not _flag(peer, message):
                peer.home.concerns.resolve(concern.key, now)
        peer.home.state.put("goals", ids)


def _announcement(peer: Context, key: str) -> Message | None:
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


def _flag(peer: Context, message: Message) -> Flag | None:
    """What is odd about it by the goals in force for its author."""
    body = stored_item(message.data, understood=True).body
    assert isinstance(body, Announcement)
    return policy_for(peer.home, peer.identity.network, message.author).flag(body.serves)
