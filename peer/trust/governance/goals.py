"""Look up effective charters and goals, and re-check announcements that served no goal.

A goal applies to the peers within its charter's scope. An announcement is therefore checked against
its author's goals, not the recipient's. If a flagged announcement serves a goal that was added
later, its problem is resolved. This module never accesses the shared folder.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from peer.kernel.base.effective_documents import (
    load_effective_documents,
    parse_readable_body,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.item_kinds import load_stored_item
from peer.kernel.storage import Home, state_keys
from peer.kernel.storage.mail.messages import StoredMessage
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import CHARTER, Charter, scope_contains
from soma_protocol.governance.effective import EffectiveDocuments, GoalWarning, Policy, build_policy
from soma_protocol.messages import Announcement


def load_effective_charters(
    home: Home, network: str, address: str | None = None
) -> tuple[Charter, ...]:
    """Return the effective charters stored in a home, broadest scope first.

    Args:
        home: The home that stores the documents.
        network: The network id.
        address: If given, return only the charters that apply to this peer.
    """
    effective = load_effective_documents(home, network)
    charters = home.documents.get_derived("charters", lambda: _parse_charters(home, effective))
    if address is None:
        return charters
    return tuple(charter for charter in charters if scope_contains(charter.scope, address))


def load_policy(home: Home, network: str, address: str) -> Policy:
    """Return the policy that applies to a peer, based on the charters stored in a home.

    Args:
        home: The home that stores the documents.
        network: The network id.
        address: The full address of any peer, not necessarily the local one.
    """
    return Policy(load_effective_charters(home, network, address))


def _parse_charters(home: Home, effective: EffectiveDocuments) -> tuple[Charter, ...]:
    """Parse every effective charter and sort them by scope, broadest first."""
    documents = [
        home.documents.get(digest)
        for (type_, _), digest in effective.newest.items()
        if type_ == CHARTER
    ]
    bodies = [parse_readable_body(Charter, stored) for stored in documents if stored is not None]
    return build_policy(bodies).charters


def list_goals(charters: Iterable[Charter]) -> list[dict[str, Any]]:
    """Return the active goals of some charters as JSON rows with `id`, `text` and `scope`.

    If nested scopes use the same goal id, the broadest charter defines the goal.
    """
    rows: list[dict[str, Any]] = []
    for charter in build_policy(list(charters)).charters:
        for goal in charter.goals:
            row: dict[str, Any] = {"id": goal.id, "text": goal.text, "scope": charter.scope}
            if goal.state == "active" and not _is_overridden(rows, row):
                rows.append(row)
    return rows


def _is_overridden(rows: list[dict[str, Any]], row: dict[str, Any]) -> bool:
    """Return whether a charter with an enclosing scope already defines this goal id."""
    return any(
        broader["id"] == row["id"] and scope_contains(broader["scope"], row["scope"])
        for broader in rows
    )


def parse_value(line: str) -> tuple[str, str]:
    """Split a charter's value into its id and its text. The id is "" unless it is `ID: TEXT`."""
    match = re.fullmatch(r"([a-z0-9][a-z0-9._/-]*): (.+)", line)
    return (match[1], match[2]) if match else ("", line)


def list_values(charters: Iterable[Charter]) -> list[dict[str, Any]]:
    """Return the values of some charters as JSON rows with `id`, `text` and `scope`."""
    return [
        {"id": value_id, "text": text, "scope": charter.scope}
        for charter in build_policy(list(charters)).charters
        for value_id, text in map(parse_value, charter.values)
    ]


def unflag_announcements(peer: LocalPeer) -> None:
    """Clear the "serves no goal" warning of each work announcement that now serves a goal."""
    charters = load_effective_charters(peer.home, peer.identity.network)
    goal_ids = " ".join(f"{row['scope']}/{row['id']}" for row in list_goals(charters))
    if goal_ids == (peer.home.state.get(state_keys.GOAL_IDS) or ""):
        return
    now = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        for problem in peer.home.problems.list_open("message"):
            message = _find_announcement(peer, problem.subject)
            if message is not None and not _evaluate_announcement(peer, message):
                peer.home.problems.resolve("message", now, problem.subject, problem.author)
        peer.home.state.put(state_keys.GOAL_IDS, goal_ids)


def _find_announcement(peer: LocalPeer, item_id: str) -> StoredMessage | None:
    """Return the item with this id if it is a readable announcement."""
    try:
        message = peer.home.messages.get(item_id)
    except NotFoundError:
        return None  # The message has expired from the home.
    if message.kind != Announcement.kind or not message.understood or message.state == "erased":
        return None
    return message


def _evaluate_announcement(peer: LocalPeer, message: StoredMessage) -> GoalWarning | None:
    """Check an announcement against its author's goals and return the warning, if any."""
    body = load_stored_item(message.data, understood=True).body
    assert isinstance(body, Announcement)
    return load_policy(peer.home, peer.identity.network, message.author).check_goals(body.goals)
