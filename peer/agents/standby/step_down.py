"""Stop an agent whose other key has taken over, and make this machine its standby (STANDBY-6).

The agent's database becomes this machine's copy, so the agent survives even if the new host never
sends one. Its directory, key and secrets stay. `identity.json` is deleted last, so a kill repeats
the whole step.
"""

from __future__ import annotations

from contextlib import closing

from peer.agents import identities
from peer.agents.definition.config import load_agent_config
from peer.agents.moving.handover import is_at_work
from peer.agents.moving.plan import list_inherited_grants, list_self_running
from peer.agents.peers import open_hosted_agent
from peer.agents.replication.send import keep_own_copy
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.standby.evidence import is_unresponsive
from peer.agents.standby.grants import build_confirmation
from peer.agents.standby.stop_report import report_stop
from peer.agents.standby_record import Standby, save_standby
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import read_identity
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.terms import find_term
from soma_protocol.governance.documents import Member


def must_step_down(host: LocalPeer, member: Member) -> bool:
    """Return whether a machine still has an agent whose key here has become the spare."""
    folder = identities.get_agent_folder(host, member.name)
    is_present = identities.has_agent(host, member.name)
    return is_present and identities.get_key_state(member, folder) == "spare"


def step_down(host: LocalPeer, member: Member) -> bool:
    """Turn an agent into a standby, or return False if one of its processes has yet to end.

    Raises:
        SomaError: The home or the shared folder cannot be used.
    """
    folder = identities.get_agent_folder(host, member.name)
    with identities.lock_agents(host):
        if not must_step_down(host, member):  # Another process has done it.
            return True
        agent = open_hosted_agent(host, folder)
        with closing(agent.home), lock.try_acquire(folder) as is_acquired:
            if not (is_acquired and _stop_work(agent, folder)):
                return False
            report_stop(host, agent, member)
            standby = _build_record(host, agent, member)
            with host.home.transaction():
                host.home.state.put(state_keys.FORMER_DIRECTORY[member.name], standby.directory)
                save_standby(host, standby)
        identities.clear_identity(host, member.name)
    return True


def report_retired_key(host: LocalPeer, member: Member) -> None:
    """Report the stop of an agent whose key here was replaced before this machine saw the term.

    Raises:
        SomaError: The home or the shared folder cannot be used.
    """
    if not identities.has_agent(host, member.name):
        return
    folder = identities.get_agent_folder(host, member.name)
    key = read_identity(folder).key
    term = find_term(host.home, member.keys[-1].key)
    retired = (entry for entry in member.keys if entry.state == "retired")
    own_terms = [entry.term or 0 for entry in retired if entry.key == key]
    # Only the term that has replaced this key tells from which copy the agent has continued.
    if not (term and own_terms == [term.number - 1] and term.number == member.term):
        return
    agent = open_hosted_agent(host, folder)
    with closing(agent.home), lock.try_acquire(folder) as is_acquired:
        if is_acquired and _stop_work(agent, folder):
            report_stop(host, agent, member)


def _stop_work(agent: LocalPeer, folder: str) -> bool:
    """Tell an agent that its key is replaced, and return whether all its processes have ended."""
    if _is_active(agent, folder):
        refresh_documents(agent)  # Once it has the term, its turn ends and it sends no call.
    end_dead_turn(agent)
    return not (is_at_work(agent) or _is_active(agent, folder))


def _is_active(agent: LocalPeer, folder: str) -> bool:
    member = get_authorization(agent).find_member(agent.name)
    return identities.get_key_state(member, folder) == "active"


def _build_record(host: LocalPeer, agent: LocalPeer, member: Member) -> Standby:
    """Keep an agent's copy, and return a record that confirms the grants which it has had here."""
    config = load_agent_config(agent.home)
    copy = keep_own_copy(host, agent)
    row = host.home.neighbours.all().get(member.host)
    return Standby(
        name=member.name,
        key=agent.signer.key,
        directory=config.directory,
        confirmed=build_confirmation(
            config, list_inherited_grants(agent, config), list_self_running(copy)
        ),
        is_replaced=not agent.home.state.has(state_keys.IS_HANDED_OVER),
        unsure_at=host.clock.wall_ms() if row is None or is_unresponsive(host, row) else 0,
    )
