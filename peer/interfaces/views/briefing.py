"""Build the briefing of a session that is new or has lost its context.

It states the agent's identity and its open work, most urgent first. An agent receives it without
asking, and its first turn may be a wake-up. It therefore holds neither the mail of others nor the
text of untrusted peers (SESS-7, SESS-12). Nor does it quote insights, which a session receives by
their own rules (INJECT-1). The shared folder is not accessed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from peer.bus.mail.access import filter_markable, may_read
from peer.bus.mail.hooks import MailHooks
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.hooks import ViewHooks
from peer.interfaces.views.sections import Entry, Section
from peer.knowledge.insights.beliefs import label_author
from peer.knowledge.insights.models import MAX_SUMMARY_CHARS
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.questions.history import MAX_QUESTIONS, find_closed_ids
from peer.knowledge.storage.graph import KnowledgeStore
from peer.membership.stewards.verify import list_signed_goals, list_signed_halts
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, allows, list_askers, list_own_machines
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Insight, Question

MAX_BYTES = 6_000  # About 2,000 tokens in any language.
MAX_ENTRIES = 10  # In each section.
_RECENT_MESSAGES = 5


def build_briefing(peer: LocalPeer, session_name: str = "") -> str:
    """Return the text of a briefing, within `MAX_BYTES`. Omitted entries are counted.

    Args:
        peer: The local peer, whose caller is the agent.
        session_name: The name of the agent's session, if it is registered.
    """
    sections = [_shorten(section, MAX_ENTRIES) for section in list_sections(peer, session_name)]
    while len(_format(sections).encode()) > MAX_BYTES:
        longest = max(sections, key=lambda section: len(_format([section]).encode()))
        sections[sections.index(longest)] = _shorten(longest, len(longest.entries) - 1)
    return _format(sections)


def _shorten(section: Section, length: int) -> Section:
    omitted = section.omitted + len(section.entries[length:])
    return section._replace(entries=section.entries[:length], omitted=omitted)


def _format(sections: Sequence[Section]) -> str:
    lines = (line for section in sections for line in section.format_lines())
    return "\n".join([UNTRUSTED_NOTICE, *lines])


def list_sections(peer: LocalPeer, session_name: str = "") -> list[Section]:
    """Return the sections of a briefing that have entries, with all of them."""
    home = peer.home
    mailbox = Mailbox(home, peer.identity)
    beliefs = build_owner_beliefs(home, peer.identity, peer.clock.wall_ms())
    hidden_ids = _find_hidden_ids(peer)

    def describe_node(node: KnowledgeNode) -> Entry:
        is_trusted = allows(peer, Action.SHOW_TEXT, node.author, item_id=node.id)
        author = label_author(beliefs, node) if is_trusted else peer.short_name(node.author)
        label = f"{node.id[:8]} {node.kind} from {author}"
        return _quote(peer, label, node.author, node.text, node.id)

    def list_unanswered(questions: Sequence[KnowledgeNode]) -> list[Entry]:
        skipped_ids = hidden_ids | find_closed_ids(peer, questions)
        return [describe_node(node) for node in questions if node.id not in skipped_ids]

    inbox = mailbox.to_messages(home.messages.list_inbox(include_read=False))
    unread = [
        _describe_message(peer, message)
        for message in sorted(inbox, key=lambda message: message.priority)
        if message.id not in hidden_ids
    ]
    sent = [
        _describe_message(peer, message)
        for message in mailbox.to_messages(home.messages.list_sent(_RECENT_MESSAGES))
        if _is_readable(peer, message.id)
    ]
    asked = beliefs.select_visible(
        home[KnowledgeStore].list_questions_for(peer.address, MAX_QUESTIONS)
    )
    own_questions = home.nodes.list_by_author(peer.address, (Question.kind,), MAX_QUESTIONS)
    own_questions = [
        node for node in own_questions if not node.item.head.auto and _is_readable(peer, node.id)
    ]
    feed = f"peer knowledge feed {peer.name}"
    sections = [
        Section("You are:", [*_describe_identity(peer, session_name)], 0, "peer status"),
        Section("Needs attention:", [*_describe_action_items(peer)], 0, "peer status attention"),
        *(
            section
            for hooks in list_hooks(ViewHooks)
            for section in hooks.list_briefing_sections(peer)
        ),
        Section("Unread:", unread, 0, "peer inbox"),
        Section("Unanswered questions to you:", list_unanswered(asked), 0, "peer inbox --all"),
        Section("Your unanswered questions:", list_unanswered(own_questions), 0, feed),
        Section("Your last messages:", sent, 0, "peer message trace"),
    ]
    return [section for section in sections if section.entries]


def _find_hidden_ids(peer: LocalPeer) -> set[str]:
    """Return the ids of the unread messages that are not in the calling agent's inbox."""
    unread = peer.home.messages.list_inbox(include_read=False)
    for hooks in list_hooks(MailHooks):
        row_ids = hooks.route_inbox(peer.home, peer.caller, lambda: peer, unread=True)
        if row_ids is not None:
            return {message.id for message in unread if message.row_id not in row_ids}
    return {message.id for message in unread} - {each.id for each in filter_markable(peer, unread)}


def _is_readable(peer: LocalPeer, item_id: str) -> bool:
    with suppress(NotFoundError):  # Another process may have deleted the item.
        return may_read(peer, peer.home.messages.get(item_id, cancelled=True), None)
    return False


def _quote(peer: LocalPeer, label: str, sender: str, text: str, item_id: str = "") -> Entry:
    """Return an entry, which quotes a sender's text only if the agent may be shown it."""
    if sender and not allows(
        peer, Action.SHOW_TEXT, sender, *list_askers(peer, item_id), item_id=item_id
    ):
        return Entry(label if item_id else f"{label}, from {sender}")
    return Entry(label, _quote_line(text))


def _quote_line(text: str) -> str:
    line = one_line(text, MAX_SUMMARY_CHARS)
    return quote_untrusted(line) if line else ""


def _describe_message(peer: LocalPeer, message: Message) -> Entry:
    # The sender chooses the names of its agent and its session.
    is_trusted = allows(peer, Action.SHOW_TEXT, message.sender, item_id=message.id)
    sender = message.sender_label if is_trusted else message.sender
    label = f"{message.id[:8]} {message.kind}, {sender} to {message.to}"
    node = peer.home.nodes.get(message.id)
    # An answer with insights repeats the text of an insight.
    if node and (node.kind == Insight.kind or getattr(node.item.body, "insights", None)):
        return Entry(label)
    return _quote(peer, label, message.sender, message.text, message.id)


def _describe_identity(peer: LocalPeer, session_name: str) -> Iterator[Entry]:
    cluster = peer.identity.cluster
    yield Entry(f"{peer.name}, a peer of {cluster}; your full address is {peer.address}")
    if session_name:
        yield Entry(f"this session's address is {peer.name}/{session_name}")
    if machines := list_own_machines(peer):
        yield Entry(f"your user's other machines: {', '.join(machines)}")
    if (reason := peer.home.state.get(state_keys.PAUSE_REASON)) is not None:
        yield Entry("you are paused and cannot send anything", _quote_line(reason))
    for halt in list_signed_halts(peer):
        yield Entry(
            f"a steward has halted you, so you cannot process or send anything; {halt['signed']}"
        )
    if get_authorization(peer).member is None:
        yield Entry("you are not admitted yet")
    for goal in list_signed_goals(peer):
        yield Entry(f"goal {goal['id']}, {goal['signed']}", _quote_line(goal["text"]))


def _describe_action_items(peer: LocalPeer) -> Iterator[Entry]:
    for item in list_action_items(peer, offline=True):
        if item.kind == "question":
            continue  # Questions have a section of their own.
        is_quoted = not item.has_trait("unquoted")
        is_urgent = item.severity == "critical" if is_quoted else item.needs_user
        label = f"{item.kind} {item.subject}" if item.has_trait("identified") else item.kind
        urgency = "needs a human" if is_urgent else item.severity
        label = f"{label.strip()}: {urgency}, since {item.since[:16]}"
        yield _quote(peer, label, item.sender, item.text if is_quoted else "")
