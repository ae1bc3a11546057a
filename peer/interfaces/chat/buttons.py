"""Apply the press of a button: the choice of an agent, or a step towards a decision."""

from __future__ import annotations

from peer.bus.mail.approvals import build_decision
from peer.channels.approval_messages import (
    hash_corrections,
    hash_name,
    identify_approval,
    parse_decision,
)
from peer.channels.formatting import format_reply
from peer.channels.progress import Chat, Outcome
from peer.interfaces.chat import approvals, corrections, rules
from peer.interfaces.chat.drafts import choose_agent, list_unaddressed
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import UserDecision

_OUT_OF_DATE = "This button is out of date, and does nothing."


def handle_press(chat: Chat, button_data: str, outcome: Outcome) -> bool:
    """Apply a press, commit its outcome, and return whether its message's buttons are spent.

    Raises:
        SomaError: The press is refused, and may be repeated.
    """
    match button_data.split(":"):
        case ["to", draft_id, name] if draft_id in list_unaddressed(chat):
            choose_agent(chat, outcome, name, [draft_id])
        case ["batch", batch_id, verdict]:
            approvals.decide_batch(chat, batch_id, outcome, approve=verdict == "y")
        case ["revoke", rule_id, host_hash] if not chat.person:
            rules.revoke_rule(chat, rule_id, host_hash, outcome)
            return False  # The other buttons are for other rules.
        case [verb, key, revision, argument]:
            approval = _find_approval(chat, key)
            current = hash_corrections(approvals.load_corrections(chat, approval))
            if verb in ("approve", "r", "undo") and revision != current:
                approvals.show_newer_version(chat, approval, outcome)
            else:
                _take_step(chat, approval, verb, argument, outcome)
        case _:
            _decide_unchanged(chat, button_data, outcome)
    return True


def _find_approval(chat: Chat, key: str) -> Approval:
    for approval in approvals.list_open(chat):
        if identify_approval(approval) == key:
            return approval
    raise NotFoundError(f"this approval {approvals.explain_absence(chat)}", "see /approve")


def _take_step(chat: Chat, approval: Approval, verb: str, argument: str, outcome: Outcome) -> None:
    texts = approvals.load_corrections(chat, approval)
    if verb in ("show", "undo"):
        corrections.save_and_show(chat, approval, texts if verb == "show" else {}, outcome)
        return
    if obstacle := approvals.find_chat_obstacle(chat, approval, texts):
        raise UsageError(obstacle)
    match verb:
        case "approve":
            decision = build_decision(approval, DecisionOptions(corrections=texts), approve=True)
            approvals.decide_and_reply(chat, approval.sender, decision, outcome)
        case "r" if not chat.person:
            rules.continue_rule(chat, approval, argument, outcome)
        case "edit":
            corrections.ask_for_field(chat, approval, int(argument), outcome)
        case "field":
            corrections.ask_for_text(chat, approval, [*approval.fields][int(argument)], outcome)
        case "clear":
            corrections.correct_field(
                chat, approval, [*approval.fields][int(argument)], "", outcome
            )
        case _:
            outcome.commit(format_reply(_OUT_OF_DATE))


def _require_answerable(chat: Chat, host: str, decision: UserDecision) -> None:
    """Refuse a decision for a machine whose agent has gone, where it could apply a second time."""
    askers = {each.sender for each in approvals.list_open(chat) if each.digest == decision.digest}
    if host not in askers and (askers or chat.peer.home.neighbours.is_silent(host)):
        place = f"waits on {min(askers)} now" if askers else approvals.explain_absence(chat)
        raise NotFoundError(f"this approval {place}", "see /approve")


def _decide_unchanged(chat: Chat, button_data: str, outcome: Outcome) -> None:
    """Apply Approve or Deny of an approval as the agent made it, which may have no copy here."""
    names = [*list_own_machines(chat.peer), chat.peer.name]
    names += [approval.sender for approval in approvals.list_open(chat)]  # Other users' hosts.
    hosts = {hash_name(name): name for name in names}
    parsed = parse_decision(button_data)
    if parsed is None or parsed[0] not in hosts:
        outcome.commit(format_reply(_OUT_OF_DATE))
        return
    host, decision = hosts[parsed[0]], parsed[1]
    _require_answerable(chat, host, decision)
    for approval in approvals.list_open(chat) if decision.is_approved else ():
        is_meant = (approval.digest, approval.at) == (decision.digest, decision.asked_at)
        if is_meant and approvals.load_corrections(chat, approval):
            approvals.show_newer_version(chat, approval, outcome)
            return
    approvals.decide_and_reply(chat, host, decision, outcome)
