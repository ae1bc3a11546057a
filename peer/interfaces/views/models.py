"""Result types of the Python API. Their field names are also the keys of the `--json` output."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel, Row, format_timestamp
from peer.interfaces.views.sections import Entry
from soma_protocol.messages import Severity
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.agents.status import AgentSummary


@record
class Neighbour(JsonModel):
    """Another member of the cluster and its liveness as of the last tick.

    Attributes:
        state: One of alive, late, suspect, dead, halted, revoked or unknown.
        phi: The failure detector's suspicion level, which grows with the age of the last heartbeat.
        last_seen_s: The age of the last heartbeat, or None if none was ever seen.
        lifecycle: The activity state that the member's heartbeat reports.
        left: Whether the member has left the network.
        reputation: From 0 to 1, and 0.5 without evidence. It is None in tick reports.
    """

    name: str
    state: str
    phi: float
    last_seen_s: int | None
    lifecycle: str
    left: bool
    reputation: float | None


@record
class Goal(JsonModel):
    """A goal that the stewards have set for all peers within a scope.

    Attributes:
        id: The name by which requests refer to the goal.
        signed: A description of who signed it, under which root, and how to verify that.
    """

    id: str
    text: str
    scope: str
    signed: str


def make_action_item(
    peer: LocalPeer,
    kind: str,
    subject: str,
    text: str,
    remedy: str,
    since_ms: int = 0,
    severity: Severity = "critical",
) -> ActionItem:
    """Create an item of the local peer. `since_ms` is a wall-clock time, by default the present."""
    since = format_timestamp(since_ms or peer.clock.wall_ms())
    return ActionItem(kind, subject, severity, text, remedy, since, peer.name)


@record
class Status(JsonModel):
    """A summary of a peer's state, as `peer status` shows it.

    Attributes:
        paused: The reason why the peer signs nothing, or None.
        halts: The stewards' halt orders that apply to it.
        withheld_orders: The number of halt or resume orders that are known to exist but are missing
            from the shared folder.
        last_tick_result: One of ok, halted, paused, failed or unfinished.
        last_tick_error: The error of the last tick, if it failed.
        outage_since: The start of the current shared-folder outage, or None.
        outage_error: The error that caused the outage.
        outbox: The number of unacknowledged messages.
        outbox_by_state: The same messages, counted by delivery state.
        peers: The number of neighbours in each liveness state.
        stewards: The other members that are stewards' machines, whose liveness is not tracked.
        invited: The names with an invitation that can still be used.
        agents: The user's agents on all machines, as in `peer agent list`.
        open_requests: The number of the user's requests that are neither done nor cancelled.
        failed_requests: The number of those that have failed.
        awaiting_approval: The number of open approvals.
        steward_summary: Informational lines about unconfirmed halts and escalation digests.
        action_items: The problems, questions and approvals to show to the user.
        details: The fields that extensions add. They are at the top level of the JSON.
    """

    peer: str
    address: str
    network: str
    root: str
    share: str
    fingerprint: str
    admitted: bool
    left: bool
    paused: str | None
    halts: tuple[Row, ...]
    goals: tuple[Goal, ...]
    withheld_orders: int
    epoch: str
    ticks: int
    last_tick: str | None
    last_tick_s: int | None
    last_tick_result: str | None
    last_tick_error: str | None
    outage_since: str | None
    outage_error: str | None
    next_tick: str | None
    next_tick_s: int | None
    unread: int
    outbox: int
    outbox_by_state: dict[str, int]
    quarantined: int
    peers: dict[str, int]
    neighbours: tuple[Neighbour, ...]
    stewards: tuple[str, ...]
    invited: tuple[str, ...]
    agents: tuple[AgentSummary, ...]
    open_requests: int
    failed_requests: int
    awaiting_approval: int
    steward_summary: tuple[str, ...]
    action_items: tuple[ActionItem, ...]
    details: Row

    @property
    def other_neighbours(self) -> list[Neighbour]:
        """The neighbours that are not among the user's agents."""
        names = {agent.name for agent in self.agents}
        return [neighbour for neighbour in self.neighbours if neighbour.name not in names]

    def to_json(self) -> Row:
        """Return the JSON fields, with the `details` at the top level."""
        row = JsonModel.to_json(self)
        del row["details"]
        return row | self.details


@record
class ActivityEntry(JsonModel):
    """One event in a summary of recent activity.

    Attributes:
        at: The time of the event.
        text: A sentence generated from a template.
        quote: An untrusted quotation from another peer or an agent, or "".
        subject_kind: The kind of the subject, such as "message", "insight" or "peer", or "".
        id: The subject's id or name.
    """

    at: str
    text: str
    quote: str = ""
    subject_kind: str = ""
    id: str = ""

    def to_entry(self) -> Entry:
        """Convert the event to an entry of a text summary, with its quotation marked."""
        return Entry(self.text, f"| {self.quote}" if self.quote else "")


RankedEntry = tuple[int, int, ActivityEntry]  # (importance from 1 to 9, time in ms, entry)
