"""Describe the user's agents and their turns.

An agent of this machine is read from its database, and one of another machine from its heartbeat.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress

from peer.agents.definition.directory import find_pending_edit
from peer.agents.journal.actions import describe_actions
from peer.agents.turns import launcher
from peer.agents.turns.causes import describe_cause
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.states import MAX_CHAIN_TURNS, UNFINISHED_REQUEST_STATES
from peer.agents.turns.store import TurnRecord
from peer.bus.delivery.spending import list_remote_usage
from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import read_identity
from peer.home.storage.usage import UsageStore
from peer.home.text import JsonModel, Row, format_count, format_timestamp
from peer.interfaces.views.models import ActionItem, AgentSummary, make_action_item
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.policy import Action, find_allowed_ids, show
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, SomaError
from soma_protocol.peer_documents import AgentStatus
from soma_protocol.records import project, record, replace

_MAX_SCANNED_MESSAGES = 100


@record
class TurnSummary(JsonModel):
    """A turn as `peer agent log` shows it.

    Attributes:
        causes: Each with `kind`, `id` and `text`.
        outcome: `done`, `failed` or `running`.
        engine: The engine and model, or "" for a command or function.
        cost: In dollars.
        first_turn: The first turn that served its causes, which it repeats or continues.
        is_continuation: Whether it got the outcomes that an earlier turn has waited for.
        actions: The entries of the journal that it performed or replayed; see `describe_actions`.
    """

    id: int
    started_at: str
    ended_at: str | None
    causes: Sequence[Row]
    outcome: str
    summary: str
    error: str
    engine: str
    tokens: int
    cost: float
    first_turn: int
    is_continuation: bool
    actions: Sequence[Row]


def list_agents(peer: LocalPeer, *, of_all_users: bool = False) -> list[AgentSummary]:
    """Return the agents on all machines of a peer's user, or of its cluster, sorted by name."""
    host_folder = find_host_folder(peer.folder) or peer.folder
    host = os.path.basename(host_folder or peer.name).partition(".")[0]
    agents = {agent.name: agent for agent in _list_remote_agents(peer, host, of_all_users)}
    for folder in list_agent_folders(host_folder):
        if agent := _describe_local_agent(peer, folder, host):
            agents[agent.name] = agent
    authorization = get_authorization(peer)
    return [
        replace(agent, state="halted", reason="a halt is in effect")
        if authorization.get_halts_for(peer.full_address(name))
        else agent
        for name, agent in sorted(agents.items())
    ]


def _list_remote_agents(peer: LocalPeer, host: str, of_all_users: bool) -> Iterator[AgentSummary]:
    roster = get_authorization(peer).roster
    for member in roster.members if roster else ():
        if not (roster and member.active and member.host) or member.host == host:
            continue
        neighbour = peer.home.neighbours.all().get(member.name)
        if not (of_all_users or roster.have_same_user(host, member.host)):
            continue
        status = AgentStatus(state="joining", reason=f"{member.host} has not started it yet")
        if neighbour is not None and neighbour.lifecycle == "left":
            continue
        if neighbour is not None and neighbour.agent:
            status = AgentStatus(**json.loads(neighbour.agent))
            if neighbour.state in ("suspect", "dead"):
                reason = f"{member.host} has stopped writing its heartbeat"
                is_outdated = (status.last_turn_at or 0) < peer.clock.wall_ms() - DAY_MS
                daily_cost = 0 if is_outdated else status.daily_cost
                status = replace(status, state="offline", reason=reason, daily_cost=daily_cost)
        yield _summarize(member.name, member.host, status, is_local=False)


def _describe_local_agent(peer: LocalPeer, folder: str, host: str) -> AgentSummary | None:
    name = os.path.basename(folder).partition(".")[0]
    try:
        agent = open_peer(folder, read_identity(folder), clock=peer.clock, defer_key=True)
        with closing(agent.home):
            if not is_agent_home(agent.home):
                return None
            status = launcher.describe_agent(agent)
            if name not in get_authorization(peer).active_members:
                status = replace(status, state="joining", reason="it is not admitted")
            elif problems := agent.home.problems.list_open("paused"):
                status = replace(status, state="paused", reason=show(peer, problems[0].text))
            elif status.state == "busy" and launcher.find_dead_turn(agent):
                status = replace(status, state="idle")
            unread = agent.home.messages.list_inbox(include_read=False, limit=_MAX_SCANNED_MESSAGES)
            direct = [message for message in unread if message.audience == agent.address]
            guest_count = len(direct) - len(find_allowed_ids(agent, Action.SHOW_TEXT, direct))
            pending_edit = find_pending_edit(agent.home)
    except SomaError as error:
        status = AgentStatus(state="damaged", reason=str(error))
        return _summarize(name, host, status, is_local=True)
    summary = _summarize(name, host, status, is_local=True)
    return replace(summary, guest_messages=guest_count, pending_edit=pending_edit)


def _summarize(name: str, machine: str, status: AgentStatus, *, is_local: bool) -> AgentSummary:
    return project(
        AgentSummary,
        status,
        name=name,
        machine=machine,
        is_local=is_local,
        reason=status.reason or "",
        stalled_routines=status.stalled_routines or "",
        last_turn_at=None if status.last_turn_at is None else format_timestamp(status.last_turn_at),
        last_turn_cost=status.last_turn_cost / 1e6,
        daily_cost=status.daily_cost / 1e6,
    )


def list_agent_items(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Iterator[ActionItem]:
    """Yield an action item for each thing that keeps one of the agents from its mail."""
    yield from _list_pause_items(peer, agents)
    for agent in agents:
        name = agent.name
        log = _suggest_command(agent, "log")
        items = []
        if agent.failed_causes:
            count = format_count(agent.failed_causes, "message or event", "messages or events")
            text = f"{name} has set aside {count} after repeated failures"
            remedy = f"{log}, and try again with `peer agent resume {name}`"
            items.append(make_action_item(peer, "failed_turns", name, text, remedy))
        if agent.held_causes:
            text = (
                f"{name} has stopped a possible loop: {MAX_CHAIN_TURNS} turns that caused each "
                "other, or repeated tasks"
            )
            remedy = f"{log}, and continue with `peer agent resume {name}`"
            items.append(make_action_item(peer, "long_chain", name, text, remedy))
        if agent.stalled_routines:
            text = f"{name} cannot run its routine {agent.stalled_routines}"
            remedy = _suggest_command(agent, "show")
            item = make_action_item(peer, "stalled_routine", name, text, remedy, severity="warn")
            items.append(item)
        if agent.guest_messages:
            count = format_count(agent.guest_messages, "message")
            text = f"{name} is not shown {count} from untrusted peers"
            remedy = f"read with `peer inbox --as {name} --mark-read`"
            items.append(make_action_item(peer, "guest_mail", name, text, remedy, severity="warn"))
        if agent.pending_edit:
            text = f"{name}'s agent.toml has an edit that is not in effect"
            remedy = f"review and apply it with `peer agent add {name}`"
            items.append(make_action_item(peer, "agent_edit", name, text, remedy, severity="warn"))
        yield from (replace(item, since=agent.last_turn_at or item.since) for item in items)


def _list_pause_items(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Iterator[ActionItem]:
    """Yield one item for all agents that are paused for the same reason, such as a lost login."""
    groups: dict[str, list[AgentSummary]] = {}
    for agent in agents:
        if agent.state in ("paused", "damaged") and agent.reason != PAUSED_BY_USER:
            groups.setdefault(agent.reason, []).append(agent)
    for reason, members in groups.items():
        first = members[0]
        subject = f"{first.name} takes" if len(members) == 1 else f"{len(members)} agents take"
        text = f"{subject} no turns: {reason}"
        item = make_action_item(
            peer, "paused_agent", first.name, text, _suggest_command(first, "log")
        )
        yield replace(item, since=first.last_turn_at or item.since)


def _suggest_command(agent: AgentSummary, verb: str) -> str:
    place = "" if agent.is_local else f"on {agent.machine}, "
    return f"{place}see `peer agent {verb} {agent.name}`"


def summarize_turns(peer: LocalPeer, since_ms: int) -> Iterator[Row]:
    """Yield `WorkReport.agents`: the user's agents that have taken a turn since a time."""
    for agent in list_agents(peer):
        if (agent.last_turn_at or "") < format_timestamp(since_ms):
            continue
        turns = None
        usage = list_remote_usage(peer, agent.name, since_ms)
        with open_home_peer(peer, peer.full_address(agent.name)) as local:
            if local is not None:
                turns = local.home.turns.list_turns_since(since_ms)
                usage = local.home[UsageStore].list_turn_usage(since_ms, peer.clock.wall_ms())
        yield {
            "name": agent.name,
            "turns": None if turns is None else len(turns),
            "failed": None if turns is None else sum(turn.outcome == "failed" for turn in turns),
            "last_turn_at": agent.last_turn_at,
            "tokens": sum(entry.tokens for entry in usage),
            "cost": sum(entry.micro_usd for entry in usage) / 1e6,
        }


def list_agent_turns(agent: LocalPeer, limit: int) -> list[TurnSummary]:
    """Return up to `limit` of a local agent's latest turns, or all if it is -1, oldest first."""
    dead_turn = launcher.find_dead_turn(agent)
    return [
        _summarize_turn(
            agent,
            turn._replace(outcome="failed", error=launcher.KILLED) if turn == dead_turn else turn,
        )
        for turn in reversed(agent.home.turns.list_turns(limit))
    ]


def list_waiting_work(agent: LocalPeer) -> list[Row]:
    """Return a local agent's unfinished requests, with `kind`, `id`, `text`, `state` and `since`.

    The state is `running`, or that of `peer.agents.turns.store.CauseState`.
    """
    running = agent.home.turns.get_running_turn()
    return [
        describe_cause(agent, cause)
        | {
            "state": "running" if running and cause.turn_id == running.id else cause.state,
            "since": format_timestamp(cause.added_at),
        }
        for cause in agent.home.turns.list_causes(*UNFINISHED_REQUEST_STATES)
    ]


def _summarize_turn(agent: LocalPeer, turn: TurnRecord) -> TurnSummary:
    entries = agent.home.journal.list_entries(turn.journal_id)
    own_entries = [entry for entry in entries if turn.id in (entry.turn_id, entry.last_turn_id)]
    return TurnSummary(
        id=turn.id,
        started_at=format_timestamp(turn.started_at),
        ended_at=None if turn.ended_at is None else format_timestamp(turn.ended_at),
        causes=json.loads(turn.causes),
        outcome=turn.outcome,
        summary=turn.summary,
        error=turn.error,
        engine=turn.engine,
        tokens=turn.tokens,
        cost=turn.micro_usd / 1e6,
        first_turn=turn.journal_id,
        is_continuation=bool(turn.is_continuation),
        actions=list(describe_actions(agent, own_entries)),
    )


def read_turn_files(agent: LocalPeer, turn_id: int) -> Row:
    """Return the `briefing` and the `log` of one of a local agent's latest turns.

    Raises:
        NotFoundError: There is no such turn, or its files have been deleted.
    """
    folder = launcher.get_turn_folder(agent.folder or "", turn_id)
    if not os.path.isdir(folder):
        raise NotFoundError(
            f"{agent.name} has no turn {turn_id} among its last {launcher.KEPT_TURN_FOLDERS}",
            f"list them with `peer agent log {agent.name}`",
        )
    texts = {"briefing": "", "log": ""}
    for field, name in (("briefing", launcher.BRIEFING_FILE), ("log", launcher.LOG_FILE)):
        with suppress(OSError), open(os.path.join(folder, name), "rb") as file:
            texts[field] = file.read().decode(errors="replace")
    return texts
