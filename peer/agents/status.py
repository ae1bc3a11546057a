"""Describe the user's agents and their turns.

An agent of this machine is read from its database. The state of any other comes from its heartbeat,
and its turns from the copy that this machine holds.
"""

from __future__ import annotations

import json
import os
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from peer.agents.connections.login_store import list_missing_logins
from peer.agents.connections.store import CallStore
from peer.agents.definition.config import dump_agent_config, load_agent_config
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.description import describe_grants, list_risks
from peer.agents.definition.directory import find_pending_edit
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.journal.descriptions import JournalAction, describe_actions
from peer.agents.journal.store import JournalStore
from peer.agents.peers import find_new_host, open_hosted_agent
from peer.agents.replication import status as copy_status
from peer.agents.replication.copies import load_description, view_copy
from peer.agents.routines.status import list_routines
from peer.agents.runner import launcher
from peer.agents.snapshots.changes import (
    FileChange,
    find_set_aside_turn,
    find_snapshot_error,
    load_changes,
)
from peer.agents.standby_status import StandbyStatus, describe_standby
from peer.agents.teammates.presence import Observer
from peer.agents.turns.rivals import list_rivals
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.agents.workspace.omissions import list_omissions
from peer.bus.health.liveness import UNRESPONSIVE_STATES
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import (
    describe_absent_directory,
    find_host_folder,
    is_agent_home,
    list_agent_folders,
)
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.storage import state_keys
from peer.home.storage.paths import read_identity
from peer.home.text import JsonModel, Row, format_timestamp
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import has_agents, open_for_reading, open_home_peer
from peer.trust.policy import Action, find_allowed_ids, show
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, NotFoundError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.peer_documents import AgentStatus
from soma_protocol.records import project, record, replace

_MAX_SCANNED_MESSAGES = 100


@record
class AgentSummary(JsonModel):
    """An agent as `peer agent list` shows it. Costs are in dollars.

    Attributes:
        machine: The name of the peer that hosts it.
        is_local: Whether that is this machine.
        state: `idle`, `busy`, `paused`, `halted`, `joining`, `offline` or `damaged`. It is
            `unknown` while the heartbeat is old, but this machine may just have slept.
        reason: Why it takes no turns, or "".
        last_turn_at: The start of its latest turn, or None.
        last_turn_cost: The cost of that turn, or None if it is unknown.
        daily_cost: The known cost of its last 24 hours.
        has_unknown_cost: Whether those have also had usage without a price.
        open_requests: The number of its requests that are neither done nor cancelled. This includes
            those that it has started, as long as they are unassigned.
        failed_requests: The number of those that have failed.
        waiting_messages: The number of messages that wait for a turn.
        open_questions: The number of questions to it that it has not settled.
        stalled_routines: The routines that cannot run, each with the reason, or "".
        exports_insights: Whether its insights may cross links to other clusters.
        reads_linked_insights: Whether its turns get the insights of linked clusters.
        guest_messages: The number of unread messages that only the user may see. It is 0 for an
            agent of another machine.
        pending_edit: The path of its `agent.toml` if that has an edit that is not in effect, or "".
            It is "" for an agent of another machine.
        has_moved_away: Whether it has left its old key and secrets on this machine.
        copies: Its copies on the other machines, or None if it is damaged or not admitted.
        missing_secrets: The keys of the secrets that its connections lack. There are none for an
            agent of another machine.
        missing_logins: Likewise, the names of the connections that have `oauth` but no login.
        connection_problems: Likewise, a sentence with the fix for each connection whose last use
            has failed for another reason.
        snapshot_error: Likewise, why its last turn cannot be undone, with the fix, or "".
        set_aside_turn: Likewise, its last turn in 24 hours that had files set aside, or None.
        standby: The machine that would take over, or None. Only the owner's machines know it.
        rival_hosts: The machines that may still run it after a takeover. While there are any, no
            rule covers its calls.
    """

    name: str
    role: str
    machine: str
    is_local: bool
    state: str
    reason: str
    last_turn_at: str | None
    last_turn_cost: float | None
    daily_cost: float
    open_requests: int
    failed_requests: int
    has_unknown_cost: bool = False
    waiting_messages: int = 0
    open_questions: int = 0
    stalled_routines: str = ""
    exports_insights: bool = False
    reads_linked_insights: bool = False
    guest_messages: int = 0
    pending_edit: str = ""
    has_moved_away: bool = False
    copies: copy_status.CopyStatus | None = None
    missing_secrets: Sequence[str] = ()
    missing_logins: Sequence[str] = ()
    connection_problems: Sequence[str] = ()
    snapshot_error: str = ""
    set_aside_turn: int | None = None
    standby: StandbyStatus | None = None
    rival_hosts: Sequence[str] = ()


@record
class TurnSummary(JsonModel):
    """A turn as `peer agent log` shows it.

    Attributes:
        request: The id of the request that it has served.
        causes: Each with `kind`, `id` and `text`.
        outcome: `done`, `failed` or `running`.
        engine: The engine and model, or "" for a command or function.
        cost: In dollars, or None if it is unknown.
        first_turn: The first turn that served its causes, which it repeats or continues.
        is_continuation: Whether it got the outcomes that an earlier turn has waited for.
        actions: The entries of the journal that it performed or replayed.
        files: The first 50 files that have changed during it.
        file_count: The number of all those files.
        snapshot_error: Why its changes are unknown, or "".
        is_undone: Whether the owner has taken them back.
    """

    id: int
    started_at: str
    ended_at: str | None
    request: str
    causes: Sequence[Row]
    outcome: str
    summary: str
    error: str
    engine: str
    tokens: int
    cost: float | None
    first_turn: int
    is_continuation: bool
    actions: Sequence[JournalAction]
    files: Sequence[FileChange]
    file_count: int
    snapshot_error: str
    is_undone: bool


def list_agents(
    peer: LocalPeer, *, of_all_users: bool = False, names: Container[str] | None = None
) -> list[AgentSummary]:
    """Return the agents on all machines of a peer's user, or of its cluster, sorted by name.

    With `names`, any other agent is left out.
    """
    host_folder = find_host_folder(peer.folder) or peer.folder
    host = os.path.basename(host_folder or peer.name).partition(".")[0]
    agents = {agent.name: agent for agent in _list_remote_agents(peer, host, of_all_users)}
    for folder in list_agent_folders(host_folder):
        name = os.path.basename(folder).partition(".")[0]
        if names is not None and name not in names:
            continue
        if name in agents and _has_moved(peer, folder):
            agents[name] = replace(agents[name], has_moved_away=not _is_spare(peer, folder))
        else:
            agents[name] = _describe_local_agent(peer, folder, host)
    authorization = get_authorization(peer)
    if peer.name == host:
        wanted = (name for name in agents if names is None or name in names)
        agents |= {name: _add_standby(peer, agents[name]) for name in wanted}
    return [
        replace(agent, state="halted", reason="a halt is in effect")
        if authorization.get_halts_for(peer.full_address(name)) and agent.state != "offline"
        else agent
        for name, agent in sorted(agents.items())
        if names is None or name in names
    ]


def _add_standby(host: LocalPeer, agent: AgentSummary) -> AgentSummary:
    authorization = get_authorization(host)
    roster, member = authorization.roster, authorization.find_member(agent.name)
    if not (roster and member and member.active and roster.have_same_user(host.name, member.host)):
        return agent
    rivals: list[str] = []
    if member.term:
        with suppress(SomaError), open_agent_records(host, agent.name) as records:
            rivals = _list_rivals(records, member) if records else []
    return replace(agent, standby=describe_standby(host, member), rival_hosts=rivals)


def _list_rivals(records: LocalPeer, member: Member) -> list[str]:
    if member.spare and records.identity.key == member.spare.key:
        return []  # The new host's first copy has yet to arrive.
    return list_rivals(records.home)


def _is_spare(peer: LocalPeer, folder: str) -> bool:
    """Return whether the agent in an identity directory is about to leave a standby behind."""
    identity = read_identity(folder)
    member = get_authorization(peer).find_member(identity.name)
    return member is not None and member.get_key_state(identity.key) == "spare"


def _has_moved(peer: LocalPeer, folder: str) -> bool:
    """Return whether the agent in an identity directory continues on another machine."""
    with suppress(SomaError):
        identity = read_identity(folder)
        return find_new_host(peer, identity.name, identity.key) not in ("", peer.name)
    return False


def open_local_agents(
    peer: LocalPeer, host_folder: str | None, name: str | None
) -> list[LocalPeer]:
    """Open the agent with a name among those of the host in a directory, or with None, all.

    Raises:
        NotFoundError: There is none, or it runs on another machine.
        HomeError: The named agent's database is damaged, or has lost its definition.
    """
    folders = [
        folder
        for folder in list_agent_folders(host_folder)
        if name in (None, os.path.basename(folder).partition(".")[0])
        if not _has_moved(peer, folder)
    ]
    if folders:
        agents = [open_hosted_agent(peer, folder) for folder in folders]
        if name is not None:
            _require_definition(agents[0])
        return agents
    for agent in list_agents(peer):
        if agent.name == name:
            remedy = f"run this command there, or bring it here with `peer agent move {name} DIR`"
            raise NotFoundError(f"{name} runs on {agent.machine}", remedy)
    raise NotFoundError(f"this machine has no agent {name or ''}".rstrip(), "see `peer agent list`")


@contextmanager
def open_agent_records(peer: LocalPeer, name: str) -> Iterator[LocalPeer | None]:
    """Yield a peer's agent for reading, or else its copy, which has no `folder`, or else None."""
    if peer.load_simulated_agent:
        yield peer.load_simulated_agent(name)
    elif get_authorization(peer).get_host(name) == peer.name:
        with open_home_peer(peer, peer.full_address(name)) as agent:
            yield agent if agent and is_agent_home(agent.home) else None
    elif copy := copy_status.find_current_copy(peer, name):
        with view_copy(peer, copy) as agent:
            yield agent
    else:
        yield None


def _list_remote_agents(peer: LocalPeer, host: str, of_all_users: bool) -> Iterator[AgentSummary]:
    roster, observer = get_authorization(peer).roster, Observer(peer, peer)
    for member in roster.members if roster else ():
        if not (roster and member.active and member.host) or member.host == host:
            continue
        if not (of_all_users or roster.have_same_user(host, member.host)):
            continue
        presence = observer.assess(member.name)
        if presence.liveness["left"]:
            continue
        status = presence.status or AgentStatus(state="joining", reason=presence.reason)
        if presence.state in UNRESPONSIVE_STATES:
            status = replace(status, state="offline", reason=presence.reason)
            if (status.last_turn_at or 0) < peer.clock.wall_ms() - DAY_MS:
                status = replace(status, daily_cost=0, has_unknown_cost=False)
        elif status.state in ("idle", "busy") and presence.is_stale:
            status = replace(status, state="unknown")
        summary = _summarize(member.name, member.host, status, is_local=False)
        if peer.name == host and roster.have_same_user(host, member.host):
            summary = replace(summary, copies=copy_status.describe_held_copy(peer, member.name))
        yield summary


def suggest_recovery(name: str) -> str:
    """Return the next step for an agent that a repair has left without a definition."""
    return (
        f"if another of your machines has a copy, run `peer agent move {name} DIR` there; "
        f"otherwise run `peer agent add {name} DIR` with its directory"
    )


def _require_definition(agent: LocalPeer) -> None:
    if not is_agent_home(agent.home):
        agent.home.close()
        raise HomeError(f"{agent.name} has lost its definition", suggest_recovery(agent.name))


def _describe_local_agent(peer: LocalPeer, folder: str, host: str) -> AgentSummary:
    folder_name = os.path.basename(folder)
    name = folder_name.partition(".")[0]
    try:
        with open_for_reading(peer, folder) as agent:
            _require_definition(agent)
            status = launcher.describe_agent(agent)
            member = get_authorization(peer).find_member(name)
            if not (member and member.active and member.get_key_state(agent.identity.key)):
                from peer.agents.admission import explain_wait

                status = replace(status, state="joining", reason=explain_wait(peer, agent))
            elif problems := agent.home.problems.list_open("paused"):
                status = replace(status, state="paused", reason=show(peer, problems[0].text))
            elif error_text := peer.home.state.get(state_keys.AGENT_TICK_ERROR[folder_name]):
                status = replace(status, state="paused", reason=f"its tick fails: {error_text}")
            elif status.state == "busy" and launcher.find_dead_turn(agent):
                status = replace(status, state="idle")
            unread = agent.home.messages.list_inbox(include_read=False, limit=_MAX_SCANNED_MESSAGES)
            direct = [message for message in unread if message.audience == agent.address]
            guest_count = len(direct) - len(
                find_allowed_ids(agent, Action.SHOW_TEXT, direct, is_accepted=True)
            )
            pending_edit = find_pending_edit(agent.home)
            copies = None if status.state == "joining" else copy_status.describe_sent_copies(agent)
            snapshot_error = find_snapshot_error(agent.home)
            set_aside_turn = find_set_aside_turn(agent.home, peer.clock.wall_ms())
            config = load_agent_config(agent.home)
            missing = config.list_missing_keys(load_connection_secrets(folder))
            missing_logins = list_missing_logins(agent, config.connections)
            broken = _list_connection_problems(agent, missing_logins)
    except SomaError as error:
        status = AgentStatus(state="damaged", reason=str(error))
        return _summarize(name, host, status, is_local=True)
    summary = _summarize(name, host, status, is_local=True)
    return replace(
        summary,
        guest_messages=guest_count,
        pending_edit=pending_edit,
        copies=copies,
        missing_secrets=missing,
        missing_logins=missing_logins,
        connection_problems=() if missing else broken,
        snapshot_error=snapshot_error,
        set_aside_turn=set_aside_turn,
    )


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
        last_turn_cost=None if status.last_turn_cost is None else status.last_turn_cost / 1e6,
        daily_cost=status.daily_cost / 1e6,
    )


def _list_connection_problems(agent: LocalPeer, excluded: Sequence[str]) -> list[str]:
    state, keys = agent.home.state, state_keys.CONNECTION_PROBLEM
    return [
        f"the connection {name} failed when last used: {state.get(keys[name])}"
        for name in state.list_suffixes(keys)
        if name not in excluded
    ]


def explain_agent(host: LocalPeer, agent: LocalPeer, summary: AgentSummary) -> Row:
    """Return a local agent's configuration, grants, routines and omissions."""
    from peer.agents.definition.engine_keys import list_folder_omissions
    from peer.agents.turns import senders  # `peer status` imports this module.

    config = load_agent_config(agent.home)
    command = f"peer agent add {agent.name}"
    omissions = []
    if absence := describe_absent_directory(agent.home):
        omissions.append(f"{absence}; restore it, or run `{command} DIR`")
    if summary.pending_edit:
        omissions.append(f"agent.toml has an edit that is not in effect; apply it with `{command}`")
    omissions += (describe_missing_secret(agent.name, key) for key in summary.missing_secrets)
    omissions += (describe_missing_login(agent.name, name) for name in summary.missing_logins)
    omissions += summary.connection_problems
    omissions += list_folder_omissions(config)
    omissions += map(str, list_omissions(config))
    omissions += senders.list_omissions(agent)
    omissions += copy_status.list_copy_omissions(load_description(agent.home))
    return dump_agent_config(config) | {
        "zone": agent.settings.schedule.zone,
        "grants": list_grants(host, agent),
        "risks": list(list_risks(config)),
        "routines": list_routines(agent),
        "omissions": omissions,
    }


def list_approved_grants(agent: LocalPeer) -> list[str]:
    """Return an imperative phrase for each sender and outlet that the owner has approved."""
    from peer.agents.turns import senders  # `peer status` imports this module.

    return list(senders.list_grants(agent))


def list_grants(host: LocalPeer, agent: LocalPeer) -> list[str]:
    """Return a phrase for each grant of an agent, and with each rule how much of it is used."""
    from peer.agents.bindings import describe_suspensions  # As above.
    from peer.agents.connections.rules import describe_usage

    config = load_agent_config(agent.home)
    grants = describe_grants(host, config, config, partial(describe_usage, agent))
    return [*grants, *list_approved_grants(agent), *describe_suspensions(host, agent)]


def summarize_work(peer: LocalPeer, since_ms: int) -> tuple[Row, list[Row]]:
    """Return the total usage of the user's work since a time, and `WorkReport.agents`."""
    from peer.agents import spending  # As above.

    members = {each.address: each.entries for each in spending.collect_usage(peer, since_ms)}
    rows = []
    for agent in list_agents(peer) if has_agents(peer) else ():
        if (agent.last_turn_at or "") < format_timestamp(since_ms):
            continue
        with open_agent_records(peer, agent.name) as local:
            turns = local.home[TurnStore].list_turns_since(since_ms) if local else None
        row = {
            "name": agent.name,
            "turns": None if turns is None else len(turns),
            "failed": None if turns is None else sum(turn.outcome == "failed" for turn in turns),
            "last_turn_at": agent.last_turn_at,
        }
        rows.append(row | spending.sum_usage(members.get(peer.full_address(agent.name), ())))
    return spending.sum_usage(spending.list_own_usage(peer, since_ms)), rows


def list_agent_turns(agent: LocalPeer, limit: int) -> list[TurnSummary]:
    """Return up to `limit` of a local agent's latest turns, or all if it is -1, oldest first."""
    dead_turn = launcher.find_dead_turn(agent)
    return [
        _summarize_turn(
            agent,
            turn._replace(outcome="failed", error=launcher.KILLED) if turn == dead_turn else turn,
        )
        for turn in reversed(agent.home[TurnStore].list_turns(limit))
    ]


def _require_turn(agent: LocalPeer, turn_id: int) -> TurnRecord:
    turn = agent.home[TurnStore].find_turn(turn_id) if turn_id.bit_length() < 64 else None
    if turn is None:
        raise NotFoundError(
            f"{agent.name} has no turn {turn_id}", f"list them with `peer agent log {agent.name}`"
        )
    return turn


def read_turn_messages(agent: LocalPeer, turn_id: int) -> tuple[TurnSummary, list[Message]]:
    """Return a turn with the messages that it was given and has sent, or raise `NotFoundError`."""
    turn = _require_turn(agent, turn_id)
    summary = _summarize_turn(agent, turn)
    ids = [*(cause["id"] for cause in summary.causes), *(action.id for action in summary.actions)]
    stored = [message for item_id in ids if item_id and (message := find_message(agent, item_id))]
    return summary, Mailbox(agent.home, agent.identity).to_messages(stored)


def _summarize_turn(agent: LocalPeer, turn: TurnRecord) -> TurnSummary:
    entries = agent.home[JournalStore].list_entries(turn.journal_id)
    own_entries = [entry for entry in entries if turn.id in (entry.turn_id, entry.last_turn_id)]
    calls = agent.home[CallStore].list_in_journal(turn.journal_id)
    details = {
        call.entry_id: {"call": call.id} | ({"decision": call.decision} if call.decision else {})
        for call in calls
    }
    changes = load_changes(turn)
    return TurnSummary(
        id=turn.id,
        started_at=format_timestamp(turn.started_at),
        ended_at=None if turn.ended_at is None else format_timestamp(turn.ended_at),
        request=turn.request_id,
        causes=json.loads(turn.causes),
        outcome=turn.outcome,
        summary=turn.summary,
        error=turn.error,
        engine=turn.engine,
        tokens=turn.tokens,
        cost=None if turn.cost is None else turn.cost / 1e6,
        first_turn=int(turn.journal_id),  # In a copy, it could be any text.
        is_continuation=bool(turn.is_continuation),
        actions=list(describe_actions(agent, own_entries, details)),
        files=changes.files,
        file_count=changes.file_count,
        snapshot_error=changes.error,
        is_undone=changes.is_undone,
    )


def read_turn_files(agent: LocalPeer, turn_id: int) -> Row:
    """Return the `briefing`, the `log`, the changed `files` and the `diff` of a local agent's turn.

    Raises:
        NotFoundError: There is no such turn.
    """
    from peer.agents.snapshots.tracking import read_diff

    turn = _require_turn(agent, turn_id)
    folder = launcher.get_turn_folder(agent.folder or "", turn_id)
    expired = f"[kept only for the last {launcher.KEPT_TURN_FOLDERS} turns on this machine]"
    texts = dict.fromkeys(("briefing", "log"), "" if os.path.isdir(folder) else expired)
    for field, name in (("briefing", launcher.BRIEFING_FILE), ("log", launcher.LOG_FILE)):
        with suppress(OSError), open(os.path.join(folder, name), "rb") as file:
            texts[field] = file.read().decode(errors="replace")
    changes = load_changes(turn)
    diff = f"[no snapshot: {changes.error}]" if changes.error else read_diff(agent, changes)
    return {**texts, "files": changes.files, "diff": diff}
