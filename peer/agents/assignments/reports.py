"""Tell a requester when a request has ended, and give back one that is untouched (ASSIGN-3).

A peer that waits for a request or a task asks once, with the signal `watch` or `recall`, or with
`await` if it needs the answer. The holder stores that, and queues each report in the transaction
that records it as sent. `results` chooses the reports on a machine's tasks. All functions that
write require a transaction.
"""

from __future__ import annotations

from peer.agents.assignments import answers
from peer.agents.assignments.listings import queue_automatic
from peer.agents.journal.store import NOTICE, READ, JournalStore
from peer.agents.turns.cancellation import GIVEN_BACK, cancel_request, is_given_back
from peer.agents.turns.causes import list_own_replies
from peer.agents.turns.states import apply_event, load_state
from peer.agents.turns.store import CANCELLING, Request, TurnStore
from peer.agents.turns.succession import may_be_served
from peer.bus.mail.sender import find_message, list_passed
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import is_muted
from peer.trust.policy import Action, build_classifier, find_allowed_ids
from soma_protocol import limits
from soma_protocol.messages import Signal, SignalStep
from soma_protocol.page import ALL
from soma_protocol.records import replace

_FINAL_STATES: dict[str, SignalStep] = {
    "done": "done",
    "failed": "failed",
    "cancelled": "cancelled",
}
_RETRIABLE = ("failed", "unanswered")
_NEEDS_ANSWER = " answer"  # The end of the key of a peer that has sent `await`.
_ANSWERED_AT = "answered "  # A watcher's value after an answer, followed by the number of turns.


def request_reports(peer: LocalPeer, holder: str, signal: Signal) -> None:
    """Ask the peer with a full address for reports. That may be the local peer itself."""
    if holder == peer.address:
        store_watcher(peer, holder, signal)
    else:
        queue_automatic(peer, holder, signal)


def store_watcher(agent: LocalPeer, address: str, signal: Signal) -> None:
    """Remember that the peer with a full address has asked for reports."""
    key = state_keys.WATCHER[
        f"{signal.request} {address}{_NEEDS_ANSWER * (signal.step == 'await')}"
    ]
    if agent.home.state.get(key) != "recall":  # Its answer also serves a watch.
        agent.home.state.put(key, signal.step)


def send_reports(agent: LocalPeer) -> None:
    """Send each report that another peer has asked for, and that can be given now."""
    for suffix in [*agent.home.state.list_suffixes(state_keys.WATCHER)]:
        request_id, address, *needs_answer = suffix.split()
        key = state_keys.WATCHER[suffix]
        last_step = agent.home.state.get(key) or ""
        request = agent.home[TurnStore].find_request(request_id)
        is_answered = last_step.startswith(_ANSWERED_AT)
        is_pruned = request is None and (is_answered or last_step == "unanswered")
        if is_pruned or not get_authorization(agent).admits(address):
            agent.home.state.delete(key)
            continue
        report = Signal(request=request_id, step="retried")
        answered = f"{_ANSWERED_AT}{len(agent.home[TurnStore].list_request_turns(request_id))}"
        if is_answered:
            if (last_step, load_state(agent, request_id)) == (answered, "done"):
                continue
            queue_automatic(agent, address, report)
            agent.home.state.put(key, last_step := "retried")
        step = _choose_report(agent, request, request_id, address, last_step)
        if request and needs_answer and step == "done":
            report, step = _report_answer(agent, request, report, address)
        if step and step != last_step:
            queue_automatic(agent, address, replace(report, step=step))
            agent.home.state.put(key, step if step in (*_RETRIABLE, "retried") else None)
            # A user can reopen the request from another machine, which this one would not notice.
            if step == "answered" and not build_classifier(agent).is_agent(address):
                agent.home.state.put(key, answered)


def _choose_report(
    agent: LocalPeer, request: Request | None, request_id: str, address: str, last_step: str
) -> SignalStep | None:
    if request is None:  # It was refused, or it may be waiting for its attachments.
        question = find_message(agent, request_id) if last_step == "await" else None
        if question and list_own_replies(agent, question):
            return "withheld"  # It is so old that its turns are no longer stored.
        if not _is_refused(agent, request_id, address):
            return None
        return "returned" if last_step == "recall" else "failed"
    state = _FINAL_STATES.get(load_state(agent, request.id))
    if last_step == "recall" and request.requester == address and state in (None, "failed"):
        return _give_back(agent, request)
    if state == "cancelled" and is_given_back(agent, request.id):
        return "returned"
    return state or ("retried" if last_step in _RETRIABLE else None)


def _is_refused(agent: LocalPeer, question_id: str, address: str) -> bool:
    """Return whether a peer's question is muted, or has the answer of an untrusted author."""
    question = find_message(agent, question_id)
    if question is None or question.author != address:
        return False
    is_trusted = bool(find_allowed_ids(agent, Action.WAKE, [question], is_accepted=True))
    return is_muted(agent.home, address) or (not is_trusted and bool(list_passed(agent, question)))


def _report_answer(
    agent: LocalPeer, request: Request, report: Signal, address: str
) -> tuple[Signal, SignalStep | None]:
    """Name the messages of a finished request's answer, and pass on those that a reader lacks."""
    answer = answers.list_given_answer(agent, request)
    states = {message.state for message in answer}
    if not answer or "held" in states:
        return report, None if answer else "unanswered"
    classifier = build_classifier(agent)
    others = [(request.id, message) for message in answer if message.audience != address]
    # Only a user may read what was written for one of their other peers, or by their own agent.
    may_read = not classifier.is_agent(address) and all(
        classifier.is_owner(address)
        or (not message.to_person and classifier.belongs_to_user_of(message.audience, address))
        for _, message in others
    )
    if (
        (others and not may_read)
        or states & {"dropped", "expired"}
        or len(answer) > limits.passed_replies_max
        or answers.explain_refusal(agent, others, address)
        or answers.explain_flaw(agent, others, is_for_owner=classifier.is_owner(address))
    ):
        return report, "withheld"
    copy_ids = iter(answers.pass_on(agent, others, address, request.id))
    ids = tuple(each.id if each.audience == address else next(copy_ids) for each in answer)
    return replace(report, replies=ids), "answered"


def retry_unanswered(agent: LocalPeer, request: Request) -> bool:
    """Repeat the last turn of a request that has ended without the answer that it owes."""
    store = agent.home[TurnStore]
    turns = store.list_request_turns(request.id)
    if not turns or load_state(agent, request.id) != "done":
        return False
    inputs = [each for each in store.list_inputs(turns[-1].journal_id) if each.state == "handled"]
    messages = agent.home.messages.get_many(each.subject for each in inputs).values()
    is_owed = any(each.kind == "question" and each.audience != ALL for each in messages) or any(
        suffix.startswith(request.id) and suffix.endswith(_NEEDS_ANSWER)
        for suffix in agent.home.state.list_suffixes(state_keys.WATCHER)
    )
    if not (inputs and is_owed) or answers.list_given_answer(agent, request):
        return False
    # Only the actions of a failed turn are replayed instead of being performed again.
    store.update_turn(turns[-1].id, outcome="failed", error="it gave no answer")
    for cause in inputs:
        apply_event(agent, cause._replace(depth=0, is_served=turns[-1].is_continuation), "continue")
    return True


def _give_back(agent: LocalPeer, request: Request) -> SignalStep | None:
    """Cancel a request unless it may have changed something. Return None while its turn runs."""
    store = agent.home[TurnStore]
    turns = store.list_request_turns(request.id)
    if any(turn.outcome == "running" for turn in turns):
        return None
    causes = store.list_request_causes(request.id)
    journal = agent.home[JournalStore]
    if (
        len(causes) != 1  # Another member would get neither the replies nor the outcomes.
        or may_be_served(agent, causes[0])
        or any(turn.changes or turn.outcome == "done" for turn in turns)
        or any(
            entry.kind not in (NOTICE, READ)
            for entry in journal.list_entries(causes[0].journal_id or 0)
        )
    ):
        return "kept"
    store.save_cause(causes[0]._replace(text=GIVEN_BACK))
    cancel_request(agent, request)
    if own := store.find_cause(CANCELLING, request.id):
        apply_event(agent, own, "settle")  # Nothing runs, and the report replaces the notice.
    return "returned"
