"""Find the mail that a person has sent to an agent, but that the agent has not stored yet.

Until the agent's next tick, only the sender's database knows of it. The board and the approvals
include it, so that they are true at once (REQUEST-4, CALL-11).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile

from peer.agents.turns.causes import is_passive
from peer.agents.turns.requests import find_replied_request
from peer.agents.turns.store import TurnStore
from peer.bus.mail.sender import load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Store
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.statistics import has_assignment

MAX_NEW_MESSAGES = 500  # Of each kind, to one agent.


class _SentStore(Store):
    """The queries of the sender's database."""

    def list_asked_row_ids(self, address: str, limit: int) -> list[tuple[int, str]]:
        """Return the row id and the id of the latest own questions to a peer, newest first."""
        rows = self._db.read(
            "SELECT row_id, id FROM item WHERE is_local = 1 AND kind = 'question' AND audience = ?"
            " ORDER BY row_id DESC LIMIT ?",
            address,
            limit,
        )
        return [(int(row[0]), str(row[1])) for row in rows]

    def list_unreceived(self, address: str, kind: str) -> list[int]:
        """Return the row ids of the own items of a kind to a peer that have no receipt."""
        rows = self._db.read(
            "SELECT row_id FROM item WHERE state = 'waiting' AND audience = ?1 AND +kind = ?2"
            " UNION SELECT item.row_id FROM outgoing_page AS page CROSS JOIN item"
            " USING (epoch, audience, seq) WHERE page.acknowledged_at IS NULL"
            " AND page.audience = ?1 AND is_local = 1 AND +kind = ?2 AND +item.state = 'paged'",
            address,
            kind,
        )
        return [int(row[0]) for row in rows]


def has_input(item_id: str, agent: LocalPeer) -> bool:
    """Return whether an agent has stored a message as a cause."""
    return agent.home[TurnStore].find_cause("message", item_id) is not None


def list_new_mail(
    sender: LocalPeer, address: str, is_stored: Callable[[str], bool]
) -> tuple[list[StoredMessage], bool]:
    """Return the questions after the last that an agent has, and the unreceived notes.

    Args:
        sender: The person's peer.
        address: The agent's full address.
        is_stored: Returns whether the agent has the message with an id.

    Returns:
        The messages, and whether older questions may have been left out.
    """
    home = sender.home
    asked = home[_SentStore].list_asked_row_ids(address, MAX_NEW_MESSAGES)
    new = list(takewhile(lambda row: not is_stored(row[1]), asked))
    unreceived = home[_SentStore].list_unreceived(address, "note")
    notes = [
        message
        for message in home.messages.get_by_row_ids(unreceived[-MAX_NEW_MESSAGES:])
        if (head := load_readable_head(message)) and not is_passive(message, head)
        if not is_stored(message.id)
    ]
    messages = [
        message
        for message in (*home.messages.get_by_row_ids([row[0] for row in new]), *notes)
        if message.has_content and not (message.auto or has_assignment(home.db, message.id))
    ]
    return messages, len(new) == MAX_NEW_MESSAGES


def list_undelivered(host: LocalPeer, agent: LocalPeer) -> list[StoredMessage]:
    """Return a host's messages that need an agent's attention, and that the agent lacks."""
    row_ids = [
        row_id
        for kind in ("note", "question", "answer")
        for row_id in host.home[_SentStore].list_unreceived(agent.address, kind)[-MAX_NEW_MESSAGES:]
    ]
    return [
        message
        for message in host.home.messages.get_by_row_ids(row_ids)
        if (head := load_readable_head(message)) and not is_passive(message, head)
        if not agent.home.messages.get_many([message.id])
    ]


def find_joined_id(message: StoredMessage, agent: LocalPeer) -> str:
    """Return the id of the agent's request that a new message is going to join, or ""."""
    head = load_readable_head(message)
    request = find_replied_request(agent, message, head.re) if head else None
    return request.id if request else ""


def find_joined_ids(host: LocalPeer, agent: LocalPeer) -> set[str]:
    """Return the ids of an agent's requests that a new message of its host is going to join."""
    messages, _ = list_new_mail(host, agent.address, partial(has_input, agent=agent))
    return {find_joined_id(message, agent) for message in messages} - {""}
