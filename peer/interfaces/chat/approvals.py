"""Show the approvals that wait, and apply the user's decision about one or several.

A decision never approves other content than its message has shown. The user's corrections stay in
the chat's `Progress` until their approval is gone, so a refusal by its host loses none.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from peer.bus.mail.approvals import (
    build_decision,
    decide_shown_approval,
    describe_outcome,
)
from peer.channels.approval_messages import (
    MAX_SHOWN_CHARS,
    apply_corrections,
    describe_approval,
    find_obstacle,
    format_approval,
    format_body,
    hash_corrections,
    hash_name,
    identify_approval,
)
from peer.channels.bots.base import Button, OutgoingMessage
from peer.channels.bots.markup import Span, StyledText, join_texts
from peer.channels.delivery import open_detector
from peer.channels.formatting import format_reply
from peer.channels.progress import Chat, Outcome
from peer.home.caller import require_user
from peer.home.text import format_count, one_line
from peer.interfaces.conversation import is_approver
from peer.trust.approvals.decisions import list_pending
from peer.trust.approvals.kinds import REMOTE_KIND, format_id, load_kind, restrict_to_approver
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.messages import UserDecision
from soma_protocol.records import replace

MAX_BATCH_APPROVALS = 20
_MAX_REMEMBERED_DECISIONS = 50  # The approval's host refuses an older one.
_MAX_REMEMBERED_BATCHES = 5


def list_open(chat: Chat) -> list[Approval]:
    """Return the open approvals that a chat can decide, oldest first.

    Raises:
        HumanNeededError: An agent has started this process.
    """
    require_user(chat.peer.caller, "decide an approval")
    approvals = [
        approval
        for approval in list_pending(chat.peer)
        if approval.decider == "user"
        and (approval.kind == REMOTE_KIND or load_kind(chat.peer, approval.kind).is_shared)
    ]
    if name := chat.person:
        approvals = [
            restrict_to_approver(each, name)
            for each in approvals
            if is_approver(chat.peer, name, each)
        ]
    return sorted(approvals, key=lambda approval: approval.at)


def explain_absence(chat: Chat) -> str:
    """Return the predicate of a sentence about an approval that `list_open` lacks."""
    if list_own_machines(chat.peer):
        return f"does not wait any more, or has not reached {chat.peer.name} yet"
    return "does not wait any more"


def load_corrections(chat: Chat, approval: Approval) -> Mapping[str, str]:
    """Return the user's new text for each corrected field of an approval."""
    return chat.load().corrections.get(identify_approval(approval), {})


def find_chat_obstacle(chat: Chat, approval: Approval, corrections: Mapping[str, str]) -> str:
    """Return the reason why the chat cannot show all of a corrected approval, or ""."""
    corrected = apply_corrections(approval, corrections)
    text = describe_approval(corrected).text
    if open_detector(chat.peer).mask(text) != text:
        return "it contains a secret, which a chat does not show; run `peer approve`"
    return find_obstacle(corrected)


def format_current(chat: Chat, approval: Approval) -> OutgoingMessage:
    """Return the message for an approval with the user's corrections."""
    return format_corrected(chat, approval, load_corrections(chat, approval))


def format_corrected(
    chat: Chat, approval: Approval, corrections: Mapping[str, str]
) -> OutgoingMessage:
    """Return the message for an approval with some corrections, which need not be stored yet."""
    obstacle = find_chat_obstacle(chat, approval, corrections)
    return format_approval(replace(approval, obstacle=obstacle), corrections)


def show_newer_version(chat: Chat, approval: Approval, outcome: Outcome) -> None:
    """Answer a press of a button that predates the latest correction."""
    footer = "Nothing was decided: you have edited this since that message. It now reads as above."
    outcome.commit(format_current(chat, approval)._replace(footer=footer))


def add_prompt(chat: Chat, approval: Approval, field_hash: str) -> dict[str, str]:
    """Return the chat's `prompts` with a new one, and without those of closed approvals."""
    open_ids = {*map(format_id, list_open(chat))}
    prompts = {id: field for id, field in chat.load().prompts.items() if id in open_ids}
    return prompts | {format_id(approval): field_hash}


def drop_prompt(chat: Chat, approval_id: str) -> dict[str, str]:
    """Return the chat's `prompts` without the one for an approval."""
    return {id: field for id, field in chat.load().prompts.items() if id != approval_id}


def decide(chat: Chat, host: str, decision: UserDecision, commit: Callable[..., None]) -> None:
    """Apply or send a decision.

    Args:
        chat: The chat.
        host: The name of the approval's host.
        decision: The decision.
        commit: Gets the text of the outcome, and the changes to the `Progress` as keywords.

    Raises:
        NotFoundError: The approval does not wait any more.
        SomaError: The decision is refused.
    """
    key = f"{decision.id} {decision.asked_at}"
    earlier = chat.load().decided
    # An approval is open again if its host has refused the earlier decision.
    if key in earlier and not any(f"{each.id} {each.at}" == key for each in list_open(chat)):
        raise NotFoundError(f"you have already decided {decision.id}")
    changes = {
        "decided": [*earlier, key][-_MAX_REMEMBERED_DECISIONS:],
        "prompts": drop_prompt(chat, decision.id),
    }
    noun = "approval" if decision.is_approved else "denial"
    on_its_way = (
        f"Your {noun} of {decision.id} is on its way to {host}. It takes effect when it arrives, "
        "if the approval still waits unchanged. Otherwise you are told."
    )
    if decision.is_lasting:
        on_its_way += f" The rule exists once {host} confirms it here."
    decided = decide_shown_approval(
        chat.peer, host, decision, lambda: commit(on_its_way, **changes), chat.person
    )
    if decided:
        commit(describe_outcome(decided), **changes)


def decide_and_reply(chat: Chat, host: str, decision: UserDecision, outcome: Outcome) -> None:
    """Apply or send a decision, and commit the reply. Raise `SomaError` if it is refused."""
    try:
        decide(
            chat,
            host,
            decision,
            lambda text, **changes: outcome.commit(format_reply(text), **changes),
        )
    except NotFoundError as error:
        outcome.commit(format_reply(f"This button does nothing more: {error}."))


def show_approvals(chat: Chat, ids: Sequence[str], outcome: Outcome) -> None:
    """Show the open approvals, or those with some IDs, in one message with buttons for them all.

    Raises:
        SomaError: An ID does not stand for exactly one open approval.
    """
    approvals = list_open(chat)
    other_count = 0 if ids or chat.person else len(list_pending(chat.peer)) - len(approvals)
    notes = [f"{other_count} more can be decided only with `peer approve`."] if other_count else []
    if ids:
        approvals = [*{each.id: each for each in (find_by_id(chat, id) for id in ids)}.values()]
    if len(approvals) < 2:
        message = format_reply("No approval waits for this chat.")
        message = format_current(chat, approvals[0]) if approvals else message
        outcome.commit(message._replace(footer="\n".join(notes)))
        return
    sections, entries, omitted_ids = _select_batch(chat, approvals)
    if omitted_ids:
        listed = one_line(" ".join(omitted_ids), 200)
        notes.append(f"Not shown, and not covered by the buttons: {listed}. Send /approve ID.")
    batch_id = hash_name(" ".join(entries))
    buttons = [
        Button(f"Approve these {len(entries)}", f"batch:{batch_id}:y"),
        Button(f"Deny these {len(entries)}", f"batch:{batch_id}:n"),
    ]
    notes.append("To choose some, send /approve with their IDs.")
    body = join_texts(sections, "\n\n")
    message = OutgoingMessage(
        body.text,
        buttons=buttons if entries else (),
        header=f"[deciding] {format_count(len(entries), 'approval')}",
        footer="\n" + "\n".join(notes),
        spans=body.spans,
        is_numbered=True,
    )
    batches = [*chat.load().batches.items(), (batch_id, entries)][-_MAX_REMEMBERED_BATCHES:]
    outcome.commit(message, batches=dict(batches))


def find_by_id(chat: Chat, id: str) -> Approval:
    """Return the open approval with an ID.

    Raises:
        NotFoundError: There is none.
        UsageError: There are several, or it can be decided only on a computer.
    """
    matches = [each for each in list_open(chat) if each.id == id]
    if not (matches or chat.person) and id in map(format_id, list_pending(chat.peer)):
        raise UsageError(
            f"a chat cannot decide {id}, nor sign it with your steward key", "run `peer approve`"
        )
    if not matches:
        problem = f"the approval {one_line(id, 40)} {explain_absence(chat)}"
        raise NotFoundError(problem, "see /approve")
    if len(matches) > 1:
        raise UsageError(f"several approvals have the ID {id}", "use `peer approve`")
    return matches[0]


def _select_batch(
    chat: Chat, approvals: Sequence[Approval]
) -> tuple[list[StyledText], list[str], list[str]]:
    """Return the texts and the entries of the approvals that fit, and the IDs of the others."""
    sections: list[StyledText] = []
    entries: list[str] = []
    omitted_ids = []
    for approval in approvals:
        if len(entries) == MAX_BATCH_APPROVALS:
            omitted_ids.append(format_id(approval))
            continue
        corrections = load_corrections(chat, approval)
        title = f"{len(entries) + 1}. Approval {format_id(approval)}"
        heading = StyledText(title, (Span(0, len(title), "bold"),))
        section = heading.add_line(format_body(apply_corrections(approval, corrections)))
        size = sum(len(each.text) for each in (*sections, section))
        if size > MAX_SHOWN_CHARS or find_chat_obstacle(chat, approval, corrections):
            omitted_ids.append(format_id(approval))
        else:
            sections.append(section)
            entries.append(f"{identify_approval(approval)}:{hash_corrections(corrections)}")
    return sections, entries, omitted_ids


def decide_batch(chat: Chat, batch_id: str, outcome: Outcome, *, approve: bool) -> None:
    """Decide each approval of a message of `show_approvals` that is still as it was shown.

    The press is committed last, so after a kill it is repeated for the remaining ones.
    """
    current = {identify_approval(each): each for each in list_open(chat)}
    lines = []

    def record(text: str, **changes: object) -> None:
        chat.save(**changes)
        lines.append(text)

    for number, entry in enumerate(chat.load().batches.get(batch_id, ()), 1):
        key, revision = entry.split(":")
        approval = current.get(key)
        if approval is None:
            lines.append(f"Number {number} is already decided, has changed or was withdrawn.")
            continue
        corrections = load_corrections(chat, approval) if approve else {}
        if approve and revision != hash_corrections(corrections):
            lines.append(f"{format_id(approval)} was not decided: you have edited it since.")
            continue
        options = DecisionOptions(corrections=corrections)
        try:
            decide(
                chat, approval.sender, build_decision(approval, options, approve=approve), record
            )
        except SomaError as error:
            lines.append(f"{format_id(approval)} was not decided: {error}.")
    outcome.commit(format_reply("\n".join(lines) or "This button is out of date; send /approve."))
