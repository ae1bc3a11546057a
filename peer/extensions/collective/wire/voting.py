"""The items with which a team votes."""

from __future__ import annotations

from typing import Annotated, ClassVar

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Hash,
    Line,
    PeerName,
    Text,
    Word,
)


@record(kw_only=True)
class Proposal:
    """The body of a proposal to set `key` to `value` by a majority of `voters`."""

    kind: ClassVar[str] = "proposal"
    key: Word
    value: Line
    reason: Text = ""
    voters: Annotated[tuple[PeerName, ...], AtMost(limits.members_max)] = ()


@record(kw_only=True)
class Vote:
    """The body of its author's yes or no to the proposal item with the hash `proposal`."""

    kind: ClassVar[str] = "vote"
    proposal: Hash
    yes: bool
