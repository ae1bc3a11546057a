"""Separate a turn's own request from the texts about other work in its briefing (CAUSE-150).

A provider that rejects a request does not say which part it objects to. If that were one of these
texts, every later request would fail too, so the rejected turn is repeated once without them.
"""

from __future__ import annotations

from peer.agents.briefing.models import TurnBriefing
from peer.agents.teammates.models import Teammate
from soma_protocol.records import replace

_NO_WORK = {"work": "", "open_requests": [], "similar_requests": [], "omitted_requests": 0}
_NO_WORK |= {"reason": "", "alerts": [], "omitted_alerts": 0}


def remove_background(briefing: TurnBriefing) -> TurnBriefing:
    """Return a briefing without the texts about other work."""
    return replace(
        briefing,
        recent_turns=[row for row in briefing.recent_turns if row.is_continued],
        requests=[row for row in briefing.requests if row.id == briefing.request],
        held_calls=[row for row in briefing.held_calls if row.request == briefing.request],
        team=[Teammate.from_row(row | _NO_WORK) for row in briefing.team],
        routines=(),
        proposals=(),
        insights=(),
        memories=(),
        open_alerts=(),
        offers=(),
        last_report=None,
    )


def has_background(briefing: TurnBriefing) -> bool:
    """Return whether `remove_background` would remove anything."""
    return remove_background(briefing).encode() != briefing.encode()
