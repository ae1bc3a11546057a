"""Turn each new goal into one request, which one agent breaks into further ones (ASSIGN-6).

All machines see a new goal. Those that trust each other leave it to the first of them, which they
derive from the roster. An agent that is added later finds the goal in its briefings.
"""

from __future__ import annotations

from peer.agents.assignments.listings import list_addressees
from peer.agents.assignments.steps import withdraw
from peer.bus.mail.assignments import AssignmentStore, Terms, store_unassigned
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.goals import list_goals, load_effective_charters
from peer.trust.policy import build_classifier
from soma_protocol.governance.documents import STEWARD_ROLE, Member
from soma_protocol.messages import Question
from soma_protocol.page import ALL

# The text may be another steward's, so the question must not count as written by the owner.
_AUTHOR = SenderFields(agent="charter")
_INSTRUCTION = """\
There is a new goal, {id}: {text}
You are the only agent that is woken for it. Turn it into requests: send a question for each first \
step to the teammate or squad that suits it, and do your own part. Then say what was done."""


def assign_new_goals(host: LocalPeer) -> None:
    """Store a question for each new goal that is this machine's task. Requires a transaction."""
    authorization = get_authorization(host)
    members = [
        member
        for address in (host.address, *list_addressees(host, ALL))
        if (member := authorization.find_member(host.short_name(address)))
    ]
    agents = [member for member in members if member.host]
    applicable = {
        goal.id: goal
        for agent in agents
        for goal in get_policy_for(host, host.full_address(agent.name)).goals
    }
    stored = host.home.state.get(state_keys.KNOWN_GOALS)
    active_ids = {
        row["id"] for row in list_goals(load_effective_charters(host.home, host.identity.network))
    }
    # A new or repaired machine cannot tell which goals the agents have had, so it repeats none.
    known_ids = active_ids if stored is None else set(stored.split())
    if agents and _elect_machine(host, members) == host.name:
        for goal in applicable.values():
            if goal.id not in known_ids:
                question = Question(
                    text=_INSTRUCTION.format(id=goal.id, text=goal.text), goal=goal.id
                )
                item = compose_item(host, question, ItemOptions(sender=_AUTHOR))
                store_unassigned(host, [item], Terms(ALL))
    for entry in host.home[AssignmentStore].list_open():
        is_for_goal = entry.target == ALL and not entry.is_offer
        if is_for_goal and not entry.assignee and entry.goal not in active_ids:
            withdraw(host, entry.id)
    host.home.state.put(state_keys.KNOWN_GOALS, " ".join(sorted(active_ids)))


def _elect_machine(host: LocalPeer, members: list[Member]) -> str:
    """Return the name of the machine that assigns goals: if possible, that of a steward."""
    roster = get_authorization(host).roster
    assert roster is not None
    list_users = build_classifier(host).list_users
    owners = {user for member in members if member.host for user in list_users(member.name)}

    def rank(machine: Member) -> tuple[bool, bool, bool, str]:
        has_agents = not owners.isdisjoint(list_users(machine.name))
        is_first = roster.is_owner(machine.name)
        return not has_agents, STEWARD_ROLE not in machine.roles, not is_first, machine.name

    return min((member for member in members if not member.host), key=rank).name
