"""Apply the press of a button: the choice of an agent, or the decision about one approval."""

from __future__ import annotations

from peer.bus.mail.approvals import decide_shown_approval
from peer.channels.formatting import format_reply, hash_name, parse_decision
from peer.channels.progress import Chat, Outcome
from peer.interfaces.chat.drafts import choose_agent, list_unaddressed
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import UserDecision

_MAX_REMEMBERED_DECISIONS = 50  # The approval's host refuses an older one.


def handle_press(chat: Chat, button_data: str, outcome: Outcome) -> None:
    """Apply a press and commit its outcome. Raise `SomaError` if the decision is refused."""
    match button_data.split(":"):
        case ["to", draft_id, name] if draft_id in list_unaddressed(chat):
            choose_agent(chat, outcome, name, [draft_id])
            return
    hosts = {hash_name(name): name for name in (*list_own_machines(chat.peer), chat.peer.name)}
    parsed = parse_decision(button_data)
    if parsed is None or parsed[0] not in hosts:
        outcome.commit(format_reply("This button is out of date, and does nothing."))
        return
    try:
        _decide(chat, hosts[parsed[0]], parsed[1], outcome)
    except NotFoundError as error:
        outcome.commit(format_reply(f"This button does nothing more: {error}."))


def _decide(chat: Chat, host: str, decision: UserDecision, outcome: Outcome) -> None:
    key = f"{decision.id} {decision.asked_at}"
    earlier = chat.load().decided
    if key in earlier:
        raise NotFoundError(f"you have already decided the approval {decision.id}")

    def commit(text: str) -> None:
        outcome.commit(format_reply(text), decided=[*earlier, key][-_MAX_REMEMBERED_DECISIONS:])

    noun, verb = ("approval", "Approved") if decision.is_approved else ("denial", "Denied")
    on_its_way = (
        f"Your {noun} of {decision.id} is on its way to {host}. It takes effect when it arrives, "
        "if the approval still waits unchanged. Otherwise you are told."
    )
    if request := decide_shown_approval(chat.peer, host, decision, lambda: commit(on_its_way)):
        commit("\n".join([f"{verb} {request.id}: {request.summary}", *request.notes]))
