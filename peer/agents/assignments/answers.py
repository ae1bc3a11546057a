"""Find the answer with which a request has ended, and pass it on to a later step (ASSIGN-20).

An *answer* is every reply that an agent or a person has written for a request, with its files.
Notices, matches and reports of progress are none. A peer passes each reply on as an automatic note
in the thread of the question that has waited for it. The note's `source` names the reply's author,
and repeats the marks by which the recipient judges that author's messages.

All functions that write require a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.agents.turns.causes import get_text
from peer.agents.turns.markers import is_silent, is_unknown
from peer.agents.turns.store import Request, TurnStore
from peer.bus.mail.attachments import (
    AttachmentSource,
    read_attachment,
    register_attachments,
    screen_attachment,
    store_attachments,
)
from peer.bus.mail.send import ItemOptions, compose_item
from peer.bus.mail.sender import format_heading, get_source, load_readable_head, remove_heading
from peer.bus.mail.updates import fit_text
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.approvals.signed import hold_for_approval
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.charter_rules import PolicyDecision, evaluate_policy
from peer.trust.policy import Action, build_classifier, find_allowed_ids
from soma_protocol import limits
from soma_protocol.errors import HomeError, RuleError, SecretError
from soma_protocol.governance.effective import STRICTNESS
from soma_protocol.messages import Answer, Attachment, Completion, Item, ItemHead, Note, Source
from soma_protocol.records import replace

Reply = tuple[str, StoredMessage]  # The id of a request, and one message of its answer.


def _is_part_of_answer(message: StoredMessage) -> bool:
    head = load_readable_head(message)
    if head is None or head.auto or head.is_progress or head.kind not in (Note.kind, Answer.kind):
        return False
    text = get_text(message)
    return bool(head.attachments) or not (is_silent(text) or is_unknown(text))


def list_given_answer(agent: LocalPeer, request: Request) -> list[StoredMessage]:
    """Return the messages with which an agent has answered one of its requests, oldest first."""
    store, classifier = agent.home[TurnStore], build_classifier(agent)
    causes = store.list_request_causes(request.id)
    input_ids = {cause.subject for cause in causes if cause.parent_turn is None}
    journal_ids = {turn.journal_id for turn in store.list_request_turns(request.id)}
    sent = agent.home.messages.get_many(
        item_id for journal_id in journal_ids for item_id in store.list_sent_ids(journal_id)
    )

    def is_for_requester(message: StoredMessage) -> bool:
        head = load_readable_head(message)
        is_owners = request.is_by_owner or not request.requester
        is_to_owner = is_owners and not message.to_person and classifier.is_owner(message.audience)
        is_related = head is not None and (head.re is None or head.re in input_ids)
        return is_related and (is_to_owner or message.recipient == request.requester)

    messages = filter(is_for_requester, filter(_is_part_of_answer, sent.values()))
    return sorted(messages, key=lambda message: message.row_id)


def list_received_answer(peer: LocalPeer, question: StoredMessage) -> list[StoredMessage]:
    """Return the trusted answer to one of the local peer's questions, or none until it is whole."""
    classifier = build_classifier(peer)
    asked, replies, is_whole = {question.id}, [], False
    for message in peer.home.messages.list_thread(question.thread):
        head = load_readable_head(message)
        if head is None or head.re not in asked:
            continue
        if message.is_local and message.kind == question.kind:
            asked.add(message.id)
            is_whole = False
        elif (
            not message.is_local
            and classifier.is_from_audience(question, message)
            and find_allowed_ids(peer, Action.WAKE, [message], is_accepted=True)
        ):
            is_part = _is_part_of_answer(message)
            replies += [message] * is_part
            is_whole |= not head.is_interim and (is_part or message.kind == Completion.kind)
    return replies if is_whole else []


def describe_source(peer: LocalPeer, request_id: str, reply: StoredMessage) -> Source:
    """Return the source of a reply, which its author may itself have passed on.

    Only the owner's machines are believed about another author, as they name for a task's result.
    """
    signers = peer.home.messages.list_signers(reply.id)
    key = signers[0].key if signers and not reply.is_internal else peer.identity.key
    if (source := get_source(reply)) and source.author == reply.author:
        return replace(source, request=request_id, key=key)
    if source and build_classifier(peer).is_owner(reply.author):
        return replace(source, request=request_id)
    head = load_readable_head(reply)
    assert head is not None
    return copy_marks(head, request_id, reply.id, key)


def copy_marks(head: ItemHead, request_id: str, item_id: str, key: str) -> Source:
    """Return the source of an item of a request or a task, given its head and its signer's key."""
    return Source(
        request=request_id,
        id=item_id,
        author=head.author,
        key=key,
        at=head.at,
        from_person=head.from_person,
        is_unconfined=head.is_unconfined,
        private_data=head.private_data,
        origin=head.origin,
        is_confined=head.is_confined,
    )


def _decide(peer: LocalPeer, reply: StoredMessage, address: str) -> PolicyDecision:
    """Return the stricter of the charter's decisions on a reply's author and on the local peer."""
    decisions = [evaluate_policy(peer, Note.kind, address)]
    if peer.short_name(address) not in get_authorization(peer).mailboxes:
        kind = Answer.kind if get_source(reply) else reply.kind
        author = describe_source(peer, reply.thread, reply).author
        verdict = get_policy_for(peer, author).evaluate("send", kind).verdict
        rule = f"the charter restricts each {kind} of {peer.short_name(author)}"
        decisions.append(PolicyDecision(verdict, "send", kind, rule))
    return max(decisions, key=lambda each: STRICTNESS.index(each.verdict))


def explain_refusal(peer: LocalPeer, replies: Sequence[Reply], address: str) -> str:
    """Return why the peer with a full address must not get some replies, or ""."""
    classifier, name = build_classifier(peer), peer.short_name(address)
    for request_id, reply in replies:
        subject = f"the answer to request {request_id[:8]}"
        if not classifier.allows(Action.WAKE, address):
            return f"{name} is not trusted, so it may not read {subject}"
        source = describe_source(peer, request_id, reply)
        if source.private_data and not classifier.belongs_to_user_of(address, source.author):
            return f"{subject} may have private data, and {name} belongs to another person"
        if _decide(peer, reply, address).verdict == "forbidden":
            return f"the charter forbids sending {subject} to {name}"
    return ""


def explain_flaw(peer: LocalPeer, replies: Sequence[Reply], *, is_for_owner: bool = False) -> str:
    """Return why some replies cannot be passed on at all, or "". It reads all of their files."""
    detector = SecretDetector(peer)
    if len(replies) > limits.passed_replies_max:
        return f"the earlier answers have more than {limits.passed_replies_max} messages"
    for request_id, reply in replies:
        subject, head = f"the answer to request {request_id[:8]}", load_readable_head(reply)
        assert head is not None
        text = get_text(reply)
        if len(head.attachments) + (fit_text(text) != text) > limits.attachments_max:
            return f"{subject} is too large to be passed on"
        try:
            for file in head.attachments:
                source = AttachmentSource(file.name, partial(read_attachment, peer, file))
                for _ in screen_attachment(peer, source, is_public=not is_for_owner).read():
                    pass
        except HomeError, RuleError:
            return f"a file of {subject} is no longer stored"
        except SecretError:
            return f"a file of {subject} seems to contain a secret"
        if not is_for_owner and detector.find(text):
            return f"{subject} seems to contain a secret"
    return ""


def pass_on(peer: LocalPeer, replies: Sequence[Reply], address: str, thread: str) -> list[str]:
    """Queue a note with each reply that the checks above have passed, and return the notes' ids."""
    notes = [_compose_note(peer, reply, thread, len(replies)) for reply in replies]
    for (_, reply), note in zip(replies, notes, strict=True):
        if (decision := _decide(peer, reply, address)).verdict == "approve":
            hold_for_approval(peer, note, address, decision)
        else:
            peer.home.sent.add([note], address, peer.clock.wall_ms())
    register_attachments(peer, notes)
    return [note.id for note in notes]


def _compose_note(peer: LocalPeer, reply: Reply, thread: str, count: int) -> Item:
    source = replace(describe_source(peer, *reply), count=count)
    head = load_readable_head(reply[1])
    assert head is not None
    return compose_note(peer, source, remove_heading(reply[1]), tuple(head.attachments), thread)


def compose_note(
    peer: LocalPeer, source: Source, text: str, files: tuple[Attachment, ...], thread: str
) -> Item:
    """Return the note that passes on a text and its stored files. A long text becomes a file."""
    if (cut := fit_text(text)) != text:
        files += store_attachments(peer, [AttachmentSource("answer.txt", lambda: [text.encode()])])
    note = Note(text=f"{format_heading(peer, source)}\n{cut}", source=source)
    return compose_item(peer, note, ItemOptions(thread=thread, files=files, depth=1))
