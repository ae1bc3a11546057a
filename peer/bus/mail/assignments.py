"""Store the questions whose recipient, or whose time, the requester's machine decides later.

Such a question is stored as an item in the state `unassigned`, together with an *assignment*. An
item's id does not depend on its recipient, so the request keeps its id with any assignee.
`peer.agents.assignments.steps` has the rules.

The table also has the assignments that other peers have listed here: their offers, and those of the
user's other machines. A row without a requester is a task's wait; see `peer.agents.requests.waits`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Literal

from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Store, make_placeholders
from peer.home.text import truncate
from peer.trust.governance.squads import list_memberships
from peer.trust.policy import Action, build_classifier
from soma_protocol import limits
from soma_protocol.messages import AssignmentState, Body, Item, Question
from soma_protocol.page import ALL
from soma_protocol.records import NamedTuple, record, replace

UNASSIGNED = "unassigned"  # The state of the item while the question has no assignee.
FINISHED_STATES = ("done", "failed", "cancelled")


class Dependency(NamedTuple):
    """A request or a task that other work awaits; see `peer.agents.assignments.dependencies`.

    Attributes:
        id: Its full id.
        agent: The full address of the holder that reports on it, or "" if none does.
        state: `answered`, the way in which it has ended otherwise, or "" while it is open.
        report: The agent's last report, or "".
        replies: The ids of the messages that have its answer.
        watched: The address and epoch of the agent when it was asked for reports, or "".
        follow_up: The id of the local peer's latest reply in that request by then, or "".
    """

    id: str
    agent: str = ""
    state: str = ""
    report: str = ""
    replies: tuple[str, ...] = ()
    watched: str = ""
    follow_up: str = ""
    kind: Literal["request", "task"] = "request"

    @property
    def name(self) -> str:
        """Its kind and the start of its id."""
        return f"{self.kind} {self.id[:8]}"


@record
class Terms:
    """The conditions under which a question is sent.

    Attributes:
        target: The name of a squad, `all`, or the full address of one peer.
        after: The requests that must be answered first.
        is_offer: Whether it goes to the first member that claims it.
    """

    target: str
    after: tuple[Dependency, ...] = ()
    is_offer: bool = False

    @property
    def after_ids(self) -> tuple[str, ...]:
        """The ids of the requests in `after`."""
        return tuple(each.id for each in self.after)

    def name_dependencies(self, questions: Sequence[Body]) -> list[Body]:
        """Return some questions with `after`, so that their recipient waits for the answers."""
        return [replace(question, after=self.after_ids or None) for question in questions]


class Assignment(NamedTuple):
    """The progress of one question towards its recipient. Times are wall-clock milliseconds.

    Attributes:
        id: The id of the question, and of its request.
        requester: The full address of the question's author.
        target: As in `Terms`, like `after` and `is_offer`.
        text: The start of the question.
        assignee: The full address of the peer that has the question, or "".
        is_movable: Whether it may still be recalled from its assignee.
        tried: The full addresses of the members that have given it back, separated by spaces.
        reason: Why it is queued, stalled or has failed. It quotes no other peer.
        watched: The address and epoch of the peer that was asked for its next report, or "".
        listed_to: The full addresses of the peers that have a listing, separated by spaces.
        is_claimed: For another peer's offer, whether the local peer has claimed it.
        epoch: The requester's epoch when it submitted or retried the question.
    """

    id: str
    requester: str
    target: str
    state: AssignmentState
    text: str
    added_at: int
    updated_at: int
    priority: int = 2
    goal: str = ""
    parent: str = ""
    after: tuple[Dependency, ...] = ()
    is_offer: bool = False
    assignee: str = ""
    is_movable: bool = False
    tried: str = ""
    reason: str = ""
    watched: str = ""
    listed_to: str = ""
    is_claimed: bool = False
    epoch: str = ""

    @property
    def is_finished(self) -> bool:
        """Whether it is done, has failed or is cancelled."""
        return self.state in FINISHED_STATES

    @property
    def awaited_ids(self) -> tuple[str, ...]:
        """The ids of the requests in `after` that are not answered."""
        return tuple(each.id for each in self.after if each.state != "answered")

    @property
    def is_for_group(self) -> bool:
        """Whether its target is a squad or `all`."""
        return "@" not in self.target


_COLUMNS = ", ".join(Assignment._fields)


def _parse_row(row: Sequence[Any]) -> Assignment:
    """Return a stored row. One from a copy may raise `TypeError` or `ValueError`."""
    stored: Any = Assignment(*row)
    after = [Dependency(**fields) for fields in json.loads(stored.after)]
    after = [each._replace(id=str(each.id), replies=tuple(each.replies)) for each in after]
    return Assignment(*row)._replace(after=tuple(after))


class AssignmentStore(Store):
    """The table `assignment`. Writes require a transaction."""

    def save(self, assignment: Assignment) -> None:
        """Store an assignment, replacing the one with its id."""
        after: Any = json.dumps([each._asdict() for each in assignment.after])
        updates = ", ".join(f"{name} = excluded.{name}" for name in Assignment._fields[1:])
        self._db.write(
            f"INSERT INTO assignment ({_COLUMNS}) VALUES ({make_placeholders(assignment)})"
            f" ON CONFLICT (id) DO UPDATE SET {updates}",
            *assignment._replace(after=after),
        )

    def find(self, request_id: str) -> Assignment | None:
        """Return the assignment of the request with a full id, or None."""
        return next(iter(self._select("id = ?", request_id)), None)

    def list_matching(self, prefix: str) -> list[Assignment]:
        """Return the assignments whose ids have a prefix."""
        return self._select("id BETWEEN ? AND ?", prefix, f"{prefix}\x7f")

    def list_unsettled(self) -> list[Assignment]:
        """Return the open and the failed assignments of all requesters, oldest first."""
        return self._select("state NOT IN ('done', 'cancelled')")

    def list_open(self) -> list[Assignment]:
        """Return the same as `list_unsettled`, without the failed ones."""
        return [entry for entry in self.list_unsettled() if not entry.is_finished]

    def list_all(self) -> list[Assignment]:
        """Return the assignments in any state, oldest first."""
        return self._select("1")

    def _select(self, condition: str, *values: object) -> list[Assignment]:
        sql = f"SELECT {_COLUMNS} FROM assignment WHERE {condition} ORDER BY added_at, rowid"
        return [_parse_row(row) for row in self._db.read(sql, *values)]

    def prune(self, before_ms: int) -> None:
        """Delete the assignments that were done or cancelled before a wall-clock time."""
        sql = "DELETE FROM assignment WHERE state IN ('done', 'cancelled') AND updated_at < ?"
        self._db.write(sql, before_ms)

    def readdress(self, item_id: str, audience: str, state: str) -> None:
        """Take a local question out of any page, and give it an audience and an item's state."""
        self._db.write(
            "UPDATE item SET audience = ?, state = ?, epoch = NULL, seq = NULL, position = NULL,"
            " processed_at = NULL WHERE id = ? AND is_local = 1"
            " AND state NOT IN ('cancelled', 'erased')",
            audience,
            state,
            item_id,
        )


def normalize(assignment: Assignment) -> Assignment:
    """Give each field of a row from a copy its type, or raise `TypeError` or `ValueError`."""
    types: list[Any] = [type(each) for each in Assignment("", "", "", "queued", "", 0, 0)]
    return Assignment(*(kind(value) for kind, value in zip(types, assignment, strict=True)))


def get_target_address(peer: LocalPeer, target: str) -> str:
    """Return the audience under which a question for a target is stored until it is assigned."""
    return target if "@" in target else f"{target}@{peer.identity.cluster}"


def store_unassigned(peer: LocalPeer, items: Sequence[Item], terms: Terms) -> None:
    """Store the local peer's questions without sending them. Requires a transaction."""
    target = terms.target
    now_ms = peer.clock.wall_ms()
    peer.home.sent.add(items, get_target_address(peer, target), now_ms, state=UNASSIGNED)
    for item in items:
        assert isinstance(item.body, Question)
        assignment = Assignment(
            item.id,
            peer.address,
            target,
            "blocked" if terms.after else "queued",
            truncate(item.body.text, limits.listed_chars_max),
            now_ms,
            now_ms,
            item.head.priority,
            item.body.goal or "",
            item.body.parent or "",
            terms.after,
            is_offer=terms.is_offer,
            epoch=peer.home.state.epoch,
        )
        peer.home[AssignmentStore].save(assignment)


def is_offered_here(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether the local peer can claim a listed assignment."""
    return (
        assignment.state == "offered"
        and assignment.requester != peer.address
        and assignment.target in (ALL, *list_memberships(peer, peer.address))
        and build_classifier(peer).allows(Action.WAKE, assignment.requester)
    )
