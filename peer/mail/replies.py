"""What a person does with messages: answer one, wait for what becomes of one, judge one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Literal

from peer.core.context import Context
from peer.core.text import one_line
from peer.core.validation import check_utf8, validate_text
from peer.delivery.read_receipts import read_receipt
from peer.governance.authorization import get_authorization
from peer.mail.cancel import Cancelled, cancel_message
from peer.mail.encryption import decrypt_item
from peer.mail.mailbox import Mailbox
from peer.mail.send import Sent, build_alert, send_items
from peer.storage.messages import StoredMessage
from soma_protocol import canonical
from soma_protocol.errors import ShareError, SomaError, TimedOutError, UsageError
from soma_protocol.messages import (
    Alert,
    Answer,
    Body,
    Encrypted,
    Note,
    Question,
    Retraction,
    load_stored_item,
)
from soma_protocol.names import to_short_name
from soma_protocol.page import ALL

Stage = Literal["received", "processed", "answer"]
# A replaced file that is opened more often may be shown old for half a minute (CIFS).
POLL_INTERVAL_S = 2.0
RETRACTABLE_KINDS = ("insight", "answer", "announcement", "question", "endorsement", "dispute")

MAX_QUOTED_CHARS = 500  # of a question that was passed on


def send_reply(
    peer: Context,
    prefix: str,
    text: str,
    *,
    sender_only: bool = False,
    auto: bool = False,
    in_transaction: Callable[[], None] | None = None,
) -> Sent:
    """Answer the author of an item in its thread, encrypted if it was; it then counts as read.

    The answer to a question that was passed on goes to who asked it, as its author says, and to who
    passed it on; with `only` to the latter alone. `auto`: nobody typed it, nor
    read the item; `along`: see `send`.
    """
    message = peer.home.messages.get(prefix)
    if message.is_local:
        short = message.id[:8]
        raise UsageError(
            f"{short} is your own; go on with `peer send NAME TEXT --reply-to {short}`"
        )
    depth = message.depth + 1 if auto else 0
    if is_from_other_cluster(peer, message) and message.audience == ALL:
        return _publish_answer(peer, message, text, depth=depth, in_transaction=in_transaction)
    kind = message.kind
    encrypted = message.kind == Encrypted.kind
    if encrypted and message.understood:
        opened = decrypt_item(
            peer, load_stored_item(message.data, understood=True), message.audience
        )
        kind = kind if opened is None else opened.item.head.kind
    to, re = ([message.author], message.id) if sender_only else _resolve_reply_target(peer, message)
    if len(to) > 1 and not _is_stored_locally(peer, re):
        # What was asked is known here by somebody's word alone, so it stands beside the answer.
        text += _quote_question(peer, message)
        validate_text(text)
    body: Body = Answer(text=text) if kind == "question" else Note(text=text)
    sent = send_items(
        peer,
        to,
        [body],
        re=re,
        thread=message.thread,
        encrypt=encrypted,
        depth=depth,
        in_transaction=in_transaction,
    )
    if not auto:
        with peer.home.transaction():
            peer.home.messages.mark_read([message.row_id], peer.clock.wall_ms())
    return sent


def _publish_answer(
    peer: Context,
    message: StoredMessage,
    text: str,
    *,
    depth: int,
    in_transaction: Callable[[], None] | None,
) -> Sent:
    """Publish an answer to a question from another cluster: it is carried back to who asked."""
    short = message.id[:8]
    if message.kind != Question.kind:
        raise UsageError(
            f"{short} is of another cluster, where only answers to questions get; say what you"
            f" think of it with `peer knowledge endorse {short}`, or share what you know"
        )
    body = Answer(text=text)
    thread = message.thread
    return send_items(
        peer,
        [ALL],
        [body],
        re=message.id,
        thread=thread,
        depth=depth,
        in_transaction=in_transaction,
    )


def _resolve_reply_target(peer: Context, message: StoredMessage) -> tuple[list[str], str]:
    """Whom an answer to a message goes to, and which item it answers.

    Of a question that was passed on the asker knows only the original. Who passes something on by
    hand, or on behalf of nobody who is here, gets the answer.
    """
    if not message.has_content:
        return [message.author], message.id
    item = load_stored_item(message.data, understood=bool(message.understood))
    if not (isinstance(item.body, Question) and item.head.auto and item.head.re):
        return [message.author], message.id
    asker = item.body.asker
    if asker in (None, peer.address, message.author):
        return [message.author], message.id
    assert asker is not None
    members = map(peer.full_address, get_authorization(peer).other_members)
    if asker not in members or _contradicts_original(peer, item.head.re, asker, item.body):
        return [message.author], message.id
    return [asker, message.author], item.head.re


def _is_stored_locally(peer: Context, item_id: str) -> bool:
    return peer.home.knowledge.get(item_id) is not None


def _contradicts_original(peer: Context, item_id: str, asker: str, referred: Question) -> bool:
    """Whether a question is known here, and is another one than what was passed on as it."""
    node = peer.home.knowledge.get(item_id)
    if node is None:
        return False
    return node.author != asker or node.text != referred.text


def _quote_question(peer: Context, message: StoredMessage) -> str:
    """What is answered, for whoever may have asked something else."""
    item = load_stored_item(message.data, understood=True)
    assert isinstance(item.body, Question)
    by = to_short_name(message.author, peer.identity.cluster)
    return f"\n\n(asked, as {by} passed it on: {one_line(item.body.text, MAX_QUOTED_CHARS)})"


def resolve_opinion_target(peer: Context, prefix: str) -> tuple[list[str], StoredMessage]:
    """To whom it goes that a person vouches for or contradicts an item, and the item.

    What was published is judged before everybody; an answer that came by message before its author,
    who alone knows it: vouching for it accepts it.
    """
    message = peer.home.messages.get(prefix)
    if message.kind == Answer.kind and message.audience == peer.address and not message.is_local:
        return [message.author], message
    if is_from_other_cluster(peer, message) and message.audience == ALL:
        return [ALL], message
    return [ALL], get_others_publication(peer, prefix)


def is_from_other_cluster(peer: Context, message: StoredMessage) -> bool:
    """Whether its author is of another cluster, where only what is published gets to."""
    return not message.author.endswith(f"@{peer.identity.cluster}")


def get_others_publication(peer: Context, prefix: str) -> StoredMessage:
    """The publication of somebody else that a person vouches for or contradicts."""
    message = peer.home.messages.get(prefix)
    if message.is_local:
        raise UsageError(f"{message.id[:8]} is your own; only others can endorse or dispute it")
    if message.audience != ALL:
        raise UsageError(
            f"{message.id[:8]} is a message that nobody else can see; answer it with"
            f" `peer reply {message.id[:8]} TEXT`"
        )
    return message


def get_retractable_item(peer: Context, prefix: str) -> StoredMessage:
    """The publication of one's own that a person takes back."""
    message = peer.home.messages.get(prefix)
    short = message.id[:8]
    if not message.is_local:
        raise UsageError(
            f"{short} is not yours; contradict it with"
            f" `peer knowledge dispute {short} --because TEXT`"
        )
    if message.audience != ALL or message.kind not in RETRACTABLE_KINDS:
        raise UsageError(
            f"{short} is a {message.kind}, which claims nothing publicly; only knowledge that you"
            " published can be retracted"
        )
    if message.state == "dropped":
        raise UsageError(f"{short} was never published; there is nothing to retract")
    return message


def retract_item(peer: Context, prefix: str, reason: str) -> Sent | Cancelled:
    """Take back a publication of one's own: before everybody, or quietly while nobody can see it.

    What waits for a steward's yes, or for its first page, is known to nobody who could be told.
    """
    body = Retraction(because=validate_text(reason) if reason else "")
    one = get_retractable_item(peer, prefix)
    if one.state == "asked" or one.id in {item.id for item in peer.home.approvals.list_unpaged()}:
        return cancel_message(peer.home, one.id, peer.clock.wall_ms())
    return send_items(peer, [ALL], [body], re=one.id, thread=one.thread)


def resolve_id_prefixes(peer: Context, prefixes: Iterable[str]) -> tuple[str, ...]:
    """The whole ids of items that are here, each once; NotFoundError for an unknown one."""
    several = [prefixes] if isinstance(prefixes, str) else list(prefixes)
    for one in several:
        check_utf8(one, "an id")
    return tuple(dict.fromkeys(peer.home.messages.get(one).id for one in several))


def resolve_alert(peer: Context, prefix: str, text: str) -> Sent:
    """Tell everybody that a trouble is over; `prefix` names an alert that told of it."""
    message = peer.home.messages.get(prefix)
    short = message.id[:8]
    if not message.is_local or message.kind != Alert.kind or message.audience != ALL:
        raise UsageError(
            f"{short} is no alert that you published; `peer feed {peer.name}` has them"
        )
    first = canonical.decode(message.data).get("re") or message.id  # It may have been erased.
    return send_items(
        peer,
        [ALL],
        [build_alert(text, "info")],
        re=first,
        thread=first,
        in_transaction=lambda: clear_health_issue(peer, first),
    )


def clear_health_issue(peer: Context, alert_id: str) -> None:
    """A trouble that a check had found counts as over; a check that finds it still tells anew."""
    for one in peer.home.health_issues.list_all():
        if one.alert == alert_id:
            peer.home.health_issues.delete(one.key)
    peer.home.notices.resolve(f"item:{peer.address}:{alert_id}", peer.clock.wall_ms())


def wait_for_stage(
    peer: Context,
    ids: Sequence[str],
    stage: Stage,
    timeout_s: float,
    sleep: Callable[[float], None],
    receive: Callable[[], object] = lambda: None,
) -> None:
    """Look at receipts until every message is received, or processed, by its reader, or answered.

    For an answer, or a reader in another cluster, `receive` is to take in what has arrived.
    TimedOutError after `seconds`, SomaError where a reader refused one; messages stay on their way.
    """
    end = peer.clock.monotonic_ms() + round(timeout_s * 1000)
    while missing := [
        message
        for message in map(peer.home.messages.get, ids)
        if not _has_reached_stage(peer, message, stage)
    ]:
        left = (end - peer.clock.monotonic_ms()) / 1000
        if left <= 0:
            reader = peer.short_name(missing[0].audience)
            short = missing[0].id[:8]
            done = "answered" if stage == "answer" else stage
            raise TimedOutError(
                f"{short} was not {done} by {reader} within {timeout_s:g} s; it stays on its way, and"
                f" `peer trace {short}` shows where it is"
            )
        sleep(min(POLL_INTERVAL_S, left))
        readers = {peer.short_name(message.audience): None for message in missing}
        if stage == "answer" or any("@" in reader for reader in readers):
            receive()  # a receipt from another cluster comes as a message, too
            continue
        for reader in readers:
            _poll_receipt(peer, reader)


def _poll_receipt(peer: Context, recipient: str) -> None:
    try:
        read_receipt(peer, recipient)
    except ShareError:
        return  # a drive that is away now may be back before the time is up


def _has_reached_stage(peer: Context, message: StoredMessage, stage: Stage) -> bool:
    if message.refused:
        raise SomaError(
            f"{peer.short_name(message.audience)} refused {message.id[:8]} by rule {message.refused};"
            " `peer attention` says what to do"
        )
    if stage == "answer":
        return bool(Mailbox(peer.home, peer.identity).list_replies(message))
    if message.covered_at is None:
        return False
    return stage == "received" or message.page_processed_at is not None
