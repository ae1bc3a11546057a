"""Turn each new or changed goal into one request for the lead, which plans it (ASSIGN-6).

All machines see a goal. Those that trust each other leave it to the first of them, which they
derive from the roster. If that one knows no agent for a goal, it keeps the goal until a lead is
named, or until the heartbeat of a lead on another machine arrives.
"""

from __future__ import annotations

from hashlib import sha256

from peer.agents.assignments.listings import list_addressees
from peer.agents.assignments.steps import withdraw
from peer.agents.lead.choice import find_goal_agent, list_goal_agents
from peer.agents.requests.board import find_request
from peer.agents.turns.cancellation import queue_order
from peer.bus.mail.assignments import AssignmentStore, Terms, store_unassigned
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item
from peer.bus.mail.sender import find_message
from peer.home.caller import GOAL_PROGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.goals import list_goals, load_effective_charters
from peer.trust.policy import build_classifier
from soma_protocol.governance.documents import STEWARD_ROLE, Member
from soma_protocol.messages import Question
from soma_protocol.page import ALL

# The text may be another steward's, so the question must not count as written by the owner.
_AUTHOR = SenderFields(agent=GOAL_PROGRAM)
_KEPT = "kept"  # In place of the digest of a goal that no agent has got.
_NEW = "There is a new goal, {id}: {text}"
_CHANGED = "The goal {id} has changed: {text}\nKeep the earlier work that still serves it."
_PLAN = """\
No other agent is woken for it. Send a question for each step to the teammate that suits it, with \
`after` if it needs an earlier step's answer, and do your own part. You are woken again when all \
steps have ended; then say what was done."""
_WORK = "No other agent is woken for it. Do what you can towards it, and say what was done."


def assign_new_goals(host: LocalPeer) -> None:
    """Store a question for each new goal that is this machine's task. Requires a transaction."""
    texts: dict[str, list[str]] = {}
    for row in list_goals(load_effective_charters(host.home, host.identity.network)):
        texts.setdefault(row["id"], []).append(row["text"])
    digests = {id: sha256(repr(each).encode()).hexdigest()[:16] for id, each in texts.items()}
    stored = host.home.state.get(state_keys.KNOWN_GOALS)
    # A new or repaired machine cannot tell which goals the agents have had, so it repeats none.
    entries = (entry.partition("=") for entry in (digests if stored is None else stored.split()))
    known = {id: digest or digests.get(id) for id, _, digest in entries}
    for goal_id in known.keys() - digests.keys():
        _cancel_requests(host, goal_id, with_begun=True)
    for goal_id, digest in digests.items():
        if known.get(goal_id) != digest and not _hand_over(host, goal_id, known.get(goal_id)):
            digests[goal_id] = _KEPT
    host.home.state.put(state_keys.KNOWN_GOALS, " ".join(map("=".join, sorted(digests.items()))))


def renew_goals(host: LocalPeer) -> None:
    """Let a machine's next tick treat all goals as new. Requires a transaction."""
    host.home.state.put(state_keys.KNOWN_GOALS, "")
    host.home.state.delete(state_keys.GOAL_DOCUMENTS)


def _hand_over(host: LocalPeer, goal_id: str, earlier: str | None) -> bool:
    """Ask a goal's agent, unless another machine does. Return False if the goal must be kept."""
    is_kept = earlier == _KEPT
    if not is_kept and _elect_machine(host, list_goal_agents(host, goal_id)) != host.name:
        return True
    # The first agent that is added need not be the one that is meant to lead.
    name = find_goal_agent(host, goal_id, needs_lead=is_kept)
    if not (name and build_classifier(host).has_same_user(name)):
        return False
    _cancel_requests(host, goal_id, with_begun=False)
    address = host.full_address(name)
    [goal] = (each for each in get_policy_for(host, address).goals if each.id == goal_id)
    news = (_CHANGED if earlier and not is_kept else _NEW).format(id=goal.id, text=goal.text)
    has_team = any(map(build_classifier(host).is_agent, {*list_addressees(host, ALL)} - {address}))
    question = Question(text=f"{news}\n{_PLAN if has_team else _WORK}", goal=goal.id)
    item = compose_item(host, question, ItemOptions(sender=_AUTHOR))
    store_unassigned(host, [item], Terms(address))
    return True


def _cancel_requests(host: LocalPeer, goal_id: str, *, with_begun: bool) -> None:
    """Cancel the unfinished requests that this machine has made of a goal's earlier text."""
    for entry in host.home[AssignmentStore].list_unsettled():
        question = find_message(host, entry.id) if entry.goal == goal_id else None
        if not (question and question.is_local and question.agent == _AUTHOR.agent):
            continue
        if with_begun or find_request(host, entry.id).state == "queued":
            withdraw(host, entry.id)
            if entry.assignee:
                queue_order(host, entry.assignee, entry.id, "cancel")


def _elect_machine(host: LocalPeer, agents: list[str]) -> str:
    """Return the name of the machine that asks some agents: if possible, that of a steward."""
    authorization = get_authorization(host)
    roster = authorization.roster
    machines = [
        member
        for address in (host.address, *list_addressees(host, ALL))
        if (member := authorization.find_member(host.short_name(address))) and not member.host
    ]
    list_users = build_classifier(host).list_users
    owners = {user for name in agents for user in list_users(name)}

    def rank(machine: Member) -> tuple[bool, bool, bool, str]:
        has_agents = not owners.isdisjoint(list_users(machine.name))
        is_first = roster is not None and roster.is_owner(machine.name)
        return not has_agents, STEWARD_ROLE not in machine.roles, not is_first, machine.name

    return min(machines, key=rank).name if machines else ""
