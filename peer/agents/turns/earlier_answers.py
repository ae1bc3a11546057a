"""Read the earlier answers that have come with a question (ASSIGN-20).

`peer.agents.assignments.answers` sends them. A question becomes a cause only when all are here, and
`peer.trust.policy.find_allowed_ids` judges it by their authors too.
"""

from __future__ import annotations

from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import SOURCE_MARK, StoredMessage
from soma_protocol import canonical
from soma_protocol.messages import Note, Question, Source


def get_source(message: StoredMessage) -> Source | None:
    """Return the source of a note that passes on a reply, or None for any other item."""
    if not (message.understood and message.has_content and SOURCE_MARK in message.data):
        return None
    body = load_stored_item(message.data, understood=True).body
    return body.source if isinstance(body, Note) else None


def list_passed(peer: LocalPeer, question: StoredMessage) -> list[tuple[StoredMessage, Source]]:
    """Return the notes that a question's author has passed on with it, each with its source."""
    notes = peer.home.messages.list_passed(question.id) if question.kind == Question.kind else []
    # A restored requester may send them again.
    unique = {source.id: (note, source) for note in notes if (source := get_source(note))}
    return list(unique.values())


def lacks_answers(peer: LocalPeer, question: StoredMessage) -> bool:
    """Return whether a message is a question that has overtaken one of its earlier answers."""
    if question.kind != Question.kind or not question.understood or not question.has_content:
        return False
    if passed := list_passed(peer, question):
        return len(passed) < passed[-1][1].count
    return bool(canonical.decode(question.data)["body"].get("after"))


def name_author(peer: LocalPeer, source: Source) -> str:
    """Return the name of the agent or the person who has written a reply."""
    return source.from_person or peer.short_name(source.author)


def format_heading(peer: LocalPeer, source: Source) -> str:
    """Return the first line of a note, which names the author wherever the note is displayed."""
    return f"[The answer of {name_author(peer, source)} to request {source.request[:8]}:]"


def remove_heading(message: StoredMessage) -> str:
    """Return the text of a reply, or of the one that a note passes on."""
    text = str(canonical.decode(message.data)["body"]["text"])
    return text.partition("\n")[2] if get_source(message) else text
