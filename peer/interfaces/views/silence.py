"""Find the user's dead machines whose agents have work (HEALTH-8).

Everything is judged as of this machine's last look at the heartbeats, so its own sleep, or an
outage of the shared folder, makes no work overdue.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

from peer.agents.peers import iter_hosted_agents
from peer.agents.replication.copies import view_copy
from peer.agents.replication.status import find_current_copy
from peer.agents.requests.board import load_board
from peer.agents.requests.records import list_own_agents
from peer.agents.routines.store import RoutineStore
from peer.agents.status import AgentSummary
from peer.agents.turns.outcomes import is_recalled
from peer.agents.turns.store import TurnStore
from peer.bus.health.liveness import list_confirmed_deaths
from peer.bus.mail.mailbox import POLL_TIMEOUT_S, REPLY_KINDS
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import call_with_timeout
from peer.home.storage import state_keys
from peer.interfaces.views.models import make_action_item
from peer.interfaces.views.standbys import suggest_replacement
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError, ShareError
from soma_registry.inbox import list_inbox


def list_silent_machines(
    peer: LocalPeer, agents: Sequence[AgentSummary], *, offline: bool
) -> Iterator[ActionItem]:
    """Yield an item for each dead machine on which a routine is due or mail waits.

    Args:
        peer: The local machine.
        agents: The user's agents.
        offline: Whether to leave out the mail that only the shared folder shows.
    """
    checked_ms = peer.home.state.get(state_keys.LAST_WALL_MS)
    deaths = list_confirmed_deaths(peer)
    for problem in peer.home.problems.list_open("dead_peer"):
        machine = problem.subject
        hosted = [agent for agent in agents if agent.machine == machine and not agent.is_local]
        if not hosted or machine not in deaths:
            continue
        work = [_describe_work(peer, agent, checked_ms, offline=offline) for agent in hosted]
        if not any(work):
            continue
        text = f"{machine} has stopped responding: {'; '.join(filter(None, work))}"
        remedy = suggest_replacement(peer, machine, hosted)
        yield make_action_item(peer, "silent_machine", machine, text, remedy, problem.since_ms)


def _describe_work(peer: LocalPeer, agent: AgentSummary, now_ms: int, *, offline: bool) -> str:
    """Return a clause about the work that an agent would do if its machine ran, or ""."""
    row = peer.home.neighbours.all().get(agent.name)
    last_state = json.loads(row.agent)["state"] if row and row.agent else ""
    if last_state == "paused":
        return ""
    if _has_due_routine(peer, agent.name, now_ms):
        return f"a routine of {agent.name} is due"
    if _has_waiting_mail(peer, agent, offline=offline):
        return f"a message waits for {agent.name}"
    return f"{agent.name} was answering" if last_state == "busy" and agent.open_questions else ""


def _has_due_routine(peer: LocalPeer, name: str, now_ms: int) -> bool:
    """Every agent has the default heartbeat, which therefore does not count."""
    if copy := find_current_copy(peer, name):
        with suppress(HomeError), view_copy(peer, copy) as agent:
            store = agent.home[RoutineStore]
            pending = agent.home[TurnStore].list_causes("pending")
            runs = filter(None, (store.find_run(cause.subject) for cause in pending))
            return any(run.set_by != "default" for run in runs) or any(
                routine.set_by != "default" and routine.is_approved
                for routine in store.list_all()
                if 0 < routine.next_at <= now_ms
            )
    return False


def _has_waiting_mail(peer: LocalPeer, agent: AgentSummary, *, offline: bool) -> bool:
    """Look on the board, and for other mail in the local outboxes and the shared folder."""
    name = agent.name
    requests = load_board(peer, agent=name, kind="request").requests
    if any(each.state == "queued" and not each.is_cancelling for each in requests):
        return True
    if agent.waiting_messages > sum(each.is_cancelling for each in requests):
        return True
    # A page may hold only a cancelled step and its cancellation, which its author's copy shows.
    copied = (each for each in list_own_agents(peer) if find_current_copy(peer, each))
    others = set(get_authorization(peer).active_members).difference(copied)
    for sender in chain([peer], iter_hosted_agents(peer)):
        others.discard(sender.name)
        if any(
            not is_recalled(sender, message.thread)
            for message in sender.home.messages.list_unacknowledged()
            if message.audience == peer.full_address(name) and not message.auto
            if message.kind in (*REPLY_KINDS, "alert") and message.state in ("waiting", "paged")
        ):
            return True
    if not (offline or peer.home.problems.get_outage()):
        with suppress(ShareError):
            scan = partial(list_inbox, peer.share, name)
            listing = call_with_timeout(scan, POLL_TIMEOUT_S, share=peer.share)
            return any(page.author in others for page in listing.pages)
    return False
