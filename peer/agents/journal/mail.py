"""Keep a turn from sending the same items twice, and mark its replies as interim.

Each call of `send_items` in a turn is one entry of the journal, which commits with its items
(CAUSE-7). A note or answer for the asker of the turn's question is an interim reply to it, because
the turn may still send more or fail (CAUSE-9).

`peer.agents.connections.actions.attach_journal` gives these rules to the mail layer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from peer.agents.journal.replay import find_calling_turn, record_action, replay_action
from peer.agents.journal.store import ITEM, JournalEntry, JournalStore
from peer.agents.turns.repairs import find_repaired_request
from peer.agents.turns.requests import check_may_end
from peer.agents.turns.store import Request, TurnRecord, TurnStore
from peer.agents.turns.succession import may_be_begun
from peer.bus.mail.recipients import is_own_audience
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.turn_journal import SendAction, TurnJournal
from soma_protocol import wire
from soma_protocol.messages import Answer, Attachment, Body, Note, Question
from soma_protocol.page import ALL
from soma_protocol.records import replace

# The routing of a question fills these in, and may decide differently in a repeated turn.
_DERIVED_FIELDS = ("preferred_peers", "known_answer")


class MailJournal(TurnJournal[LocalPeer]):
    """The journal of an agent's turns, as the mail layer uses it."""

    def get_depth(self, peer: LocalPeer) -> int | None:
        """See `TurnJournal`."""
        turn = peer.home[TurnStore].get_last_turn()
        return turn.depth if turn else None

    def get_origin(self, peer: LocalPeer) -> tuple[str, bool]:
        """See `TurnJournal`. The stored origin stays at home, because it may have an address."""
        store = peer.home[TurnStore]
        turn = store.get_last_turn()
        request = store.find_request(turn.request_id) if turn else None
        if request is None or not request.origin:
            return "", False
        return store.find_first_of_origin(request.origin), bool(request.is_confined)

    def begin_send(
        self,
        peer: LocalPeer,
        recipients: Sequence[tuple[str, str]],
        bodies: Sequence[Body],
        re: str | None,
        files: Sequence[Attachment],
        after: Sequence[str] = (),
    ) -> SendAction | None:
        """See `TurnJournal`."""
        if (turn := find_calling_turn(peer)) is None:
            return None
        is_message = any(isinstance(body, Note | Answer | Question) for body in bodies)
        if re and (parent := find_message(peer, re)) and (is_message or parent.is_local):
            self.check_may_change(peer, parent)
        question = _find_served_question(peer, turn)
        addresses = [address for address, _ in recipients]
        is_reply = (
            question is not None
            and (re == question.id or (re is None and addresses == [question.sender]))
            and all(isinstance(body, Note | Answer) for body in bodies)
        )
        arguments = describe_send([label for _, label in recipients], bodies, re, files)

        def record(then: Callable[[Sequence[str]], None] | None, ids: Sequence[str]) -> None:
            record_action(peer, turn, ITEM, arguments, result=" ".join(ids))
            if then is not None:
                then(ids)

        entry = replay_action(peer, turn, ITEM, arguments, partial(_has_sent_files, peer, files))
        earlier_ids = (entry.result or "").split() if entry else []
        request = peer.home[TurnStore].find_request(turn.request_id)
        priority = None
        if request is not None and any(isinstance(body, Question) for body in bodies):
            is_public = ALL in addresses or any("@" in peer.short_name(to) for to in addresses)
            if not is_public:
                goal = next(body.goal or "" for body in bodies if isinstance(body, Question))
                request = find_repaired_request(peer, turn, goal, after) or request
                bodies = [_name_parent(body, request) for body in bodies]
            priority = request.priority
        if request and request.project and not is_reply and is_own_audience(peer, addresses):
            bodies = [_name_project(body, request.project) for body in bodies]
        served = question if is_reply else None
        is_in_doubt = not is_reply and may_be_begun(peer, turn.journal_id)
        return SendAction(served, earlier_ids, record, bodies, priority, is_in_doubt)

    def check_may_change(self, peer: LocalPeer, message: StoredMessage) -> None:
        """See `TurnJournal`. A reply is a change too, because it may settle or add to a request."""
        store = peer.home[TurnStore]
        turn = find_calling_turn(peer)
        if turn is None or not store.select_event_requests([turn.request_id]):
            return
        subject = f"{message.kind} {message.id[:8]}"
        check_may_end(peer, turn, _find_request_id(peer, message), subject)

    def was_sent_by_earlier_turn(self, peer: LocalPeer, item_id: str) -> bool:
        """See `TurnJournal`."""
        turn = find_calling_turn(peer)
        return turn is not None and any(
            entry.turn_id != turn.id and item_id in (entry.result or "").split()
            for entry in peer.home[JournalStore].list_entries(turn.journal_id)
        )


def _find_request_id(peer: LocalPeer, message: StoredMessage) -> str:
    """Return the request that has sent an item, has got it, or has asked for it, or else ""."""
    store = peer.home[TurnStore]
    if request := store.find_request(message.id) or store.find_sending_request(message.id):
        return request.id
    if (cause := store.find_cause("message", message.id)) and cause.request_id:
        return cause.request_id
    head = load_readable_head(message)
    request = store.find_sending_request(head.re) if head and head.re else None
    return request.id if request else ""


def _name_parent(body: Body, request: Request) -> Body:
    if not isinstance(body, Question):
        return body
    return replace(body, parent=request.id, goal=body.goal or request.goal or None)


def _name_project(body: Body, project: str) -> Body:
    if isinstance(body, Question | Note) and not body.project:
        return replace(body, project=project)
    return body


def describe_send(
    labels: Sequence[str], bodies: Sequence[Body], re: str | None, files: Sequence[Attachment]
) -> list[object]:
    """Return the arguments by which a journal recognises items. `labels` name the recipients."""
    return [
        [*labels],
        [[body.kind, wire.dump(body) | dict.fromkeys(_DERIVED_FIELDS, "")] for body in bodies],
        re or "",
        [file.name for file in files],
    ]


def _has_sent_files(peer: LocalPeer, files: Sequence[Attachment], entry: JournalEntry) -> bool:
    """Return whether an entry whose files have the same names stands for these.

    The repeat of a failed turn often generates a file again, with another timestamp in it. After a
    successful turn, other content is a new version.
    """
    turn = peer.home[TurnStore].find_turn(entry.turn_id)
    if not files or turn is None or turn.outcome != "done":
        return True
    message = find_message(peer, (entry.result or "").partition(" ")[0])
    head = load_readable_head(message) if message else None
    return head is not None and tuple(head.attachments) == tuple(files)


def _find_served_question(peer: LocalPeer, turn: TurnRecord) -> StoredMessage | None:
    causes = peer.home[TurnStore].list_causes("pending")
    messages = (find_message(peer, cause.subject) for cause in causes if cause.turn_id == turn.id)
    return next((entry for entry in messages if entry and entry.kind == "question"), None)
