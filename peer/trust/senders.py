"""Decide which other agents an agent hears (CAUSE-20, CAUSE-21).

`peer.trust.policy.RIGHT_GUARDS` names the rights that a sandboxed agent must not use through a
teammate. An agent with such a right gets nothing that a sandboxed agent has written until its owner
accepts that sender. An agent that needs no `accept_from`, but has one, hears only those that it
names. In both cases the answers to its own questions reach it.

The owner accepts a sender with `accept_from`, or with an approval of the kind `sender`, of which
the recipient's home keeps a copy. An approval covers the rights that the recipient had then.
Neither replaces the approval of an outlet, which `peer.trust.outlets` checks.

An agent counts as sandboxed unless its item says otherwise. Its host writes that field outside the
sandbox, and signs it. `peer.agents.turns.senders` holds the messages and asks the owner.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, cached_property, partial

from peer.home.agent_facts import (
    SENDER_BINDING,
    Guard,
    Right,
    RightKind,
    format_member_holder,
    list_accepted_senders,
    load_bindings,
)
from peer.home.storage import Home
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row
from peer.trust.outlets import Decision, OutletFilter, RightLoader, load_decisions, select_marks
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Member, Roster
from soma_protocol.messages import Answer, Completion, Note, Question
from soma_protocol.page import ALL

SENDER_KIND = "sender"
_NO_SANDBOX = RightKind.NO_SANDBOX.value


def hears_only_listed(accept_from: Sequence[str], guarded_rights: Sequence[Right]) -> bool:
    """Return whether `accept_from` restricts an agent that would hear all of its owner's agents.

    Args:
        accept_from: The agent's setting.
        guarded_rights: Its rights with `Guard.OWN_SENDER`.
    """
    return bool(accept_from) and ALL not in accept_from and not guarded_rights


class SenderFilter:
    """Decides whose text reaches one agent, by one state of its home. Do not keep it for long.

    Attributes:
        outlet: The part of the decision that concerns the agent's outlets.
    """

    def __init__(
        self,
        home: Home,
        address: str,
        roster: Roster | None,
        load_rights: RightLoader,
        is_teammate: Callable[[str], bool],
    ) -> None:
        """Prepare to decide. `peer.trust.policy.Classifier.senders` supplies the arguments.

        Args:
            home: The agent's home.
            address: Its full address.
            roster: The effective roster of its cluster.
            load_rights: Returns the rights with a guard that the agent of a home has.
            is_teammate: Returns whether an author is another agent of the same owner.
        """
        self._home = home
        self._address = address
        self._roster = roster
        self._load_rights = cache(partial(load_rights, home))
        self.outlet = OutletFilter(home, address, roster, load_rights, is_teammate)

    def accepts(self, author: str, item_id: str | None = None) -> bool:
        """Return whether a trusted peer's text may reach the agent.

        Args:
            author: A short name or a full address.
            item_id: The author's item that has the text. Without one, its heartbeat says whether
                it has a sandbox.
        """
        is_withheld = self.outlet.withholds(author, item_id=item_id)
        return not is_withheld and self.accepts_sender(author, item_id)

    def accepts_sender(self, author: str, item_id: str | None = None) -> bool:
        """Return the same as `accepts`, but as if the agent had no outlet."""
        sender = self.find_agent(author)
        if sender is None or ALL in self._listed or self._is_listed(sender):
            return True
        is_exclusive = hears_only_listed(self._listed, self._load_rights(Guard.OWN_SENDER))
        if not (is_exclusive or self.describe_rights(sender)):
            return True
        if (decision := self.find_decision(sender)) and decision.state == "approved":
            return True
        admits_unconfined = not (is_exclusive and self.outlet.is_teammate(author))
        if item_id is None:
            return admits_unconfined and self._announces_no_sandbox(sender)
        message = self._find_message(item_id)
        item = message or self._home.nodes.get(item_id)
        fields = select_marks(canonical.decode(item.data), author) if item else {}
        # An automatic item does not have the field.
        is_unconfined = fields.get("is_unconfined") or (
            fields.get("auto") and self._announces_no_sandbox(sender)
        )
        if is_unconfined and admits_unconfined:
            return True
        return message is not None and self._is_awaited(message, fields)

    def _is_listed(self, sender: Member) -> bool:
        """Return whether `accept_from` has an agent's name, and means that agent (CAUSE-26)."""
        if sender.name not in self._listed:
            return False
        # `peer agent add` has told the owner which rights their own new agent can use.
        if self.outlet.is_teammate(sender.name):
            return True
        holder = format_member_holder(sender.reuse_count)
        return load_bindings(self._home).get(SENDER_BINDING + sender.name, holder) == holder

    def find_agent(self, author: str) -> Member | None:
        """Return an author's entry in the roster if it is another agent of this cluster."""
        name, _, cluster = self._address.partition("@")
        author = author.removesuffix(f"@{cluster}")
        member = self._roster.get_member(author) if self._roster and author != name else None
        return member if member and member.host else None

    def describe_rights(self, sender: Member) -> list[str]:
        """Return a noun phrase for each right of the agent that a sender may not use unasked."""
        guard = Guard.OWN_SENDER if self.outlet.is_teammate(sender.name) else Guard.OTHER_SENDER
        phrases = [right.describe() for right in self._load_rights(guard)]
        return [_NO_SANDBOX] if _NO_SANDBOX in phrases else phrases

    def describe_scope(self, sender: Member) -> Row:
        """Return the `details` that say what a decision about a sender covers."""
        return {
            "agent": self._address.partition("@")[0],
            "sender": [sender.name, sender.reuse_count],
            "rights": self.describe_rights(sender),
        }

    def find_decision(self, sender: Member) -> Decision | None:
        """Return the owner's decision about a sender, unless the agent has gained rights since."""
        holder = self.describe_scope(sender)["sender"]
        for decision in self._decisions:
            rights = {*decision.details["rights"]}
            is_covered = _NO_SANDBOX in rights or rights.issuperset(self.describe_rights(sender))
            if decision.details["sender"] == holder and (is_covered or decision.state == "denied"):
                return decision
        return None

    def list_decisions(self) -> list[Decision]:
        """Return the decisions that are in effect."""
        senders = (self.find_agent(each.details["sender"][0]) for each in self._decisions)
        return [*filter(None, map(self.find_decision, filter(None, senders)))]

    @cached_property
    def _decisions(self) -> list[Decision]:
        return load_decisions(self._home, SENDER_KIND)

    @cached_property
    def _listed(self) -> list[str]:
        return list_accepted_senders(self._home)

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
