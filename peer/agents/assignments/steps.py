"""Give each of a requester's unassigned questions to exactly one peer (ASSIGN-1 to ASSIGN-5).

Only the requester's machine changes an assignment, so no lock in the shared folder is needed.

    blocked    It waits for the answers to other requests.
    queued     It waits for a live member.
    offered    It waits for the first claim.
    assigned   One peer has it, and reports when it is done, has failed or is cancelled.
    recalling  That peer has failed or is paused, and is asked to give it back.

A question goes to a second member only after the first has confirmed that it has cancelled it
without a change. Silence never moves a question, because the silent member may be working on it.

All functions that write require a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping

from peer.agents.assignments import answers, dependencies
from peer.agents.assignments.listings import (
    has_project,
    list_candidates,
    list_claimants,
    queue_automatic,
    send_listings,
)
from peer.agents.definition.config import load_agent_config
from peer.agents.peers import find_owner
from peer.agents.teammates.routing import rank_members
from peer.agents.turns.outcomes import SILENCE, is_given_up
from peer.agents.turns.states import FINISHED_STATES, apply_event, load_state
from peer.agents.turns.store import TurnStore
from peer.bus.mail.assignments import (
    UNASSIGNED,
    Assignment,
    AssignmentStore,
    Dependency,
    get_target_address,
)
from peer.bus.mail.sender import find_message, list_passed
from peer.home.agent_facts import is_agent_home
from peer.home.ingest import ingest_knowledge
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.governance.outgoing import UnpagedItem
from peer.trust.approvals.signed import reevaluate_queued_item
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.escalations import compose_automatic
from peer.trust.members import find_epoch, has_left
from soma_protocol import DAY_MS
from soma_protocol.messages import ControlResult, Note, Question, Signal, SignalStep

KEPT_DAYS = 90
_LEADS_ADVICE = "If it stays silent, the lead is told, and can give the step to another agent."
SILENT_PROBLEM = "silent_assignee"
_OWN_ONLY = "; only your own peers count, because it has a project"
_LISTED_FIELDS = ("state", "assignee", "reason")


def advance_assignments(peer: LocalPeer) -> None:
    """Take every step that has become possible for the local peer's open assignments."""
    store = peer.home[AssignmentStore]
    own = [entry for entry in store.list_unsettled() if entry.requester in (peer.address, "")]
    for assignment in sorted(own, key=lambda entry: entry.priority):
        advance(peer, assignment.id)
    # A dependent may have come before its dependency, and a failure spreads in the order of age.
    for assignment in own:
        if assignment.after and not assignment.assignee:
            advance(peer, assignment.id)
    store.prune(peer.clock.wall_ms() - KEPT_DAYS * DAY_MS)


def advance(peer: LocalPeer, request_id: str) -> None:
    """Take the possible steps of one of the local peer's assignments."""
    stored = peer.home[AssignmentStore].find(request_id)
    if stored is None or stored.state in ("done", "cancelled"):
        return
    if not stored.requester:
        _advance_wait(peer, stored)
    elif _is_abandoned(peer, stored):
        withdraw(peer, request_id)
    elif not stored.is_finished:
        save(peer, stored, stored)
    elif not stored.assignee and dependencies.explain_failure(stored):
        save(peer, stored, _follow_retries(peer, stored))


def _advance_wait(peer: LocalPeer, stored: Assignment) -> None:
    """Let a task's wait be `blocked`, `failed` or `queued`. The task's scheduler does the rest."""
    changed = _await_dependencies(peer, stored._replace(state="blocked"))
    now_ms = peer.clock.wall_ms()
    if changed.state == "failed" and now_ms - stored.updated_at > KEPT_DAYS * DAY_MS:
        changed = changed._replace(state="cancelled")
    if changed != stored:
        peer.home[AssignmentStore].save(changed._replace(updated_at=now_ms))


def _follow_retries(peer: LocalPeer, assignment: Assignment) -> Assignment:
    """Let a question that has failed with a dependency wait again, once none has failed."""
    assignment = dependencies.follow_dependencies(peer, assignment)
    if reason := dependencies.explain_failure(assignment):
        return assignment._replace(reason=reason)
    _restart_wait(peer, assignment.id)
    return assignment._replace(state="blocked")


def _is_abandoned(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether an assignment's parent is cancelled, so that it must not be assigned."""
    parent = peer.home[TurnStore].find_request(assignment.parent) if assignment.parent else None
    return parent is not None and bool(parent.cancelled_at)


def save(peer: LocalPeer, stored: Assignment, changed: Assignment) -> Assignment:
    """Take the steps that follow from a change. Store, announce and return the result."""
    previous_state = None
    while not changed.is_finished and changed.state != previous_state:
        previous_state = changed.state
        changed = _check_question(peer, changed) or _STEPS[changed.state](peer, changed)
    is_changed = any(getattr(stored, name) != getattr(changed, name) for name in _LISTED_FIELDS)
    if is_changed:
        changed = changed._replace(updated_at=peer.clock.wall_ms())
        _report_change(peer, changed)
    changed = send_listings(peer, changed, is_changed=is_changed)
    if changed != stored:
        peer.home[AssignmentStore].save(changed)
    return changed


def _check_question(peer: LocalPeer, assignment: Assignment) -> Assignment | None:
    """Return the assignment as finished if its question can no longer be delivered, or None."""
    question = find_message(peer, assignment.id)
    if question is None and not assignment.assignee:
        return assignment._replace(state="cancelled", text="", reason="")
    if question is not None and question.state in ("dropped", "expired"):
        audience = get_target_address(peer, assignment.target)
        if question.state == "expired":  # It may have been read, so it stays with its assignee.
            return assignment._replace(state="failed", reason="its question has expired")
        peer.home[AssignmentStore].readdress(assignment.id, audience, UNASSIGNED)
        reason = "the charter or a steward has refused its question"
        return assignment._replace(state="failed", assignee="", reason=reason)
    notes = list_passed(peer, question) if question and assignment.after else []
    if any(
        note.audience == assignment.assignee and note.state in ("dropped", "expired")
        for note, _ in notes
    ):  # The assignee cannot have begun without it.
        audience = get_target_address(peer, assignment.target)
        peer.home[AssignmentStore].readdress(assignment.id, audience, UNASSIGNED)
        reason = "an earlier answer was refused by a steward, or has expired"
        return assignment._replace(state="failed", assignee="", reason=reason)
    return None


def _await_dependencies(peer: LocalPeer, assignment: Assignment) -> Assignment:
    assignment = dependencies.follow_dependencies(peer, assignment)
    if reason := dependencies.explain_failure(assignment):
        return assignment._replace(state="failed", reason=reason)
    if assignment.awaited_ids:
        return assignment._replace(reason=dependencies.explain_wait(peer, assignment))
    return assignment._replace(state="queued", reason="")


def _may_read_answers(peer: LocalPeer, assignment: Assignment, address: str) -> bool:
    replies = dependencies.load_replies(peer, assignment) or []
    return not answers.explain_refusal(peer, replies, address)


def _watch(peer: LocalPeer, assignment: Assignment, address: str, request_id: str) -> Assignment:
    """Ask a peer for a report, and again in each new epoch, in which it may have forgotten that."""
    watched = f"{address} {find_epoch(peer, address) or ''}"
    if address == peer.address or watched == assignment.watched:
        return assignment
    step: SignalStep = "recall" if assignment.state == "recalling" else "watch"
    queue_automatic(peer, address, Signal(request=request_id, step=step))
    return assignment._replace(watched=watched)


def _choose_member(peer: LocalPeer, assignment: Assignment) -> Assignment:
    if not assignment.is_for_group:
        if not has_left(peer, assignment.target):
            return assign(peer, assignment, assignment.target)
        reason = f"{peer.short_name(assignment.target)} has left"
        return assignment._replace(state="failed", reason=reason)
    if doubted := _check_doubt(peer, assignment):
        return doubted
    if assignment.is_offer:
        return assignment._replace(state="offered")
    if members := _rank_live_members(peer, assignment):
        members.sort(key=lambda address: not _may_read_answers(peer, assignment, address))
        return assign(peer, assignment, members[0])._replace(is_movable=_is_agent(peer, members[0]))
    other = "other " if assignment.tried else ""
    reason = f"no {other}member of {assignment.target} is live, trusted and not paused"
    return assignment._replace(reason=reason + _OWN_ONLY * has_project(peer, assignment))


def _await_claim(peer: LocalPeer, assignment: Assignment) -> Assignment:
    reason = "it is offered, and nobody has taken it yet"
    if not list_claimants(peer, assignment):
        reason = "it is offered, but no trusted member may take it yet"
        reason += _OWN_ONLY * has_project(peer, assignment)
    return _check_doubt(peer, assignment) or assignment._replace(reason=reason)


def _check_doubt(peer: LocalPeer, assignment: Assignment) -> Assignment | None:
    """Return the assignment as failed if it comes from a backup or a copy that may be behind."""
    state = peer.home.state
    is_handed_over = is_agent_home(peer.home) and not state.get(state_keys.DOUBT_UNTIL)
    if assignment.epoch == state.epoch or is_handed_over:
        return None
    reason = "a member may have got it before the restore or the move; check that, then retry it"
    return assignment._replace(state="failed", reason=reason)


def _rank_live_members(peer: LocalPeer, assignment: Assignment) -> list[str]:
    """Return the full addresses of the members that could get a question now, the best first."""
    members = list_candidates(peer, assignment)
    agents = [address for address in members if _is_agent(peer, address)]
    if agents:  # The machines in a squad of agents are there for trust, and may have no reader.
        members = agents
    message = find_message(peer, assignment.id)
    if message is None:
        return []
    item = load_stored_item(message.data, understood=True)
    assert isinstance(item.body, Question)
    permitted = [
        address
        for address in members
        if address not in assignment.tried.split() and address != assignment.assignee
        if evaluate_policy(peer, Question.kind, address, by_user=item.head.is_by_user).verdict
        != "forbidden"
    ]
    return rank_members(peer, item.body, permitted) if permitted else []


def _is_agent(peer: LocalPeer, address: str) -> bool:
    return bool(address and get_authorization(peer).get_host(peer.short_name(address)))


def _is_paused(peer: LocalPeer, address: str) -> bool:
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    return bool(neighbour and neighbour.agent and json.loads(neighbour.agent)["state"] == "paused")


def assign(peer: LocalPeer, assignment: Assignment, address: str) -> Assignment:
    """Queue the question for the peer with a full address, and return the changed assignment."""
    if (replies := dependencies.load_replies(peer, assignment)) is None:
        return assignment._replace(state="blocked")
    if reason := answers.explain_refusal(peer, replies, address) or answers.explain_flaw(
        peer, replies
    ):
        return assignment._replace(state="failed", reason=reason)
    answers.pass_on(peer, replies, address, assignment.id)
    message = peer.home.messages.get(assignment.id)
    peer.home[AssignmentStore].readdress(assignment.id, address, "waiting")
    ingest_knowledge(peer, load_stored_item(message.data, understood=True), address)
    reevaluate_queued_item(peer, UnpagedItem(message.id, address, message.data))
    _restart_wait(peer, assignment.id)
    return assignment._replace(state="assigned", assignee=address, reason="", watched="")


def _restart_wait(peer: LocalPeer, question_id: str) -> None:
    """Let the request that has asked a question wait for it from now on, also after a failure."""
    asked = peer.home[TurnStore].find_cause(SILENCE, question_id)
    if asked is not None and asked.state != "dropped":
        asked = asked._replace(added_at=peer.clock.wall_ms(), text="", turn_id=None)
        if asked.state == "awaited":
            peer.home[TurnStore].save_cause(asked)
        else:
            apply_event(peer, asked, "reopen")


def _follow_assignee(peer: LocalPeer, assignment: Assignment) -> Assignment:
    address = assignment.assignee
    question = None if _is_agent(peer, address) else find_message(peer, assignment.id)
    if question and answers.list_received_answer(peer, question):
        return assignment._replace(state="done", reason="")
    name = peer.short_name(address)
    if has_left(peer, address):
        return assignment._replace(state="failed", reason=f"{name} has left, and may have begun it")
    if not _is_agent(peer, address):
        return assignment
    if is_given_up(peer, assignment.id, address):
        return assignment._replace(state="cancelled", reason="")
    if (
        assignment.state == "assigned"
        and _is_paused(peer, address)
        and _may_recall(peer, assignment)
    ):
        return assignment._replace(state="recalling", watched="")
    is_silent = peer.home.neighbours.is_silent(name)
    reason = f"{name} is silent, and keeps it because it may be working" if is_silent else ""
    return _watch(peer, assignment._replace(reason=reason), address, assignment.id)


def _may_recall(peer: LocalPeer, assignment: Assignment) -> bool:
    return bool(assignment.is_movable and _rank_live_members(peer, assignment))


_STEPS: Mapping[str, Callable[[LocalPeer, Assignment], Assignment]] = {
    "blocked": _await_dependencies,
    "queued": _choose_member,
    "offered": _await_claim,
    "assigned": _follow_assignee,
    "recalling": _follow_assignee,
}


def apply_report(peer: LocalPeer, author: str, report: Signal) -> None:
    """Apply what the peer with a full address reports about a request that it was asked about."""
    store = peer.home[AssignmentStore]
    for stored in store.list_unsettled():
        is_named = report.request in (stored.id, *(each.id for each in stored.after))
        if (
            not is_named
            or stored.requester not in (peer.address, "")
            or _is_abandoned(peer, stored)
        ):
            continue
        if (stored.id, stored.assignee) == (report.request, author):
            save(peer, stored, _follow_report(peer, stored, report.step))
        elif not stored.assignee and (
            not stored.is_finished or dependencies.explain_failure(stored)
        ):
            changed = dependencies.apply_report(stored, author, report)
            is_reopened = report.step == "retried" and changed != stored and not stored.is_finished
            store.save(changed._replace(state="blocked") if is_reopened else changed)
            advance(peer, stored.id)


def _follow_report(peer: LocalPeer, assignment: Assignment, step: SignalStep) -> Assignment:
    name = peer.short_name(assignment.assignee)
    if step in ("done", "cancelled"):
        return assignment._replace(state="done" if step == "done" else "cancelled", reason="")
    if (assignment.state, step) == ("assigned", "failed"):
        if _may_recall(peer, assignment):
            return assignment._replace(state="recalling", watched="")
        return assignment._replace(state="failed", reason=f"{name} has failed on it")
    if (assignment.state, step) == ("failed", "retried"):
        _restart_wait(peer, assignment.id)
        return assignment._replace(state="assigned", reason="")
    if (assignment.state, step) == ("recalling", "kept"):
        return assignment._replace(state="assigned", is_movable=False, watched="")
    if step == "returned":
        audience = get_target_address(peer, assignment.target)
        peer.home[AssignmentStore].readdress(assignment.id, audience, UNASSIGNED)
        tried = f"{assignment.tried} {assignment.assignee}".strip()
        if not is_agent_home(peer.home):
            text = f"{name} has given request {assignment.id[:8]} back, so another member gets it."
            _tell_user(peer, text)
        return assignment._replace(state="queued", assignee="", is_movable=False, tried=tried)
    return assignment


def confirm_claim(peer: LocalPeer, claimant: str, request_id: str) -> None:
    """Give an offered question to the peer with a full address, or tell it why that is too late."""
    advance(peer, request_id)
    stored = peer.home[AssignmentStore].find(request_id)
    if stored is None or stored.requester != peer.address or stored.assignee == claimant:
        return
    is_eligible = stored.state == "offered" and claimant in list_claimants(peer, stored)
    if is_eligible and _may_read_answers(peer, stored, claimant):
        save(peer, stored, assign(peer, stored, claimant))
    elif claimant in stored.listed_to.split():
        reason = "it is no longer offered to you"
        if stored.assignee:
            reason = f"{peer.short_name(stored.assignee)} has taken it"
        text = f"You do not get request {request_id[:8]}, because {reason}."
        queue_automatic(peer, claimant, Note(text=text))


def is_with_agent(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether an agent has an assignment's question, so that orders must go to that one."""
    return _is_agent(peer, assignment.assignee) and not has_left(peer, assignment.assignee)


def control_assignment(peer: LocalPeer, request_id: str, action: str) -> ControlResult:
    """Carry out `cancel` or `retry` on one of the local peer's assignments."""
    stored = peer.home[AssignmentStore].find(request_id)
    assert stored is not None
    name, assignee = f"request {request_id[:8]}", peer.short_name(stored.assignee)
    if is_with_agent(peer, stored):
        text = f"{name} has just gone to {assignee}; {action} it again"
    elif action == "cancel" and stored.state != "done":
        withdraw(peer, request_id)
        return ControlResult(is_applied=True, text=f"{name} is cancelled")
    elif stored.state != "failed":
        text = f"{name} is done" if stored.state == "done" else f"{name} has not failed"
    elif stored.assignee:
        text = f"{assignee} may have begun {name}; check that, cancel it and send a new one"
    elif any((each.kind, each.state) == ("request", "cancelled") for each in stored.after):
        text = f"{name} comes after a request that was cancelled; send a new one"
    elif (retried := _retry(peer, stored)).state == "failed":
        text = f"{name} has failed again: {retried.reason}"
    else:
        return ControlResult(is_applied=True, text=f"{name} is queued again")
    return ControlResult(is_applied=False, text=text)


def withdraw(peer: LocalPeer, request_id: str) -> None:
    """Cancel one of the local peer's assignments. An agent that has it needs an order too."""
    stored = peer.home[AssignmentStore].find(request_id)
    if stored is None or stored.requester != peer.address:
        return
    if stored.state not in ("done", "cancelled"):
        if not stored.assignee:
            peer.home[AssignmentStore].readdress(
                stored.id, get_target_address(peer, stored.target), "dropped"
            )
        elif not (_is_agent(peer, stored.assignee) or has_left(peer, stored.assignee)):
            note = Note(text=f"Request {stored.id[:8]} is cancelled, and needs no answer.")
            queue_automatic(peer, stored.assignee, note)
        save(peer, stored, stored._replace(state="cancelled", reason=""))


def _retry(peer: LocalPeer, stored: Assignment) -> Assignment:
    """Start again with a failed assignment of the local peer that has no assignee."""
    changed = stored._replace(state="queued", reason="", watched="", epoch=peer.home.state.epoch)
    if stored.after:
        after = tuple(Dependency(each.id, each.agent, kind=each.kind) for each in stored.after)
        changed = changed._replace(state="blocked", after=after)
    changed = save(peer, stored, changed)
    # It may still fail, so a finished parent waits again only once the question is assigned.
    is_over = stored.parent and load_state(peer, stored.parent) in FINISHED_STATES
    if not (changed.is_finished or is_over):
        _restart_wait(peer, stored.id)
    return changed


def _report_change(peer: LocalPeer, assignment: Assignment) -> None:
    """Tell the user of a silent assignee, and of a failure about which no agent has written."""
    problems, now_ms = peer.home.problems, peer.clock.wall_ms()
    short_id = assignment.id[:8]
    if assignment.assignee and assignment.reason and not assignment.is_finished:
        text = f"request {short_id} is stalled: {assignment.reason}"
        remedy = f"check its machine, or run `peer request cancel {short_id}`"
        if problems.open(SILENT_PROBLEM, "warn", text, remedy, now_ms, assignment.id):
            is_lead = is_agent_home(peer.home) and load_agent_config(peer.home).lead
            advice = _LEADS_ADVICE if is_lead else f"To end that, {remedy}."
            _tell_user(peer, f"The {text}. {advice}")
        return
    problems.resolve(SILENT_PROBLEM, now_ms, assignment.id)
    is_unreported = not assignment.assignee or has_left(peer, assignment.assignee)
    if assignment.state == "failed" and is_unreported and not is_agent_home(peer.home):
        _tell_user(peer, f"Request {short_id} has failed: {assignment.reason}.")


def _tell_user(peer: LocalPeer, text: str) -> None:
    if is_agent_home(peer.home):
        queue_automatic(peer, find_owner(peer), Note(text=text))
        return
    note = compose_automatic(peer, Note(text=text))
    peer.home.received.add_direct(note, peer.address, peer.clock.wall_ms(), is_internal=True)
