"""Reduce a briefing to the parts that a confined turn may see (ORIGIN-3).

It is rebuilt from the listed fields, so a new field is empty here until it is added. Messages,
insights, routines, proposals and the team are filtered at their sources, as the memories are later.
"""

from __future__ import annotations

from peer.agents.briefing.models import JournalTurn, TurnBriefing, TurnCause
from peer.agents.connections.store import CALL
from peer.agents.turns.hooks import list_sections
from peer.agents.turns.sight import Sight

_CAUSE_FIELDS = (
    *("kind", "id", "text", "message", "may_be_begun", "is_continued"),
    *("routine", "set_by", "trigger", "due_at"),
)


def confine_briefing(briefing: TurnBriefing, sight: Sight) -> TurnBriefing:
    """Return a briefing without any text of another request."""
    return TurnBriefing(
        agent=briefing.agent,
        role=briefing.role,
        now=briefing.now,
        request=briefing.request,
        is_confined=True,
        causes=[
            TurnCause.from_row({name: row[name] for name in _CAUSE_FIELDS if name in row})
            for row in briefing.causes
        ],
        messages=briefing.messages,
        open_questions=briefing.open_questions,
        earlier_answers=briefing.earlier_answers,
        mail_history=briefing.mail_history,
        reader=briefing.reader,
        audience=briefing.audience,
        journal=[row if row.id in sight.turn_ids else _keep_calls(row) for row in briefing.journal],
        checklist=briefing.checklist,
        goals=briefing.goals,
        values=briefing.values,
        budget=briefing.budget,
        file_notices=briefing.file_notices,
        insights=briefing.insights,
        memories=(),
        routines=briefing.routines,
        proposals=briefing.proposals,
        team=briefing.team,
        recent_turns=[row for row in briefing.recent_turns if row.id in sight.turn_ids],
        open_alerts=[row for row in briefing.open_alerts if row.id in sight.ids],
        requests=[row for row in briefing.requests if row.id in sight.ids & {sight.request_id}],
        held_calls=[row for row in briefing.held_calls if row.request == sight.request_id],
        sections={
            section.name: None
            if section.is_introduction
            else [row for row in briefing.sections[section.name] if row["id"] in sight.ids]
            for section in list_sections()
        },
        omitted={
            name: count
            for name, count in briefing.omitted.items()
            if name in ("mail_history", "journal", "insights", "team", "routines")
        },
    )


def _keep_calls(row: JournalTurn) -> JournalTurn:
    calls = [action for action in row.actions if action.kind == CALL]
    return JournalTurn.from_row(row | {"summary": "", "error": "", "actions": calls})
