"""Find the other peers that can read what a task's agent writes."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.knowledge.visibility import list_reply_readers
from peer.storage.tasks.rows import Task
from peer.tasks.policy.provenance import list_involved_peers
from soma_protocol.messages import load_stored_item


def list_readers(peer: LocalPeer, task: Task) -> set[str]:
    """Return the full addresses of the other peers that may get to see a task's result.

    These are the submitter, earlier workers and the readers of the answer that the task writes. A
    subtask inherits the readers of its ancestors, because their agents read its result.

    Raises:
        NotFoundError: The task answers a question that is no longer stored.
    """
    readers: set[str] = set()
    for ancestor in peer.home.tasks.list_ancestry(task):
        readers |= list_involved_peers(peer, ancestor)
        if ancestor.origin.question_id:
            question = peer.home.messages.get(ancestor.origin.question_id)
            if question.has_content:
                readers |= list_reply_readers(
                    load_stored_item(question.data, bool(question.understood))
                )
            else:
                readers.add(question.author)
    return readers
