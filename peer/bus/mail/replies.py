"""Act on existing messages: reply, endorse, retract, resolve an alert or wait for delivery."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Literal

from peer.bus.delivery.read_receipts import read_receipt
from peer.bus.mail.access import filter_markable, may_read
from peer.bus.mail.cancel import Cancelled, cancel_message
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.recipients import find_parent
from peer.bus.mail.send import Sent, build_alert, send_items
from peer.bus.mail.sender import load_readable_head
from peer.home.caller import get_agent_name
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.nodes import KnowledgeNode
from peer.home.validation import check_utf8, validate_text
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.errors import (
    HumanNeededError,
    ShareError,
    SomaError,
    TimedOutError,
    UsageError,
)
from soma_protocol.messages import Alert, Answer, Body, Note, Question, Retraction
from soma_protocol.page import ALL

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource

Stage = Literal["received", "processed", "answer"]
# On CIFS, a replaced file that is opened more often can appear stale for half a minute.
POLL_INTERVAL_S = 2.0
RETRACTABLE_KINDS = ("insight", "answer", "question", "endorsement", "dispute")


def send_reply(
    peer: LocalPeer,
    prefix: str,
    text: str,
    *,
    priority: int = 2,
    files: Sequence[AttachmentSource] = (),
    in_transaction: Callable[[], None] | None = None,
) -> Sent:
    """Reply to a message in its thread and mark it as read.

    A person's reply to an agent's note or answer is a question, so that a final text comes back.
    So is any peer's reply to its own message to an agent, which adds to that request.

    Args:
        peer: The local peer.
        prefix: The start of the message id.
        text: The text of the reply.
        priority: From 0 (most urgent) to 4.
        files: Its attachments.
        in_transaction: See `send_items`.

    Raises:
        UsageError: The message is the peer's own and not to an agent, or is a publication from
            another cluster that is not a question.
    """
    message = peer.home.messages.get(prefix)
    if message.is_local:
        short_id = message.id[:8]
        find_parent(peer, message.id)  # It refuses a question that has no recipient yet.
        if not get_authorization(peer).get_host(peer.short_name(message.audience)):
            raise UsageError(
                f"{short_id} is your own message; follow up with `peer send NAME TEXT --reply-to "
                f"{short_id}`"
            )
        return send_items(
            peer,
            [message.audience],
            [Question(text=text)],
            re=message.id,
            thread=message.thread,
            files=files,
            in_transaction=in_transaction,
        )
    if peer.caller.session_id is not None:
        head = load_readable_head(message)
        if not may_read(peer, message, head.re if head else None):
            raise HumanNeededError(
                f"message {message.id[:8]} belongs to another session or waits for your user"
            )
    if is_from_other_cluster(peer, message) and message.audience == ALL:
        return _publish_answer(peer, message, text, files, in_transaction=in_transaction)
    is_answer = message.kind == "question"
    body: Body = Answer(text=text) if is_answer else Note(text=text)
    is_to_agent = get_authorization(peer).get_host(peer.short_name(message.author))
    if is_to_agent and not (is_answer or get_agent_name(peer.caller)):
        body = Question(text=text)
    read_ms = peer.clock.wall_ms()  # The message was read before it was answered.
    sent = send_items(
        peer,
        [message.author],
        [body],
        re=message.id,
        thread=message.thread,
        priority=priority,
        files=files,
        in_transaction=in_transaction,
    )
    if filter_markable(peer, [message]):
        with peer.home.transaction():
            peer.home.messages.mark_read([message.row_id], read_ms)
    return sent


def _publish_answer(
    peer: LocalPeer,
    message: StoredMessage,
    text: str,
    files: Sequence[AttachmentSource],
    *,
    in_transaction: Callable[[], None] | None,
) -> Sent:
    """Publish the answer to a question from another cluster, so that a bridge forwards it back."""
    short_id = message.id[:8]
    if message.kind != Question.kind:
        raise UsageError(
            f"{short_id} was published in another cluster, and only its questions and alerts can "
            f"be replied to; endorse it with `peer knowledge rate {short_id} helped`, or "
            "publish your own insight"
        )
    body = Answer(text=text)
    return send_items(
        peer,
        [ALL],
        [body],
        re=message.id,
        thread=message.thread,
        files=files,
        in_transaction=in_transaction,
    )


def resolve_opinion_target(peer: LocalPeer, prefix: str) -> tuple[list[str], StoredMessage]:
    """Find the item that a user endorses or disputes, and the recipients of that opinion.

    An opinion on a published item is published. An opinion on a direct answer to a published
    question goes only to its author; endorsing such an answer accepts it. An answer from the peer's
    own home stands for the item that it repeats.

    Returns:
        The recipients and the item.

    Raises:
        UsageError: The item is a private reply, another direct message or the peer's own.
    """
    message = peer.home.messages.get(prefix)
    is_unsigned = message.audience == peer.address and message.key is None
    if is_unsigned and message.auto and message.kind == Answer.kind:
        body = load_stored_item(message.data, understood=True).body
        cited = peer.home.nodes.get_many(body.insights[:1]) if isinstance(body, Answer) else {}
        for node in cited.values():
            if message.is_internal or node.author == message.author:
                return resolve_opinion_target(peer, node.id)
    is_received = not (message.is_local or message.is_internal)
    if message.kind == Answer.kind and message.audience == peer.address and is_received:
        refuse_private_reply(peer.home, peer.home.nodes.get(message.id))
        return [message.author], message
    if is_from_other_cluster(peer, message) and message.audience == ALL:
        return [ALL], message
    return [ALL], get_publication_by_other_peer(peer, prefix)


def refuse_private_reply(home: Home, node: KnowledgeNode | None) -> None:
    """Raise `UsageError` if an item that is to be treated as an insight is a private reply."""
    if node and home.nodes.is_private_reply(node):
        raise UsageError(
            f"{node.id[:8]} is a private reply, and no insight",
            "reply to it, or publish what you have learned from it",
        )


def is_from_other_cluster(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message's author is outside the peer's cluster."""
    return not message.author.endswith(f"@{peer.identity.cluster}")


def get_publication_by_other_peer(peer: LocalPeer, prefix: str) -> StoredMessage:
    """Look up an item by id prefix and check that another peer published it.

    Raises:
        UsageError: The item is the peer's own or is a direct message.
    """
    message = peer.home.messages.get(prefix)
    if message.is_local:
        raise UsageError(
            f"{message.id[:8]} is your own item; only other peers can endorse or dispute it"
        )
    if message.audience != ALL:
        raise UsageError(
            f"{message.id[:8]} is a direct message and cannot be endorsed or disputed; reply with "
            f"`peer message reply {message.id[:8]} TEXT`"
        )
    return message


def get_retractable_item(peer: LocalPeer, prefix: str) -> StoredMessage:
    """Look up an item by id prefix and check that the local peer may retract it.

    Raises:
        UsageError: The item is not knowledge that the local peer published.
    """
    message = peer.home.messages.get(prefix)
    short_id = message.id[:8]
    if not message.is_local:
        raise UsageError(
            f"{short_id} is not your item and you cannot retract it; dispute it with `peer "
            f"knowledge rate {short_id} wrong --reason TEXT`"
        )
    if message.audience != ALL or message.kind not in RETRACTABLE_KINDS:
        raise UsageError(
            f"cannot retract {short_id} (kind {message.kind}); only knowledge that you published "
            "can be retracted"
        )
    states = [request.state for request in peer.home[ApprovalStore].select(id=message.id)]
    if message.state == "dropped" and "withdrawn" not in states:
        raise UsageError(f"{short_id} was never published; there is nothing to retract")
    return message


def retract_item(peer: LocalPeer, prefix: str, reason: str) -> Sent | Cancelled:
    """Publish a retraction of a locally written item, or cancel it if no peer can have seen it.

    An item is unseen while it awaits approval or is not in a page yet.

    Args:
        peer: The author.
        prefix: The start of the item's id.
        reason: The reason for the retraction; may be empty.
    """
    body = Retraction(reason=validate_text(reason) if reason else "")
    message = get_retractable_item(peer, prefix)
    if message.state in ("held", "dropped") or message.id in {
        item.id for item in peer.home.outgoing.list_unpaged()
    }:
        return cancel_message(peer.home, message.id, peer.clock.wall_ms())
    return send_items(peer, [ALL], [body], re=message.id, thread=message.thread)


def resolve_id_prefixes(peer: LocalPeer, prefixes: Iterable[str]) -> tuple[str, ...]:
    """Expand id prefixes to the full ids of stored items, without duplicates.

    Raises:
        NotFoundError: A prefix matches no item.
    """
    prefix_list = [prefixes] if isinstance(prefixes, str) else list(prefixes)
    for prefix in prefix_list:
        check_utf8(prefix, "an id")
    return tuple(dict.fromkeys(peer.home.messages.get(prefix).id for prefix in prefix_list))


def resolve_alert(peer: LocalPeer, prefix: str, text: str) -> Sent:
    """Send an all-clear to the recipients of an alert that the local peer raised.

    Args:
        peer: The author of the alert.
        prefix: The start of the id of any alert about the issue.
        text: The text of the all-clear.

    Raises:
        UsageError: The item is not an alert that the local peer raised.
    """
    message = peer.home.messages.get(prefix)
    short_id = message.id[:8]
    if not message.is_local or message.kind != Alert.kind:
        raise UsageError(
            f"{short_id} is not an alert that you raised; list your public alerts with `peer "
            f"knowledge feed {peer.name}`"
        )
    # Reply to the first alert by id, without loading it, because it may have been erased.
    first_alert_id = canonical.decode(message.data).get("re") or message.id
    return send_items(
        peer,
        [message.audience],
        [build_alert(text, "info")],
        re=first_alert_id,
        thread=first_alert_id,
        in_transaction=lambda: clear_health_issue(peer, first_alert_id),
    )


def clear_health_issue(peer: LocalPeer, alert_id: str) -> None:
    """Resolve the problem behind an alert, so that a new failure of its check alerts again."""
    for subject, problem in peer.home.problems.get_failed_checks().items():
        if problem.item == alert_id:
            peer.home.problems.resolve("health_check", peer.clock.wall_ms(), subject)
            peer.home.problems.clear_alert_state(subject)
    peer.home.problems.resolve("message", peer.clock.wall_ms(), alert_id, peer.address)


def wait_for_stage(
    peer: LocalPeer,
    ids: Sequence[str],
    stage: Stage,
    timeout_s: float,
    sleep: Callable[[float], None],
) -> None:
    """Block until every sent message has been received, processed or answered.

    Args:
        peer: The sender.
        ids: The ids of the messages.
        stage: The stage that all of them must reach.
        timeout_s: How long to wait.
        sleep: Sleeps for a number of seconds between polls. It must also receive new items, for
            answers and for recipients in another cluster.

    Raises:
        TimedOutError: The time ran out. Delivery continues.
        SomaError: A recipient rejected a message.
    """
    deadline_ms = peer.clock.monotonic_ms() + round(timeout_s * 1000)
    while pending := [
        message
        for message in map(peer.home.messages.get, ids)
        if not _has_reached_stage(peer, message, stage)
    ]:
        remaining_s = (deadline_ms - peer.clock.monotonic_ms()) / 1000
        if remaining_s <= 0:
            recipient = peer.short_name(pending[0].audience)
            short_id = pending[0].id[:8]
            stage_text = "answered" if stage == "answer" else stage
            raise TimedOutError(
                f"message {short_id} was not {stage_text} by {recipient} within {timeout_s:g} s; "
                f"delivery continues, and `peer message trace {short_id}` shows its progress"
            )
        if stage == "answer":  # An answer that is about to be read needs no notification.
            with peer.home.transaction(durable=False):
                peer.home.state.put(state_keys.ANSWER_AWAITED_AT, peer.clock.wall_ms())
        sleep(min(POLL_INTERVAL_S, remaining_s))
        for recipient in {peer.short_name(message.audience) for message in pending}:
            # A receipt from another cluster arrives as a message.
            if stage != "answer" and "@" not in recipient:
                with suppress(ShareError):
                    read_receipt(peer, recipient)


def _has_reached_stage(peer: LocalPeer, message: StoredMessage, stage: Stage) -> bool:
    if message.refused:
        raise SomaError(
            f"{peer.short_name(message.audience)} refused message {message.id[:8]} under "
            f"{message.refused}; see `peer status attention` for the next step"
        )
    if stage == "answer":
        return Mailbox(peer.home, peer.identity).is_settled(message)
    if message.is_internal:  # It is in the recipient's home as soon as it is sent.
        return True
    if message.acknowledged_at is None:
        return False
    return stage == "received" or message.page_processed_at is not None
