"""Show an approval as a chat message, with buttons that name exactly what was shown (PHONE-4).

The buttons Approve and Deny of an unchanged approval hold all that its host needs, so they work
before the machine that reads the chat has a copy. The others hold `VERB:KEY:REVISION[:ARGUMENT]`,
with the results of `identify_approval` and `hash_corrections`.

Only the name of a field is bold, which no value can imitate by making a phone wrap its line.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from datetime import datetime
from urllib.parse import quote

from peer.channels.bots.base import Button, OutgoingMessage
from peer.channels.bots.markup import Span, StyledText, join_texts
from peer.home.sanitize import sanitize_text
from peer.home.text import format_timestamp, truncate
from peer.trust.approvals.fields import convert_corrections
from peer.trust.approvals.kinds import ID_CHARS, format_id
from peer.trust.approvals.presentation import (
    VALUE_MARGIN,
    ShownField,
    describe_origin,
    escape_line,
    escape_text,
)
from peer.trust.approvals.slips import find_slips
from peer.trust.approvals.store import Approval
from peer.trust.approvals.wording import (
    describe_target,
    find_path_index,
    label_field,
    list_call_fields,
    split_path,
)
from soma_protocol import canonical
from soma_protocol.messages import UserDecision
from soma_protocol.records import replace

MAX_TEXT_CHARS = 16_000  # An approval has only the start of a longer call.
MAX_SHOWN_CHARS = 32_000  # With escapes and margins. Discord needs about 20 messages for it.
NO_CORRECTIONS: Mapping[str, str] = {}
_SCREEN_ROWS = 12
_SCREEN_COLUMNS = 40
_MAX_LABEL_CHARS = 64
_BUTTON_DATA = re.compile(r"([yn]):([\w-]{43})([0-9a-f]{8})([0-9a-f]{1,10})", re.ASCII)


def hash_name(name: str) -> str:
    """Return eight characters that stand for a name or an ID in the data of a button."""
    return hashlib.sha256(name.encode()).hexdigest()[:8]


def identify_approval(approval: Approval) -> str:
    """Return 18 characters that stand for an approval's content, its time and its host."""
    identity = f"{approval.digest} {approval.at} {approval.sender}"
    return canonical.encode_base64(hashlib.sha256(identity.encode()).digest())[:18]


def hash_corrections(corrections: Mapping[str, str]) -> str:
    """Return eight characters that tell the versions of a user's corrections apart."""
    return hash_name(json.dumps(dict(corrections), sort_keys=True))


def hash_field(approval: Approval, name: str) -> str:
    """Return eight characters that stand for one field of one approval."""
    return hash_name(ascii((identify_approval(approval), name)))


def apply_corrections(approval: Approval, corrections: Mapping[str, str]) -> Approval:
    """Return an approval as it reads with the user's texts, which have passed `check_options`."""
    values = convert_corrections(approval.fields, corrections)
    if not values:
        return approval
    text, summary = approval.text, approval.summary
    notes = [f"you have corrected {', '.join(label_field(text, name) for name in values)}"]
    slips = find_slips(approval.fields, corrections)
    notes += [f"check {label_field(text, name)}: {slip}" for name, slip in slips.items()]
    notes += [f"before your correction: {note}" for note in approval.notes]
    if segments := split_path(text):
        moved = {find_path_index(text, name): value for name, value in values.items()}
        path = "/".join(
            quote(moved[index], safe="") if index in moved else segment
            for index, segment in enumerate(segments)
        )
        text = text.replace("/".join(segments), path, 1)
        summary = summary.replace(describe_target(approval.text), describe_target(text), 1)
    fields = approval.fields | values
    return replace(approval, summary=summary, text=text, fields=fields, notes=tuple(notes))


def describe_approval(approval: Approval) -> StyledText:
    """Return all of an approval, with its long values last."""
    lines = [escape_line(approval.summary)]
    if origin := describe_origin(approval):
        lines += [origin, *_quote(approval.request_title)]
    if approval.purpose:
        lines += ["the agent's own reason:", *_quote(approval.purpose)]
    fields = list_call_fields(approval)
    long_fields = [_format_field(field) for field in fields if not field.is_short]
    return join_texts(
        [StyledText("\n".join(lines)), _format_overview(approval), *long_fields], "\n"
    )


def _quote(text: str) -> list[str]:
    return [VALUE_MARGIN + line for line in escape_text(text)] if text else []


def _format_overview(approval: Approval) -> StyledText:
    """Return an approval's text, its short fields and its notes."""
    escape = escape_line if approval.fields else sanitize_text  # A diff keeps its indentation.
    rows = [f"| {escape(row)}" for row in approval.text.rstrip("\n").split("\n")]
    fields = [_format_field(each) for each in list_call_fields(approval) if each.is_short]
    notes = [StyledText(f"! {escape_line(note)}") for note in approval.notes]
    return join_texts([StyledText("\n".join(rows)), *fields, *notes], "\n")


def _format_field(field: ShownField) -> StyledText:
    value = "".join(f"\n{VALUE_MARGIN}{line}" for line in field.lines)
    if field.is_short:
        value = f" {field.lines[0]}"
    return StyledText(f"{field.label}:{value}", (Span(0, len(field.label) + 1, "bold"),))


def _list_long_labels(approval: Approval) -> str:
    fields = list_call_fields(approval)
    return ", ".join(truncate(each.label, _MAX_LABEL_CHARS) for each in fields if not each.is_short)


def format_body(approval: Approval) -> StyledText:
    """Return all of an approval. If long values fill a screen, the short ones follow again."""
    body = describe_approval(approval)
    fields = list_call_fields(approval)
    lines = [line for field in fields if not field.is_short for line in (field.label, *field.lines)]
    if sum(len(line) // _SCREEN_COLUMNS + 1 for line in lines) <= _SCREEN_ROWS:
        return body
    heading = StyledText(f"\nIn short, without {_list_long_labels(approval)}:")
    return join_texts([body, heading, _format_overview(approval)], "\n")


def find_obstacle(approval: Approval) -> str:
    """Return the reason why a chat cannot approve an approval, or ""."""
    size = len(describe_approval(approval).text)
    if len(approval.text) > MAX_TEXT_CHARS or size > MAX_SHOWN_CHARS:
        return f"this is too long to approve here; run `peer approve` on {approval.sender}"
    if approval.needs_terminal and not approval.obstacle:
        return f"run `peer approve {format_id(approval)}` at a terminal"
    return approval.obstacle


def format_approval(
    approval: Approval, corrections: Mapping[str, str] = NO_CORRECTIONS
) -> OutgoingMessage:
    """Show an approval literally, with buttons to approve it only if all of it is visible.

    Args:
        approval: The approval, with its original fields.
        corrections: The user's texts, which the message and its buttons then stand for.
    """
    corrected = apply_corrections(approval, corrections)
    body = format_body(corrected)
    buttons = [Button("Deny", _encode_decision(approval, "n"))]
    if obstacle := find_obstacle(corrected):
        if len(body.text) > MAX_TEXT_CHARS:
            body = body.cut(0, MAX_TEXT_CHARS // 4).add_line(StyledText("The rest is not shown."))
        body = body.add_line(StyledText(f"This cannot be approved in a chat: {obstacle}."))
    else:
        data = encode_step("approve", approval, corrections)
        buttons.insert(
            0, Button("Approve", data if corrections else _encode_decision(approval, "y"))
        )
        if approval.is_correctable:
            buttons.append(Button("Edit", encode_step("edit", approval, corrections, 0)))
        if approval.details.get("lasting"):
            buttons.append(Button("Always", encode_step("r", approval, corrections, "")))
    header = f"[approval for {approval.agent}]" if approval.agent else "[approval]"
    header += f" {format_id(approval)}"
    if corrections:
        buttons.append(Button("Undo edits", encode_step("undo", approval, corrections)))
        header = f"{format_dialog_tag(approval)} Corrected, and not yet approved"
    return OutgoingMessage(
        body.text, buttons=buttons, header=header, spans=body.spans, is_numbered=True
    )


def format_dialog_tag(approval: Approval, field_name: str | None = None) -> str:
    """Return the tag of a message to which a reply is about an approval, or one of its fields."""
    field = "" if field_name is None else f" field {hash_field(approval, field_name)}"
    return f"[deciding {format_id(approval)}{field}]"


def encode_step(
    verb: str, approval: Approval, corrections: Mapping[str, str], argument: object = ""
) -> str:
    """Return the data of a button that applies to an approval with exactly these corrections."""
    return f"{verb}:{identify_approval(approval)}:{hash_corrections(corrections)}:{argument}"


def _encode_decision(approval: Approval, verdict: str) -> str:
    digest = canonical.encode_base64(bytes.fromhex(approval.digest))
    asked_at_s = int(datetime.fromisoformat(approval.at).timestamp())
    return f"{verdict}:{digest}{hash_name(approval.sender)}{asked_at_s:x}"


def parse_decision(button_data: str) -> tuple[str, UserDecision] | None:
    """Return the `hash_name` of an approval's host and the decision, or None for another button.

    Raises:
        RuleError: The digest is malformed.
    """
    match = _BUTTON_DATA.fullmatch(button_data)
    if match is None:
        return None
    digest = canonical.decode_base64(match[2], 32)
    return match[3], UserDecision(
        id=canonical.encode_base32(digest)[:ID_CHARS],
        digest=digest.hex(),
        asked_at=format_timestamp(int(match[4], 16) * 1000),
        is_approved=match[1] == "y",
    )
