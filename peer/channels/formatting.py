"""Turn a notification into a chat message, and read back what a reply or a press refers to.

The machine that reads the chat may not be the one that sent a message, so the message itself
carries the reference: a tag in brackets at the very start of each part, and the data of a button.
Untrusted text never starts a part with a bracket, and never gets a button.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from typing import NamedTuple

from peer.channels.approval_messages import format_approval
from peer.channels.bots.base import Bot, MessagePart, OutgoingFile, OutgoingMessage
from peer.channels.notification import Notification
from peer.home.sanitize import sanitize_text
from peer.home.text import one_line
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

_MAX_HEADING_CHARS = 200
_TAG = re.compile(
    r"\[(?:(?P<command>/\w+ \w{8}) TEXT|(?P<author>[\w.-]+) #(?P<id>\w{8})"
    r"|(?:to|about|approval for) (?P<agent>[\w.-]+))\]"
)
_APPROVAL_TAG = re.compile(r"\[approval(?: for [\w.-]+)?\](?: (?P<id>[a-z2-7]{8}))?")
_DIALOG_TAG = re.compile(r"\[deciding(?: (?P<id>[a-z2-7]{8}))?(?: field (?P<field>\w{8}))?\]")
_BRACKETED_START = re.compile(
    r"(?m)^(?:[^\w\n]|_)*\[(?![^\[\]\n]{1,200}\]\(https?://)([^\]\n]{2,200})"
)
_TAG_WORDS = ("about", "action", "approval", "deciding", "to")
_MIN_TAG_SIMILARITY = 0.7


class Reference(NamedTuple):
    """The meaning of a reply to a message of the bot. All attributes are optional.

    Attributes:
        agent: The agent that gets the reply.
        message_id: The start of the ID of that agent's message.
        command: Instead, the command and the ID that the reply's text completes.
        is_approval: Whether the message asks for a decision, which no reply makes.
        is_dialog: Whether it is a step of a correction or a decision. No agent gets the reply.
        approval_id: The short ID of the approval that it is about.
        field_hash: The `hash_field` of the field whose new text it asks for.
    """

    agent: str = ""
    message_id: str = ""
    command: str = ""
    is_approval: bool = False
    is_dialog: bool = False
    approval_id: str = ""
    field_hash: str = ""


def parse_reference(replied_text: str) -> Reference:
    """Return the reference that starts a message of the bot, or an empty one."""
    if tag := _DIALOG_TAG.match(replied_text):
        return Reference(is_dialog=True, approval_id=tag["id"] or "", field_hash=tag["field"] or "")
    reference = Reference()
    if tag := _TAG.match(replied_text):
        agent = tag["author"] or tag["agent"] or ""
        reference = Reference(agent, tag["id"] or "", tag["command"] or "")
    if tag := _APPROVAL_TAG.match(replied_text):
        return reference._replace(is_approval=True, approval_id=tag["id"] or "")
    return reference


def format_reply(text: str, agent: str = "") -> OutgoingMessage:
    """Return a text of the program. If it is about mail to an agent, a reply goes there too."""
    if agent:
        return OutgoingMessage(text, header=f"[to {agent}]")
    return OutgoingMessage(text, header="Notice:" if "[" in text else "")


def format_notification(bot: Bot, notification: Notification) -> list[MessagePart]:
    """Return the parts to send for a notification, with its reference, files and buttons."""
    text, agent = notification.text, notification.agent
    if notification.approval or (notification.item and notification.item.kind == "approval"):
        return bot.split(_format_approval(notification))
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


def _format_agent_text(tag: str, text: str) -> OutgoingMessage:
    """Show an agent's text as it was written. A text that resembles a tag stays a quotation."""
    heading, *rows = text.split("\n")
    body = "\n".join(row[2:] for row in rows)
    is_quotation = len(heading) <= _MAX_HEADING_CHARS and all(row[:1] == "|" for row in rows)
    if not is_quotation or any(map(_resembles_tag, _BRACKETED_START.findall(body))):
        return OutgoingMessage(text, header=tag)
    return OutgoingMessage(body, header=f"{tag} {heading}")


def _resembles_tag(label: str) -> bool:
    """Return whether a text in brackets could pass for a tag, unlike `ERROR` or a date."""
    if "#" in label or label.lstrip().startswith("/") or re.search(r"[^ -~\xc0-\xff]", label):
        return True  # Other scripts have letters that look like those of a tag.
    words = re.findall(r"\w+", label.lower())[:1]
    candidates = (*words, re.sub(r"\W", "", label.lower()))
    return any(get_close_matches(each, _TAG_WORDS, 1, _MIN_TAG_SIMILARITY) for each in candidates)


def _attach_files(bot: Bot, message: OutgoingMessage, source: Notification) -> OutgoingMessage:
    files, notes = [], []
    for file in source.files:
        try:
            if file.size_bytes > bot.max_upload_bytes:
                raise SomaError(f"it is over {bot.max_upload_bytes >> 20} MiB")
            files.append(OutgoingFile(file.name, file.read()))
        except SomaError as error:
            notes.append(f"The file {one_line(file.name, 80)} was not sent: {error.problem}.")
    if notes and not source.person:
        notes.append(f"On your computer, run `peer message show {source.message_id[:8]} --save .`")
    return message._replace(text="\n\n".join([message.text, *notes]), files=files)


def _format_approval(notification: Notification) -> OutgoingMessage:
    approval, agent = notification.approval, notification.agent
    if approval is not None and approval.decider == "user":
        return format_approval(replace(approval, agent=agent))
    text = "\n".join(map(sanitize_text, notification.text.split("\n")))
    return OutgoingMessage(
        f"{text}\nThis cannot be approved in a chat.",
        header=f"[approval for {agent}]" if agent else "[approval]",
        is_numbered=True,
    )
