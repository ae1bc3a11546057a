"""The dashboard's opening page, and the page of one agent.

Both start from `build_status`, so that they agree with `peer status`. Only the summaries of turns
and the conversations are added. They come from the databases of this machine's agents, and from its
copies of the others.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.agents.status import AgentSummary, TurnSummary, list_agent_turns, open_agent_records
from peer.bus.mail.mailbox import Mailbox
from peer.home.text import Row, format_count, format_timestamp
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.status import describe_obstacle
from peer.interfaces.reading import open_mailbox
from peer.interfaces.views.action_items import summarize_action_items
from peer.interfaces.views.activity import summarize_activity
from peer.interfaces.views.models import Status
from peer.interfaces.views.status import build_status
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.messages import describe_conversation
from peer.interfaces.web.models import Page, PageRequest
from peer.trust.approvals.decisions import list_pending
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import list_values
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, NotFoundError

MAX_CONVERSATIONS = 6
MAX_TURNS = 20
MAX_WARNINGS = 5


class ItemLink(NamedTuple):
    """The heading of an action item, or "", and the path and label of the button that opens it."""

    title: str
    path: str
    label: str


def _describe_team(peer: Peer, status: Status) -> Row:
    """Return the `agents`, `conversations`, `goals`, `values` and `daily_cost`."""
    conversations = [
        describe_conversation(message)
        for message in open_mailbox(peer).list_conversations(None, MAX_CONVERSATIONS)
    ]
    agents = []
    for agent in status.agents:
        turns, agent_conversations = _read_agent(peer, agent, 1)
        conversations += agent_conversations
        agents.append(_describe_agent(peer, status, agent, turns))
    # Both parties hold a conversation. The first copy is the user's own, which allows a reply.
    by_thread = {row["thread"]: row for row in reversed(conversations)}
    newest = sorted(by_thread.values(), key=lambda row: row["at"], reverse=True)
    return {
        "agents": sorted(agents, key=lambda row: not row["obstacle"]),
        "conversations": newest[:MAX_CONVERSATIONS],
        "goals": [goal.to_json() for goal in status.goals],
        "values": list_values(get_authorization(peer.local).policy.charters),
        "daily_cost": sum(agent.daily_cost for agent in status.agents),
    }


def _read_agent(
    peer: Peer, agent: AgentSummary, max_turns: int
) -> tuple[list[TurnSummary], list[Row]]:
    """Return an agent's latest turns and conversations, newest first, if this home has them."""
    # One unreadable copy must not hide the other agents. `peer agent log` reports it.
    with suppress(HomeError), open_agent_records(peer.local, agent.name) as local:
        if local is None:
            return [], []
        messages = Mailbox(local.home, local.identity).list_conversations(None, MAX_CONVERSATIONS)
        conversations = [describe_conversation(message, agent.name) for message in messages]
        return list_agent_turns(local, max_turns)[::-1], conversations
    return [], []


def _describe_agent(
    peer: Peer, status: Status, agent: AgentSummary, turns: Sequence[TurnSummary]
) -> Row:
    """Return an agent's JSON with its `heartbeat`, its `obstacle` and its `last_turn`."""
    neighbour = next((entry for entry in status.neighbours if entry.name == agent.name), None)
    now_ms = peer.local.clock.wall_ms()
    return agent.to_json() | {
        "heartbeat": filters.describe_liveness(neighbour, now_ms) if neighbour else "never seen",
        "obstacle": describe_obstacle(agent),
        "last_turn": turns[0].to_json() if turns else None,
    }


def build_team_page(peer: Peer, request: PageRequest) -> Page:
    """Build the opening page: problems, action items, agents, conversations and the charter."""
    status = build_status(peer.local)
    problems = _list_headline_problems(status)
    items = status.action_items
    action_items = [item for item in items if item.needs_user]
    attention_text = (
        summarize_action_items(items) if action_items or (items and not problems) else ""
    )
    subjects = {subject for item in items for subject in (item.subject, item.id) if subject}
    since_ms = peer.local.clock.wall_ms() - DAY_MS
    team = _describe_team(peer, status)
    machines = sorted({agent.machine for agent in status.agents})
    values = {
        "team": team,
        "status": status,
        "attention_text": attention_text,
        "problems": problems,
        "action_items": action_items,
        "warnings": [item for item in items if not item.needs_user],
        "max_warnings": MAX_WARNINGS,
        "records": {
            "approval": {each.request or each.id: each for each in list_pending(peer.local)},
            "question": {message.id: message for message in peer.inbox(offline=True, limit=50)},
        },
        "steward": stewards.find_local_steward(peer),
        "activity": [
            entry
            for entry in summarize_activity(peer.local, since_ms)
            if not subjects & {entry.id, entry.id[:8]}
        ][::-1],
        "active_count": sum(
            (agent.last_turn_at or "") >= format_timestamp(since_ms) for agent in status.agents
        ),
        "activity_paths": {"message": "/messages/", "insight": "/knowledge/", "peer": "/network#"},
        "item_links": {},
        "machines": machines,
    }
    title = " ".join([*problems, attention_text]).strip()
    return Page("team.html", "Team", title or "No problems.", values)


def _list_headline_problems(status: Status) -> list[str]:
    """Return sentences that describe the current problems, the most serious first."""
    if status.outage_since:
        return [f"The shared folder cannot be used: {status.outage_error}."]
    problems = [
        f"You are halted: {halt['reason']}." if halt["reason"] else "You are halted."
        for halt in status.halts
    ]
    silent = [entry.name for entry in status.other_neighbours if filters.is_silent(entry)]
    # A silent machine stands for its agents.
    silent += [
        agent.name
        for agent in status.agents
        if agent.state == "offline" and agent.machine not in silent
    ]
    if len(silent) == 1:
        problems.append(f"{silent[0]} is not responding.")
    elif silent:
        problems.append(f"{format_count(len(silent), 'peer')} are not responding.")
    return problems


def build_agent_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one agent, with its turns, its conversations and a form to write to it.

    Raises:
        NotFoundError: The user has no agent with that name.
    """
    status = build_status(peer.local)
    name = request.path["name"]
    agent = next((agent for agent in status.agents if agent.name == name), None)
    if agent is None:
        raise NotFoundError(f"you have no agent named {name}", "list them with `peer agent list`")
    turns, conversations = _read_agent(peer, agent, MAX_TURNS + 1)
    values = {
        "agent": _describe_agent(peer, status, agent, turns),
        "turns": turns[:MAX_TURNS],
        "has_older_turns": len(turns) > MAX_TURNS,
        "conversations": conversations,
    }
    return Page("agent.html", "Team", name, values)
