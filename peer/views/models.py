"""A peer, its neighbours, goals, and what somebody should know: as programs see them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.text import JsonModel, Row
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.knowledge.mentoring.relations import MentoringStatus


@record
class Neighbour(JsonModel):
    """Another member, and how it seemed at the last tick.

    `state` is alive, late, suspect, dead, halted, revoked or unknown; `phi` grows with silence;
    `last_seen_s` is None where it was never heard. `reputation` is from 0 to 1, 0.5 of a stranger,
    and None in what a tick reports. `mentoring`: it is my mentor, my mentee, asked, or None.
    """

    name: str
    state: str
    phi: float
    last_seen_s: int | None
    lifecycle: str
    left: bool
    reputation: float | None
    mentoring: str | None


@record
class Notice(JsonModel):
    """What somebody should know; at level `human` only a person can mend it, by doing `mend`.

    `sender` noticed it, this peer itself or another one, which told it `times` times by the item
    `id`.
    """

    key: str
    level: str
    text: str
    mend: str
    since: str
    sender: str
    id: str | None = None
    times: int = 1


@record
class Goal(JsonModel):
    """Something the stewards want of everybody within `scope`; messages name it by its `id`.

    `signed` says who signed it, under which root, and how to prove that.
    """

    id: str
    text: str
    scope: str
    signed: str


@record
class Approval(JsonModel):
    """Something that needs a steward's approval: `sender` asks to `effect` an item to `to`.

    `state` is open, approved, denied or, where nobody answered, lapsed (at the asker's) or expired
    (in the mailbox); forbidden by a charter meanwhile, withdrawn by its author, or invalid where
    the `request` asks nothing valid. `text` was written by the asker: it is data. `item` is all of
    what would go out. `signed` says which steward answered, and how to prove that.
    """

    id: str
    request: str | None
    sender: str
    to: str
    state: str
    because: str
    rule: str
    effect: str
    at: str
    until: str
    hash: str | None
    signed: str | None
    kind: str
    text: str
    encrypted: bool
    attachments: tuple[Row, ...]
    item: Row


@record
class Task(JsonModel):
    """Something that is to be done in the background, as it is now.

    `state` is scheduled, waiting, open, running, review (it waits for a person), done, failed or
    cancelled, since `since`, and `why` says more. `waits_for`: tasks before it; `held`: a steward's
    yes; `begins`: a time. `agent` was at it last; `cost` is in dollars, of all agents that were at
    it. `who` does it, is to, or did: an agent, a peer, a squad, you, or nobody yet. `keeper`: the
    peer that wants it done; `heard`: when the peer that does it last said so. `more` is what only
    `Peer.task` tells: how it is to be done, `attempts`, `notes`, what was `made`, and the `folder`
    with its files and log. `lifecycle` is that of its agent on this machine until it is over: warm,
    busy, idle, paused, dead, stuck or compacted.
    """

    id: str
    text: str
    method: str
    state: str
    why: str
    result: str | None
    agent: str | None
    who: str
    keeper: str | None
    heard: str | None
    lifecycle: str | None
    priority: int
    labels: tuple[str, ...]
    added: str
    since: str
    begins: str | None
    waits_for: tuple[str, ...]
    held: bool
    tokens: int
    cost: float
    more: Row

    def to_json(self) -> Row:
        """What the command line prints of it with `--json`."""
        row = JsonModel.to_json(self)
        del row["more"]
        return row | self.more


@record
class Status(JsonModel):
    """How a peer is, as its home knows it.

    `paused` says why it signs nothing; `halts` are orders of stewards that stop it.
    `last_tick_result` is ok, halted, paused, failed or unfinished. `away_since`: since when the
    shared folder cannot be used. `outbox` counts messages that no receipt covers, `waiting` the
    same by their state. `held` items wait for a steward's approval; in a steward's mailbox
    `questions` are the requests that wait for an answer. `votes`: open proposals that wait for one
    of this peer. `tasks`: how many are in each state now; `tasks_lately`: how many were done and
    failed in the last day, and what agents used up in it, in tokens and dollars.
    """

    peer: str
    address: str
    network: str
    root: str
    share: str
    fingerprint: str
    admitted: bool
    left: bool
    moved: bool
    paused: str | None
    halts: tuple[Row, ...]
    goals: tuple[Goal, ...]
    hidden_orders: int
    agreed: tuple[Row, ...]
    epoch: str
    ticks: int
    last_tick: str | None
    last_tick_s: int | None
    last_tick_ms: int | None
    last_tick_result: str | None
    last_tick_fault: str | None
    away_since: str | None
    away_fault: str | None
    last_report: Row | None
    next_tick: str | None
    next_tick_s: int | None
    unread: int
    outbox: int
    waiting: dict[str, int]
    quarantined: int
    peers: dict[str, int]
    neighbours: tuple[Neighbour, ...]
    held: int
    questions: int
    votes: int
    notices: tuple[str, ...]
    mentoring: MentoringStatus
    tasks: dict[str, int]
    tasks_lately: Row
    concerns: tuple[Notice, ...]
