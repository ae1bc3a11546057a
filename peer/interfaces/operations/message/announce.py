"""`peer message announce`: tell the team about current work."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Annotated

from peer.bus.mail.send import build_announcement, send_items
from peer.home.local_peer import LocalPeer
from peer.home.untrusted import quote_untrusted
from peer.interfaces.formatting.output import sanitize_line
from peer.interfaces.operation import Note, Result, Tool, operation
from peer.interfaces.parameters import Param, Text, Topics
from peer.interfaces.sending import VerbatimNote, report_sent
from soma_protocol.page import ALL

if TYPE_CHECKING:
    from peer.agents.briefing.team import Announced

_GOAL_WARNINGS = {
    "no-goal": "the work serves none of the goals; `peer charter show` lists them",
    "unknown-goal": "a given goal is not in effect; `peer charter show` lists the goals",
}


@operation(
    "message announce",
    callers=("agent",),
    tools=[
        Tool(
            ["turn"],
            "announce_work",
            "Announce work that spans several turns, to prevent duplicate work. goals: goal ids.",
            "text goals",
        )
    ],
    publishes=True,
    examples=['peer message announce "Comparing the prices of Birch" --goal know-prices'],
)
def announce(
    peer: LocalPeer,
    text: Text,
    *,
    topics: Topics = (),
    goals: Annotated[Iterable[str], Param("--goal", "ID")] = (),
) -> Result[Announced]:
    """Announce your current work, and list teammates' similar work.

    Args:
        topics: A topic of the work.
        goals: A goal that the work serves.
    """
    from peer.agents.briefing.team import Announced, Overlap, list_team_work
    from peer.knowledge.insights.team_work import select_overlapping_work
    from peer.trust.governance.authorization import get_authorization

    body = build_announcement(text, topics, goals)
    sent = send_items(peer, [ALL], [body])
    warning = get_authorization(peer).policy.check_goals(body.goals)
    works = select_overlapping_work(text, list_team_work(peer))
    overlaps = [Overlap(id=work.id, sender=work.peer, text=work.text) for work in works]
    report = report_sent(sent, goal_warning=warning, overlaps=overlaps)
    lines = [*report.lines, *([Note(_GOAL_WARNINGS[warning])] if warning else [])]
    if works:
        lines.append(Note("agree with these teammates who does it:"))
    for work in works:
        quote = quote_untrusted(sanitize_line(f"{work.peer} works on: {work.text}"))
        lines.append(VerbatimNote(quote))
    announced = Announced(sent, warning, overlaps)
    return Result(announced, lines, report.warnings, report.json, report.error)
