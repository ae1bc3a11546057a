"""Turn a notification into a chat message, and read back what a reply or a press refers to.

The machine that reads the chat may not be the one that sent a message, so the message itself
carries the reference: a tag in brackets at the very start of each part, and the data of a button.
Untrusted text never starts a part with a bracket, and never gets a button.
"""

from __future__ import annotations

import hashlib
import re
from datetime import datetime
from typing import NamedTuple

from peer.channels.bots.base import Bot, Button, MessagePart, OutgoingFile, OutgoingMessage
from peer.channels.bots.markup import StyledText, parse_markdown
from peer.channels.notification import Notification
from peer.home.sanitize import sanitize_text
from peer.home.text import format_timestamp, one_line
from peer.trust.approvals.kinds import ID_CHARS, suggest_decision
from peer.trust.approvals.store import Approval
from soma_protocol import canonical
from soma_protocol.errors import SomaError
from soma_protocol.messages import UserDecision

MAX_APPROVAL_CHARS = 16_000  # An approval has only the start of a longer call.
_MAX_HEADING_CHARS = 200
_TAG = re.compile(
    r"\[(?:(?P<command>/\w+ \w{8}) TEXT|(?P<author>[\w.-]+) #(?P<id>\w{8})"
    r"|(?:to|about|approval for) (?P<agent>[\w.-]+))\]"
)
_BUTTON_DATA = re.compile(r"([yn]):([\w-]{43})([0-9a-f]{8})([0-9a-f]{1,10})", re.ASCII)


class Reference(NamedTuple):
    """The meaning of a reply to a message of the bot. All attributes are optional.

    Attributes:
        agent: The agent that gets the reply.
        message_id: The start of the ID of that agent's message.
        command: Instead, the command and the ID that the reply's text completes.
        is_approval: Whether the message asks for a decision, which no reply makes.
    """

    agent: str = ""
    message_id: str = ""
    command: str = ""
    is_approval: bool = False


def parse_reference(replied_text: str) -> Reference:
    """Return the reference that starts a message of the bot, or an empty one."""
    tag = _TAG.match(replied_text)
    is_approval = replied_text.startswith(("[approval]", "[approval for "))
    if tag is None:
        return Reference(is_approval=is_approval)
    agent = tag["author"] or tag["agent"] or ""
    return Reference(agent, tag["id"] or "", tag["command"] or "", is_approval)


def format_reply(text: str, agent: str = "") -> OutgoingMessage:
    """Return a text of the program. If it is about mail to an agent, a reply goes there too."""
    if agent:
        return OutgoingMessage(text, header=f"[to {agent}]")
    return OutgoingMessage(text, header="Notice:" if "[" in text else "")


def format_notification(bot: Bot, notification: Notification) -> list[MessagePart]:
    """Return the parts to send for a notification, with its reference, files and buttons."""
    text, agent = notification.text, notification.agent
    if notification.approval or (notification.item and notification.item.kind == "approval"):
        return _number_parts(bot, _format_approval(notification))
    if agent and notification.message_id:
        message = _format_agent_text(f"[{agent} #{notification.message_id[:8]}]", text)
    elif notification.reply:
        message = OutgoingMessage(text, header=f"[{notification.reply} TEXT]")
    elif agent:
        message = OutgoingMessage(text, header=f"[about {agent}]")
    else:
        message = format_reply(text)
    message = message._replace(footer=notification.action_text)
    return bot.split(_attach_files(bot, message, notification))


def _number_parts(bot: Bot, message: OutgoingMessage) -> list[MessagePart]:
    """Split a literal text so that its last part, with the buttons, cannot pass for all of it."""
    if len(parts := bot.split(message)) == 1:
        return parts
    blank = ", part 0000 of 0000"
    parts = bot.split(message._replace(header=message.header + blank))
    for index, part in enumerate(parts):
        text = part.content.text.replace(blank, f", part {index + 1} of {len(parts)}", 1)
        parts[index] = part._replace(content=StyledText(text))
    return parts


def _format_agent_text(tag: str, text: str) -> OutgoingMessage:
    """Render an agent's Markdown. A text that resembles a tag stays a quotation."""
    heading, *rows = text.split("\n")
    body = "\n".join(row[2:] for row in rows)
    is_quotation = len(heading) <= _MAX_HEADING_CHARS and all(row[:1] == "|" for row in rows)
    if not is_quotation or re.search(r"(?m)^[^\w\n]*\[[^\]]{2}", parse_markdown(body).text):
        return OutgoingMessage(text, header=tag)
    return OutgoingMessage(body, header=f"{tag} {heading}", is_markdown=True)


def _attach_files(bot: Bot, message: OutgoingMessage, source: Notification) -> OutgoingMessage:
    files, notes = [], []
    for file in source.files:
        try:
            if file.size_bytes > bot.max_upload_bytes:
                raise SomaError(f"it is over {bot.max_upload_bytes >> 20} MiB")
            files.append(OutgoingFile(file.name, file.read()))
        except SomaError as error:
            notes.append(f"The file {one_line(file.name, 80)} was not sent: {error.problem}.")
    if notes:
        notes.append(f"On your computer, run `peer message show {source.message_id[:8]} --save .`")
    return message._replace(text="\n\n".join([message.text, *notes]), files=files)


def _format_approval(notification: Notification) -> OutgoingMessage:
    """Show an approval literally, with a button to approve it only if all of it is visible."""
    request = notification.approval
    header = f"[approval for {notification.agent}]" if notification.agent else "[approval]"
    text = "\n".join(map(sanitize_text, notification.text.split("\n")))
    if request is None or request.decider != "user":
        return OutgoingMessage(f"{text}\nThis cannot be approved in a chat.", header=header)
    buttons = [Button("Deny", _encode_decision(request, "n"))]
    if request.obstacle:
        text += "\nThis cannot be approved in a chat."
    elif len(request.text) > MAX_APPROVAL_CHARS:
        text += f"\nThis is too long to approve here; run `peer approve` on {request.sender}."
    else:
        text = text.removesuffix(f"\n→ {suggest_decision(request)}")
        buttons.insert(0, Button("Approve", _encode_decision(request, "y")))
    return OutgoingMessage(text, buttons=buttons, header=f"{header} {request.id}")


def hash_name(name: str) -> str:
    """Return eight characters that stand for a name or an ID in the data of a button."""
    return hashlib.sha256(name.encode()).hexdigest()[:8]


def _encode_decision(request: Approval, verdict: str) -> str:
    digest = canonical.encode_base64(bytes.fromhex(request.digest))
    asked_at_s = int(datetime.fromisoformat(request.at).timestamp())
    return f"{verdict}:{digest}{hash_name(request.sender)}{asked_at_s:x}"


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
