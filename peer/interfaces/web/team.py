"""The dashboard's opening page: what needs the user, what is open, and what was changed today.

It starts from `build_status`, so that it agrees with `peer status`. Only the last turns, the
requests and the user's mail are added, from this machine's agents and its copies of the others.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.agents.status import AgentSummary, list_agent_turns, open_agent_records
from peer.agents.teammates.formatting import format_record
from peer.agents.turns.markers import is_silent
from peer.home.action_item import ActionItem
from peer.home.text import Row, format_count, format_timestamp
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.status import describe_obstacle
from peer.interfaces.reading import open_mailbox
from peer.interfaces.views.action_items import summarize_action_items
from peer.interfaces.views.activity import summarize_activity
from peer.interfaces.views.halts import list_order_progress
from peer.interfaces.views.members import Member, list_members
from peer.interfaces.views.models import Status
from peer.interfaces.views.status import build_status
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.changes import describe_changes
from peer.interfaces.web.charter import describe_charter
from peer.interfaces.web.messages import list_conversations
from peer.interfaces.web.models import ItemLink, Page, PageRequest
from peer.interfaces.web.paging import choose_paging
from peer.interfaces.web.requests import describe_open_requests
from peer.trust.approvals.decisions import list_in_transit, list_pending
from peer.trust.approvals.kinds import format_id, has_rule_kind
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError
from soma_protocol.records import replace

MAX_CONVERSATIONS = 6
MAX_REQUESTS = 6
_PAGE_SIZES = {
    "attention": 10,
    "decided": 3,
    "changes": 8,
    "agents": 15,
    "warnings": 5,
    "activity": 7,
}
_ITEM_LINKS = {
    "agent_message": ("/messages/{}", "Read"),
    "failed_call": ("/messages/{}", "Read"),
    "failed_request": ("/requests", "Review"),
    "remote_task": ("/requests/{}", "Open"),
    "unserved_request": ("/requests/{}", "Review"),
}


def _describe_team(peer: Peer, status: Status) -> Row:
    """Return the agents, their open requests and changes, the mail and the cost."""
    members = list_members(peer.local)
    agents = [describe_agent(peer, members, agent) for agent in status.agents]
    return {
        "agents": sorted(agents, key=lambda row: not row["obstacle"]),
        "conversations": list_conversations(peer, None, MAX_CONVERSATIONS),
        "listing": describe_open_requests(peer, MAX_REQUESTS),
        "changes": describe_changes(peer.local),
        "daily_cost": sum(agent.daily_cost for agent in status.agents),
        "has_unknown_cost": any(agent.has_unknown_cost for agent in status.agents),
    }


def describe_agent(peer: Peer, members: Sequence[Member], agent: AgentSummary) -> Row:
    """Return an agent's JSON with its `member`, `heartbeat`, `obstacle` and `last_turn`."""
    turns = []
    # One unreadable copy must not hide the other agents. `peer agent log` reports it.
    with suppress(HomeError), open_agent_records(peer.local, agent.name) as local:
        turns = list_agent_turns(local, 1) if local else []
    now_ms = peer.local.clock.wall_ms()
    member = next((each for each in members if each.name == agent.name), None)
    if agent.state == "halted" and any(
        agent.name in progress.unconfirmed for progress in list_order_progress(peer.local)
    ):
        agent = replace(agent, state="halting", reason="it has not confirmed the halt yet")
    if turns and is_silent(turns[0].summary):
        turns = [replace(turns[0], summary="")]
    return agent.to_json() | {
        "member": member.to_json() | {"topics": format_record(member.record)} if member else None,
        "heartbeat": filters.describe_liveness(member, now_ms) if member else "never seen",
        "obstacle": describe_obstacle(agent),
        "last_turn": turns[0].to_json() if turns else None,
    }


def build_team_page(peer: Peer, request: PageRequest) -> Page:
    """Build the opening page: problems, action items, requests, changes, agents and the charter."""
    status = build_status(peer.local, summarize=False)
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
    warnings = [item for item in items if not item.needs_user]
    decided = [each for each in list_in_transit(peer.local) if not has_rule_kind(each)]
    activity = [
        entry
        for entry in summarize_activity(peer.local, since_ms, limit=None)
        if not subjects & {entry.id, entry.id[:8]}
    ][::-1]
    lists: list[Sequence[object]] = [
        action_items,
        decided,
        team["changes"]["rows"],
        team["agents"],
        warnings,
        activity,
    ]
    paging = {
        name: choose_paging(request, len(rows), size, name)
        for (name, size), rows in zip(_PAGE_SIZES.items(), lists, strict=True)
    }
    values = {
        "request": request,
        "paging": paging,
        "decided": decided,
        "team": team,
        "status": status,
        "charter": describe_charter(peer, request),
        "attention_text": attention_text,
        "problems": problems,
        "action_items": action_items,
        "warnings": warnings,
        "records": _load_records(peer, paging["attention"].select(action_items)),
        "steward": stewards.find_local_steward(peer),
        "activity": activity,
        "active_count": sum(
            (agent.last_turn_at or "") >= format_timestamp(since_ms) for agent in status.agents
        ),
        "activity_paths": {
            "message": "/messages/",
            "insight": "/knowledge/",
            "peer": "/network#peer-",
        },
        "item_links": {
            item: ItemLink("", path.format(item.subject), label)
            for item in action_items
            if item.kind in _ITEM_LINKS and item.subject
            for path, label in [_ITEM_LINKS[item.kind]]
        },
        "machines": machines,
    }
    title = " ".join([*problems, attention_text]).strip()
    return Page("team.html", "Team", title or "No problems.", values)


def _load_records(peer: Peer, items: Sequence[ActionItem]) -> Row:
    """Return the approvals and the questions that some items are about, by kind and ID."""
    approvals = list_pending(peer.local) if any(item.kind == "approval" for item in items) else []
    ids = [item.id for item in items if item.kind == "question" and item.id]
    questions = open_mailbox(peer).to_messages([*peer.home.messages.get_many(ids).values()])
    return {
        "approval": {each.message_id or format_id(each): each for each in approvals},
        "question": {message.id: message for message in questions},
    }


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
