"""Action items for the direct questions and other messages that wait for the user."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.bus.mail.hooks import get_routing
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.action_item import ActionItem
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, format_author
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import format_count, format_timestamp, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids, list_own_machines
from soma_protocol import DAY_MS
from soma_protocol.errors import SomaError
from soma_protocol.messages import Question

_MAX_LISTED_MESSAGES = 5  # Further direct questions are summarized in one item.
_MAX_EXAMINED_MESSAGES = 200
MAX_QUOTE_CHARS = 190
_READ_QUESTION_LIFETIME_MS = 7 * DAY_MS  # The user may have chosen not to reply.


def list_direct_questions(peer: LocalPeer, *, summarize: bool = True) -> list[ActionItem]:
    """Return an item for each unanswered question that was sent to this peer, newest first.

    A question that is meant for an agent is listed only until it is read.
    """
    items = [
        ActionItem(
            kind="question",
            subject=message.id[:8],
            severity="critical" if is_for_user(peer, message) else "info",
            text=_describe_direct_question(peer, message, text),
            remedy=f"answer with `peer message reply {message.id[:8]} TEXT`",
            since=format_timestamp(message.stored_at),
            sender=peer.short_name(message.author),
            id=message.id,
        )
        for message, text in _find_unanswered_questions(
            peer, _MAX_EXAMINED_MESSAGES if summarize else -1
        )
        if is_for_user(peer, message) or (message.read_at is None and not message.is_internal)
    ]
    if summarize and (omitted_count := len(items) - _MAX_LISTED_MESSAGES) > 1:
        text = f"{omitted_count} more questions are unanswered"
        remedy = "list them with `peer inbox --all`"
        last = items[-1]
        items[_MAX_LISTED_MESSAGES:] = [
            ActionItem("more_questions", "", last.severity, text, remedy, last.since, peer.name)
        ]
    return items


def list_agent_messages(peer: LocalPeer) -> list[ActionItem]:
    """Return an item for the unread notes and alerts that agents wrote to the user."""
    agents = [peer.full_address(name) for name in get_authorization(peer).list_agents()]
    messages = [
        message
        for message in peer.home.messages.list_unread_from(agents, _MAX_EXAMINED_MESSAGES)
        # An alert that has come in a page opens a problem, which has an item of its own.
        if message.kind == "note" or (message.kind == "alert" and message.seq is None)
        if message.is_internal or (not message.auto and _is_from_trusted_turn(peer, message))
        if is_for_user(peer, message)
    ]
    if not messages:
        return []
    senders = sorted(
        {format_author(peer.short_name(message.author), message.agent) for message in messages}
    )
    count = format_count(len(messages), "unread message", "unread messages")
    text = f"{count} from {', '.join(senders)}"
    since = format_timestamp(messages[-1].stored_at)
    remedy = "run `peer inbox --mark-read`"
    return [
        ActionItem("agent_message", messages[0].id[:8], "critical", text, remedy, since, peer.name)
    ]


def is_for_user(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message is for a steward or from an agent, and is meant for no session."""
    head = None if message.to_person else load_readable_head(message)
    if head is not None and _is_from_trusted_turn(peer, message):
        is_for_session = get_routing(peer.home, head.re or "").sender_id is not None
        return not (is_for_session or is_agent_home(peer.home))
    if head is None or head.to_session:
        return False
    if not message.is_internal:
        return get_authorization(peer).is_mailbox
    return bool(head.agent) and get_routing(peer.home, head.re or "").sender_id is None


def _is_from_trusted_turn(peer: LocalPeer, message: StoredMessage) -> bool:
    return message.agent == TURN_PROGRAM and bool(
        find_allowed_ids(peer, Action.SHOW_TEXT, [message])
    )


def describe_question(asker: str, question: str) -> str:
    """Quote a question with its secrets masked, because action items leave the machine."""
    return f'{asker} asks: "{one_line(mask_secrets(question), MAX_QUOTE_CHARS)}"'


def _describe_direct_question(peer: LocalPeer, message: StoredMessage, question: str) -> str:
    sender = format_author(peer.short_name(message.author), message.agent)
    return describe_question(sender, question)


def _find_unanswered_questions(peer: LocalPeer, limit: int) -> Iterator[tuple[StoredMessage, str]]:
    """Yield the open direct questions with their texts. It reads `limit` rows, or all for -1."""
    read_since_ms = peer.clock.wall_ms() - _READ_QUESTION_LIFETIME_MS
    messages = peer.home.messages.list_unanswered(read_since_ms, limit)
    links = peer.home.nodes.get_incoming_links([message.id for message in messages])
    for message in messages:
        is_retracted = any(
            edge.link == "retracts" and edge.author == message.author
            for edge in links.get(message.id, ())
        )
        if is_retracted or not (message.has_content and message.understood):
            continue
        if _is_former_member(peer, message.author):  # No reply could dismiss the question.
            continue
        item = load_stored_item(message.data, understood=True)
        if isinstance(item.body, Question) and not _is_answered_elsewhere(peer, message):
            yield message, item.body.text


def _is_answered_elsewhere(peer: LocalPeer, question: StoredMessage) -> bool:
    """Return whether the user has replied to their agent from another machine."""
    name = peer.short_name(question.author)
    if not (get_authorization(peer).get_host(name) and list_own_machines(peer)):
        return False
    from peer.agents.status import open_agent_records

    with suppress(SomaError), open_agent_records(peer, name) as agent:
        if agent and (asked := find_message(agent, question.id)):
            return Mailbox(agent.home, agent.identity).is_settled(asked)
    return False


def _is_former_member(peer: LocalPeer, address: str) -> bool:
    authorization = get_authorization(peer)
    is_local = "@" not in peer.short_name(address)
    return is_local and address != peer.address and not authorization.admits(address)
