"""The documents by which a machine follows the turns of an agent elsewhere (LIVE-1 to LIVE-3).

Each replaces its author's previous one, and is renewed for as long as it holds.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Count, ItemId, Key, Line, Millis, NetworkId, PeerName, Text

WATCH: Final = "soma/watch/1"
STEPS: Final = "soma/steps/1"

StepKind = Literal["text", "tool", "call", "message", "action", "output", "error", "gap"]


@record(kw_only=True)
class Watch:
    """A machine's statement about its chats with an agent.

    Attributes:
        at: When an open chat last renewed it, or 0 if all are closed.
        shown: The ids of the latest messages and approvals that they have displayed.
    """

    type: Literal["soma/watch/1"] = WATCH
    network: NetworkId
    author: PeerName
    key: Key
    reader: PeerName
    agent: PeerName
    at: Millis
    shown: Annotated[tuple[Line, ...], AtMost(limits.shown_ids_max)] = ()


@record(kw_only=True)
class ReportedStep:
    """One thing that a turn has done or written."""

    kind: StepKind
    text: Text


@record(kw_only=True)
class StepReport:
    """The latest steps of an agent's turn.

    Attributes:
        state: `steers` if a chat message would reach the turn, `waits` if not, or `ended`.
        skipped: The number of the turn's steps before those in `steps`.
        steered: The ids of the messages that have steered it.
        draft: The end of the reply that its model is writing.
    """

    type: Literal["soma/steps/1"] = STEPS
    network: NetworkId
    author: PeerName
    key: Key
    reader: PeerName
    agent: PeerName
    at: Millis
    turn: Count
    state: Literal["steers", "waits", "ended"]
    skipped: Count = 0
    steps: Annotated[tuple[ReportedStep, ...], AtMost(limits.steps_max)] = ()
    steered: Annotated[tuple[ItemId, ...], AtMost(limits.steered_ids_max)] = ()
    draft: Text | None = None
