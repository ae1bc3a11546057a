"""The action items about the user's agents."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.oauth import describe_login_fix
from peer.agents.lead.choice import list_leads
from peer.agents.peers import iter_hosted_agents
from peer.agents.replication.status import find_current_copy
from peer.agents.status import AgentSummary
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.senders import explain_missing_insights
from peer.agents.workspace.omissions import list_omissions
from peer.bus.delivery.key_state import get_pause_fix
from peer.bus.mail.assignments import Assignment, AssignmentStore
from peer.home.action_item import ActionItem
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.storage.state_keys import RESTORE_PAUSE
from peer.home.text import format_count, format_timestamp, one_line
from peer.interfaces.views.failed_calls import list_reported_failures, list_unreported_failures
from peer.interfaces.views.models import make_action_item
from peer.interfaces.views.standbys import describe_takeover, list_standby_items
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import has_left
from peer.trust.policy import list_own_machines
from soma_protocol.records import replace

_MAX_NAMES_CHARS = 400


def list_agent_items(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Iterator[ActionItem]:
    """Yield an action item for each thing that keeps one of the agents from its mail."""
    yield from _list_pause_items(peer, agents)
    yield from _list_lead_items(peer)
    # An agent's calls, and the names of its files, are private to it and its owner.
    if not get_agent_name(peer.caller):
        yield from list_reported_failures(peer)
        for local in iter_hosted_agents(peer):
            yield from (*list_unreported_failures(peer, local), *_list_omission_items(peer, local))
    for agent in agents:
        name = agent.name
        items = list(_list_move_items(peer, agent))
        if agent.failed_requests:
            text = f"{name} has {format_count(agent.failed_requests, 'failed request')}"
            remedy = "see why with `peer request list`, or with /requests in a chat"
            items.append(make_action_item(peer, "failed_request", name, text, remedy))
        if agent.stalled_routines:
            text = f"{name} cannot run its routine {agent.stalled_routines}"
            remedy = _suggest_command(agent, "show")
            # A stopped agent has an item of its own, unless its user has paused it.
            kind = "paused_routine" if agent.reason else "stalled_routine"
            items.append(make_action_item(peer, kind, name, text, remedy, severity="warn"))
        if agent.guest_messages:
            count = format_count(agent.guest_messages, "message")
            text = f"{name} is not shown {count} from untrusted peers"
            remedy = f"read with `peer inbox --as {name} --mark-read`"
            items.append(make_action_item(peer, "guest_mail", name, text, remedy, severity="warn"))
        for key in agent.missing_secrets:
            text = f"{name} cannot use a connection without the secret {key}"
            remedy = f"store it with `peer agent secret {name} {key}`"
            items.append(make_action_item(peer, "missing_secret", f"{name}:{key}", text, remedy))
        for connection in agent.missing_logins:
            text = f"{name} cannot use its connection {connection} without your login"
            subject, remedy = f"{name}:{connection}", describe_login_fix(name, connection)
            items.append(make_action_item(peer, "missing_login", subject, text, remedy))
        if agent.connection_problems:
            text = f"{name} could not use a connection when it last tried"
            remedy = f"see the cause with `peer agent show {name}`"
            items.append(make_action_item(peer, "connection", name, text, remedy, severity="warn"))
        if agent.copies and agent.copies.problem:
            text = f"the copies of {name} are not up to date"
            remedy = f"see the cause with `peer agent show {name}`"
            items.append(make_action_item(peer, "stale_copy", name, text, remedy, severity="warn"))
        items += _list_file_items(peer, agent)
        yield from (replace(item, since=agent.last_turn_at or item.since) for item in items)


def list_unserved_requests(peer: LocalPeer) -> list[Assignment]:
    """Return the user's open or failed requests that no agent has, and that none counts."""
    if is_agent_home(peer.home):
        return []
    machines = {peer.address, *map(peer.full_address, list_own_machines(peer))}
    get_host = get_authorization(peer).get_host
    return [
        each
        for each in peer.home[AssignmentStore].list_unsettled()
        if each.requester in machines
        if not get_host(peer.short_name(each.assignee)) or has_left(peer, each.assignee)
    ]


def list_unserved_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each of those requests that has failed."""
    for each in list_unserved_requests(peer):
        if each.state == "failed":
            short_id = each.id[:8]
            text = f"request {short_id} has failed: {each.reason}"
            remedy = f"run `peer request retry {short_id}` or `peer request cancel {short_id}`"
            item = make_action_item(peer, "unserved_request", short_id, text, remedy)
            since = format_timestamp(each.updated_at)
            yield replace(item, since=since, sender=peer.short_name(each.requester))


def _list_omission_items(peer: LocalPeer, agent: LocalPeer) -> Iterator[ActionItem]:
    """Yield the items of a local agent whose turns lack some insights, files, skills or jobs."""
    for authors, remedy in explain_missing_insights(peer, agent):
        names = one_line(", ".join(authors), _MAX_NAMES_CHARS)
        text = f"{agent.name} is not shown the insights of {names} without your approval"
        yield make_action_item(peer, "withheld_insights", agent.name, text, remedy, severity="warn")
    omissions = list_omissions(load_agent_config(agent.home), with_minor=False)
    if not omissions:
        return
    text, remedy = f"{omissions[0].subject} {omissions[0].problem}", omissions[0].remedy
    if len(omissions) > 1:
        names = one_line(", ".join(each.subject for each in omissions), _MAX_NAMES_CHARS)
        text = f"{len(omissions)} files, skills or jobs are cut or unused: {names}"
        remedy = f"see each with its fix in `peer agent show {agent.name}`"
    yield make_action_item(
        peer, "omission", agent.name, f"{agent.name}: {text}", remedy, severity="warn"
    )


def _list_lead_items(peer: LocalPeer) -> Iterator[ActionItem]:
    leads = list_leads(peer)
    if len(leads) > 1:
        text = f"{' and '.join(leads)} are named as the lead; {leads[0]} counts"
        machine = get_authorization(peer).get_host(leads[1])
        place = "" if machine == peer.name else f"on {machine}, "
        remedy = f"{place}run `peer agent add {leads[1]} --no-lead`"
        yield make_action_item(peer, "several_leads", leads[0], text, remedy, severity="warn")


def _list_move_items(peer: LocalPeer, agent: AgentSummary) -> Iterator[ActionItem]:
    name = agent.name
    if agent.has_moved_away:
        text = f"{name} has moved to {agent.machine}, and takes no turns here"
        remedy = f"`peer agent remove {name}` deletes only its old key, log and secrets here"
        yield make_action_item(peer, "moved_agent", name, text, remedy, severity="warn")
    if agent.state == "offline" and find_current_copy(peer, name):
        text = f"{name} is offline, because {agent.machine} is silent"
        move = f"if that is lost, run `peer agent move {name} ~/agents/{name}`"
        remedy = describe_takeover(agent) or move
        yield make_action_item(peer, "offline_agent", name, text, remedy, severity="warn")
    yield from list_standby_items(peer, agent)


def _list_pause_items(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Iterator[ActionItem]:
    """Yield one item for a machine's agents that are paused for one reason, such as a login."""
    groups: dict[tuple[str, str], list[AgentSummary]] = {}
    for agent in agents:
        if agent.state in ("paused", "damaged") and agent.reason != PAUSED_BY_USER:
            groups.setdefault((agent.machine, agent.reason), []).append(agent)
    for (_, reason), members in groups.items():
        first = members[0]
        subject = f"{first.name} takes" if len(members) == 1 else f"{len(members)} agents take"
        text = f"{subject} no turns: {reason}"
        remedy = _suggest_command(first, "show" if first.state == "damaged" else "log")
        if reason == RESTORE_PAUSE:
            remedy = get_pause_fix(reason)
        item = make_action_item(peer, "paused_agent", first.name, text, remedy)
        yield replace(item, since=first.last_turn_at or item.since)


def _suggest_command(agent: AgentSummary, verb: str) -> str:
    place = "" if agent.is_local else f"on {agent.machine}, "
    return f"{place}see `peer agent {verb} {agent.name}`"


def _list_file_items(peer: LocalPeer, agent: AgentSummary) -> Iterator[ActionItem]:
    name = agent.name
    if agent.pending_edit:
        text = f"{name}'s agent.toml has an edit that is not in effect"
        remedy = f"review and apply it with `peer agent add {name}`"
        yield make_action_item(peer, "agent_edit", name, text, remedy, severity="warn")
    if agent.snapshot_error:
        problem, _, remedy = agent.snapshot_error.rpartition("; ")
        text = f"{name}'s last turn cannot be undone: {problem}"
        yield make_action_item(peer, "snapshot", name, text, remedy, severity="warn")
    if agent.set_aside_turn:
        text = f"{name} wrote files that could run by themselves, which were set aside"
        remedy = f"see them with `peer agent log {name} {agent.set_aside_turn}`"
        yield make_action_item(peer, "set_aside", name, text, remedy, severity="warn")
