"""Let the user correct the fields of a call (PHONE-6).

The bot sends a field's text to copy, in a *prompt* whose tag names the approval and the field. A
reply to it is the new text. So is a plain message while the prompt is open, because few users reply
explicitly. Neither ever goes to an agent. The corrected call is then shown, and still has to be
approved.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from peer.channels.approval_messages import (
    encode_step,
    format_dialog_tag,
    hash_field,
    identify_approval,
)
from peer.channels.bots.base import MAX_BUTTONS, Button, Event, OutgoingMessage
from peer.channels.bots.markup import Span
from peer.channels.formatting import Reference
from peer.channels.progress import Chat, Outcome
from peer.home.text import truncate
from peer.interfaces.chat import approvals, rules
from peer.trust.approvals.fields import MAX_CORRECTION_BYTES, check_options, format_value
from peer.trust.approvals.kinds import REMOTE_KIND, format_id, load_kind
from peer.trust.approvals.presentation import format_editable, parse_edit
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.approvals.wording import label_field, list_correctable_names
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_FIELDS_PER_PAGE = MAX_BUTTONS - 2
_MAX_LABEL_CHARS = 40
_WAY_OUT = "to write to an agent, send /ask AGENT TEXT"
_ASSIGNMENT = re.compile(r"\s*([^\s=:]+)(?: *=|:)\s*(.*)", re.DOTALL)
# Discord copies a whole message, with its header and the marks of its code block.
_COPIED_PROMPT = re.compile(r"(?:\\?\[deciding [^\n]*\n)+(?:```\n(.*?)\n?```\s*|(.*))", re.DOTALL)


def ask_for_field(chat: Chat, approval: Approval, page: int, outcome: Outcome) -> None:
    """Offer a page of an approval's fields as buttons. The path's come last."""
    names = list_correctable_names(approval)
    if len(names) == 1:
        ask_for_text(chat, approval, names[0], outcome)
        return
    corrections = approvals.load_corrections(chat, approval)
    ordered = sorted(names, key=lambda name: name.startswith("path."))
    indexes = list(map([*approval.fields].index, ordered))
    start = page * _FIELDS_PER_PAGE
    buttons = [
        Button(_label_button(approval, index), encode_step("field", approval, corrections, index))
        for index in indexes[start : start + _FIELDS_PER_PAGE]
    ]
    if len(names) > _FIELDS_PER_PAGE:
        next_page = page + 1 if start + _FIELDS_PER_PAGE < len(names) else 0
        buttons.append(
            Button("Other fields", encode_step("edit", approval, corrections, next_page))
        )
    buttons.append(Button("Go back", encode_step("show", approval, corrections)))
    header = f"{format_dialog_tag(approval)} Which field do you want to change?"
    prompts = approvals.add_prompt(chat, approval, "")
    outcome.commit(OutgoingMessage("", buttons=buttons, header=header), prompts=prompts)


def _label_button(approval: Approval, index: int) -> str:
    label = label_field(approval.text, [*approval.fields][index])
    return label if len(label) <= _MAX_LABEL_CHARS else f"{index + 1}. …{label[-_MAX_LABEL_CHARS:]}"


def ask_for_text(
    chat: Chat, approval: Approval, name: str, outcome: Outcome, error: SomaError | None = None
) -> None:
    """Send the prompt for a field, with its present text or else the error of the last attempt."""
    corrections = approvals.load_corrections(chat, approval)
    label = truncate(label_field(approval.text, name), _MAX_LABEL_CHARS)
    header = f"{format_dialog_tag(approval, name)} Send the new value of the field {label}."
    buttons = [Button("Go back", encode_step("show", approval, corrections))]
    text = _get_text(approval, corrections, name)
    if text and isinstance(approval.fields[name], str):  # A service takes no empty message.
        index = [*approval.fields].index(name)
        buttons.append(Button("Make it empty", encode_step("clear", approval, corrections, index)))
    shown = format_editable(text)
    if error:
        message = OutgoingMessage(f"Nothing was changed: {error}.", header=header)
    elif shown.strip():
        is_exact = shown == text.replace("\r\n", "\n")
        header += " To copy:" if is_exact else " To copy, with codes for invisible characters:"
        message = OutgoingMessage(shown, header=header, spans=[Span(0, len(shown), "pre")])
    else:
        message = OutgoingMessage("It is empty now.", header=header)
    prompts = approvals.add_prompt(chat, approval, hash_field(approval, name))
    outcome.commit(message._replace(buttons=buttons), prompts=prompts)


def _get_text(approval: Approval, corrections: Mapping[str, str], name: str) -> str:
    return corrections.get(name, format_value(approval.fields[name]))


def correct_field(chat: Chat, approval: Approval, name: str, text: str, outcome: Outcome) -> None:
    """Store a field's new text and show the corrected call, or ask again if the text is refused."""
    corrections = {**approvals.load_corrections(chat, approval), name: text}
    if text == format_value(approval.fields[name]):
        del corrections[name]
    try:
        check_options(approval, DecisionOptions(corrections=corrections), always=False)
        if obstacle := approvals.find_chat_obstacle(chat, approval, corrections):
            raise UsageError(obstacle)
    except UsageError as error:
        ask_for_text(chat, approval, name, outcome, error)
    else:
        save_and_show(chat, approval, corrections, outcome)


def save_and_show(
    chat: Chat, approval: Approval, corrections: Mapping[str, str], outcome: Outcome
) -> None:
    """Replace the corrections of an approval, close its prompt, and show it."""
    copies = load_kind(chat.peer, REMOTE_KIND).list_approvals()  # A host may refuse a decision.
    keys = {*map(identify_approval, (*approvals.list_open(chat), *copies))}
    stored = {**chat.load().corrections, identify_approval(approval): corrections}
    outcome.commit(
        approvals.format_corrected(chat, approval, corrections),
        corrections={key: texts for key, texts in stored.items() if texts and key in keys},
        prompts=approvals.drop_prompt(chat, format_id(approval)),
        terms={
            key: terms
            for key, terms in chat.load().terms.items()
            if key != identify_approval(approval)
        },
    )


def handle_text(
    chat: Chat, event: Event, reference: Reference, outcome: Outcome, *, is_command: bool
) -> bool:
    """Apply or refuse a message that may be meant as a correction, and return whether it was one.

    Args:
        chat: The chat.
        event: The message.
        reference: The meaning of the message to which it replies.
        outcome: It is committed if the message is handled.
        is_command: Whether the text is a command. It then is a value only in a reply to a prompt.
    """
    prompts = chat.load().prompts
    if is_command and not reference.field_hash:
        return False
    if prompts and not (reference.approval_id or reference.agent or reference.command):
        id = next(iter(prompts)) if len(prompts) == 1 else ""
        reference = Reference(is_dialog=True, approval_id=id)
    id = reference.approval_id
    if not (reference.is_dialog or id in prompts or _is_assignment(chat, event, reference)):
        return False
    try:
        _apply_text(chat, event, reference, outcome)
    except SomaError as error:
        if isinstance(error, NotFoundError):
            prompts = approvals.drop_prompt(chat, id)
        # With this tag, a reply to the refusal goes to no agent either.
        field = f" field {reference.field_hash}" if reference.field_hash else ""
        header = f"[deciding {id}{field}]" if id else "[deciding]"
        text = f"Your message was not used, and went to no agent: {error}."
        outcome.commit(OutgoingMessage(text, header=header), prompts=prompts)
    return True


def _apply_text(chat: Chat, event: Event, reference: Reference, outcome: Outcome) -> None:
    id, prompts = reference.approval_id, chat.load().prompts
    if not id and prompts:
        raise UsageError(
            f"you are editing {' and '.join(prompts)}",
            f"send it as a reply to the question that it answers; {_WAY_OUT}",
        )
    if not id:
        raise UsageError("it is not about one approval", "use the buttons, or send /approve ID")
    approval = approvals.find_by_id(chat, id)
    field_hash = reference.field_hash or prompts.get(id, "")
    text = _read_text(chat, event)
    if rules.answer_question(chat, approval, field_hash, text, outcome):
        return
    if not approval.is_correctable:
        raise UsageError(f"{id} cannot be corrected", f"use its buttons; {_WAY_OUT}")
    name = _find_field(approval, field_hash)
    if name is None:
        name, text = _parse_assignment(approval, text)
    shown = _get_text(approval, approvals.load_corrections(chat, approval), name)
    edited = parse_edit(shown, text)
    correct_field(chat, approval, name, shown if edited is None else edited, outcome)


def _is_assignment(chat: Chat, event: Event, reference: Reference) -> bool:
    """Return whether a reply to an approval has the form `FIELD=TEXT` or `FIELD: TEXT`."""
    match = _ASSIGNMENT.fullmatch(event.text) if reference.approval_id else None
    if match is None:
        return False
    try:
        fields = approvals.find_by_id(chat, reference.approval_id).fields
    except NotFoundError, UsageError:  # Its fields are unknown.
        return True
    return bool(fields) and (match[1] in fields or "=" in event.text[: match.start(2)])


def _find_field(approval: Approval, field_hash: str) -> str | None:
    """Return the name of the field that a prompt asks for, or None if none is chosen."""
    if not field_hash:
        return None
    for name in approval.fields:
        if hash_field(approval, name) == field_hash:
            return name
    raise NotFoundError("that question was about an earlier approval", "see /approve")


def _parse_assignment(approval: Approval, text: str) -> tuple[str, str]:
    match = _ASSIGNMENT.fullmatch(text)
    if match is None or match[1] not in approval.fields:
        remedy = f"use the buttons, or reply with FIELD=TEXT; {_WAY_OUT}"
        raise UsageError(f"it names no field of {format_id(approval)}", remedy)
    return match[1], match[2]


def _read_text(chat: Chat, event: Event) -> str:
    """Return a message's text. Discord turns a long one into a file."""
    is_long_text = not event.text and [file.name for file in event.files] == ["message.txt"]
    if event.is_forwarded or (event.files and not is_long_text):
        raise UsageError("a correction must be typed text", _WAY_OUT)
    text = event.text
    if is_long_text:
        content = chat.bot.download(event.files[0], MAX_CORRECTION_BYTES)
        text = content.decode(errors="replace")
    copied = _COPIED_PROMPT.fullmatch(text)
    return copied[copied.lastindex or 0] if copied else text
