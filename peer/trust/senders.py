"""Keep a sandboxed agent from using the rights of a teammate (CAUSE-20, CAUSE-21).

An agent that has no sandbox, or has any grant, gets nothing that a sandboxed agent has written
until its owner accepts that sender. Only the answers to its own questions always reach it.

The owner accepts a sender with `accept_from`, or with an approval of the kind `sender`, of which
the recipient's home keeps a copy. An approval covers the rights that the recipient had then.

An agent counts as sandboxed unless its item says otherwise. Its host writes that field outside the
sandbox, and signs it. `peer.agents.turns.senders` holds the messages and asks the owner.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

from peer.home.agent_facts import NO_SANDBOX, list_accepted_senders, list_rights
from peer.home.storage import Home
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Member, Roster
from soma_protocol.messages import Answer, Completion, Note, Question
from soma_protocol.page import ALL

SENDER_KIND = "sender"


class SenderDecision(NamedTuple):
    """The fields of the owner's approval or denial of a sender, as in `Approval`."""

    id: str
    state: str
    reason: str
    details: Row


class SenderFilter:
    """Decides whose text reaches one agent, by one state of its home. Do not keep it for long.

    Attributes:
        rights: The agent's rights beyond those of a default sandboxed agent.
    """

    def __init__(self, home: Home, address: str, roster: Roster | None) -> None:
        self._home = home
        self._address = address
        self._roster = roster
        self.rights = list_rights(home)
        self._listed = list_accepted_senders(home)

    def accepts(self, author: str, item_id: str | None = None) -> bool:
        """Return whether a trusted peer's text may reach the agent.

        Args:
            author: A short name or a full address.
            item_id: The author's item that has the text. Without one, its heartbeat says whether
                it has a sandbox.
        """
        sender = self.find_agent(author) if self.rights else None
        if sender is None or not {ALL, sender.name}.isdisjoint(self._listed):
            return True
        if (decision := self.find_decision(sender)) and decision.state == "approved":
            return True
        if item_id is None:
            return self._announces_no_sandbox(sender)
        message = self._find_message(item_id)
        item = message or self._home.nodes.get(item_id)
        fields = canonical.decode(item.data) if item else {}
        # An automatic item does not have the field.
        if fields.get("is_unconfined") or (fields.get("auto") and self.accepts(author)):
            return True
        return message is not None and self._is_awaited(message, fields)

    def find_agent(self, author: str) -> Member | None:
        """Return an author's entry in the roster if it is another agent of this cluster."""
        name, _, cluster = self._address.partition("@")
        author = author.removesuffix(f"@{cluster}")
        member = self._roster.get_member(author) if self._roster and author != name else None
        return member if member and member.host else None

    def describe_scope(self, sender: Member) -> Row:
        """Return the `details` that say what a decision about a sender covers."""
        return {
            "agent": self._address.partition("@")[0],
            "sender": [sender.name, sender.reuse_count],
            "rights": self.rights,
        }

    def find_decision(self, sender: Member) -> SenderDecision | None:
        """Return the owner's decision about a sender, unless the agent has gained rights since."""
        holder = self.describe_scope(sender)["sender"]
        for decision in self._decisions:
            rights = {*decision.details["rights"]}
            is_covered = NO_SANDBOX in rights or rights.issuperset(self.rights)
            if decision.details["sender"] == holder and (is_covered or decision.state == "denied"):
                return decision
        return None

    def list_decisions(self) -> list[SenderDecision]:
        """Return the decisions that are in effect."""
        senders = (self.find_agent(each.details["sender"][0]) for each in self._decisions)
        return [*filter(None, map(self.find_decision, filter(None, senders)))]

    @cached_property
    def _decisions(self) -> list[SenderDecision]:
        # `peer.trust.approvals` depends on the policy, so its store cannot be imported here.
        sql = "SELECT id, state, reason, details FROM approval WHERE kind = ?"
        rows = self._home.db.read(sql, SENDER_KIND)
        return [
            SenderDecision(id, state, reason, json.loads(data)) for id, state, reason, data in rows
        ]

    def _announces_no_sandbox(self, sender: Member) -> bool:
        neighbour = self._home.neighbours.all().get(sender.name)
        status = json.loads(neighbour.agent) if neighbour and neighbour.agent else {}
        return bool(status.get("is_unconfined"))

    def _find_message(self, item_id: str) -> StoredMessage | None:
        with suppress(NotFoundError, UsageError):
            message = self._home.messages.get(item_id)
            return message if message.has_content else None
        return None

    def _is_awaited(self, reply: StoredMessage, fields: Row) -> bool:
        """Return whether an item is a notice about the agent's message, or answers its question."""
        parent = self._find_message(fields["re"]) if fields.get("re") else None
        if parent is None or not (parent.is_local and parent.is_addressed_to(reply.author)):
            return False
        if reply.auto and reply.kind in (Note.kind, Completion.kind):
            return True
        if parent.kind != Question.kind or reply.kind not in (Note.kind, Answer.kind):
            return False
        # Otherwise one question would let its recipient give instructions for good.
        return reply.thread == parent.thread and not any(
            _is_last_reply(earlier, parent.id)
            for earlier in self._home.messages.list_thread(parent.thread)
            if earlier.author == reply.author and earlier.row_id < reply.row_id
        )


def _is_last_reply(message: StoredMessage, question_id: str) -> bool:
    if not message.has_content:
        return True
    fields = canonical.decode(message.data)
    is_notice = message.auto and message.kind != Completion.kind
    return fields.get("re") == question_id and not (fields.get("is_interim") or is_notice)
