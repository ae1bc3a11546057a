"""What a person does with messages: answer one, wait for what becomes of one, judge one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Literal

from peer.core.context import Context
from peer.core.rows import one_line
from peer.core.validation import check_utf8, checked_text
from peer.delivery.receipts import read_receipt
from peer.governance.in_force import authorization
from peer.mail.cancel import Cancelled, cancel
from peer.mail.encryption import open_item
from peer.mail.inbox import Mailbox
from peer.mail.send import Sent, alert, send
from peer.storage.messages import Message
from protocol import canonical
from protocol.errors import ShareError, SomaError, TimedOutError, UsageError
from protocol.messages import (
    Alert,
    Answer,
    Body,
    Encrypted,
    Note,
    Question,
    Retraction,
    stored_item,
)
from protocol.names import short
from protocol.page import ALL

Stage = Literal["received", "processed", "answer"]
# A replaced file that is opened more often may be shown old for half a minute (CIFS).
look_every_seconds = 2.0
RETRACTABLE = ("insight", "answer", "announcement", "question", "endorsement", "dispute")

QUOTED_CHARS = 500  # of a question that was passed on


def reply(
    peer: Context, prefix: str, text: str, *, only: bool = False, auto: bool = False,
    along: Callable[[], None] | None = None,
) -> Sent:  # fmt: skip
    """Answer the author of an item in its thread, encrypted if it was; it then counts as read.

    The answer to a question that was passed on goes to who asked it, as its author says, and to who
    passed it on; with `only` to the latter alone. `auto`: nobody typed it, nor
    read the item; `along`: see `send`.
    """
    message = peer.home.messages.get(prefix)
    if message.mine:
        short = message.id[:8]
        raise UsageError(
            f"{short} is your own; go on with `peer send NAME TEXT --reply-to {short}`"
        )
    depth = message.depth + 1 if auto else 0
    if is_elsewhere(peer, message) and message.audience == ALL:
        return _answer_aloud(peer, message, text, depth=depth, along=along)
    kind, encrypted = message.kind, message.kind == Encrypted.kind
    if encrypted and message.understood:
        opened = open_item(peer, stored_item(message.data, understood=True), message.audience)
        kind = kind if opened is None else opened.item.head.kind
    to, re = ([message.author], message.id) if only else _asked_by(peer, message)
    if len(to) > 1 and not _is_at_hand(peer, re):
        # What was asked is known here by somebody's word alone, so it stands beside the answer.
        text += _quoted(peer, message)
        checked_text(text)
    body: Body = Answer(text=text) if kind == "question" else Note(text=text)
    sent = send(
        peer, to, [body], re=re, thread=message.thread, encrypt=encrypted, depth=depth, along=along
    )
    if not auto:
        with peer.home.transaction():
            peer.home.messages.mark_read([message.n], peer.clock.wall_ms())
    return sent


def _answer_aloud(
    peer: Context, message: Message, text: str, *, depth: int, along: Callable[[], None] | None
) -> Sent:
    """Publish an answer to a question from another cluster: it is carried back to who asked."""
    short = message.id[:8]
    if message.kind != Question.kind:
        raise UsageError(
            f"{short} is of another cluster, where only answers to questions get; say what you"
            f" think of it with `peer knowledge endorse {short}`, or share what you know"
        )
    body, thread = Answer(text=text), message.thread
    return send(peer, [ALL], [body], re=message.id, thread=thread, depth=depth, along=along)


def _asked_by(peer: Context, message: Message) -> tuple[list[str], str]:
    """Whom an answer to a message goes to, and which item it answers.

    Of a question that was passed on the asker knows only the original. Who passes something on by
    hand, or on behalf of nobody who is here, gets the answer.
    """
    if not message.has_content:
        return [message.author], message.id
    item = stored_item(message.data, understood=bool(message.understood))
    if not (isinstance(item.body, Question) and item.head.auto and item.head.re):
        return [message.author], message.id
    asker = item.body.asker
    if asker in (None, peer.address, message.author):
        return [message.author], message.id
    assert asker is not None
    members = map(peer.full, authorization(peer).others)
    if asker not in members or _says_otherwise(peer, item.head.re, asker, item.body):
        return [message.author], message.id
    return [asker, message.author], item.head.re


def _is_at_hand(peer: Context, id_: str) -> bool:
    return peer.home.knowledge.get(id_) is not None


def _says_otherwise(peer: Context, id_: str, asker: str, passed: Question) -> bool:
    """Whether a question is known here, and is another one than what was passed on as it."""
    node = peer.home.knowledge.get(id_)
    if node is None:
        return False
    return node.author != asker or node.said != passed.text


def _quoted(peer: Context, message: Message) -> str:
    """What is answered, for whoever may have asked something else."""
    item = stored_item(message.data, understood=True)
    assert isinstance(item.body, Question)
    by = short(message.author, peer.identity.cluster)
    return f"\n\n(asked, as {by} passed it on: {one_line(item.body.text, QUOTED_CHARS)})"


def judged(peer: Context, prefix: str) -> tuple[list[str], Message]:
    """To whom it goes that a person vouches for or contradicts an item, and the item.

    What was published is judged before everybody; an answer that came by message before its author,
    who alone knows it: vouching for it accepts it.
    """
    message = peer.home.messages.get(prefix)
    if message.kind == Answer.kind and message.audience == peer.address and not message.mine:
        return [message.author], message
    if is_elsewhere(peer, message) and message.audience == ALL:
        return [ALL], message
    return [ALL], published_by_another(peer, prefix)


def is_elsewhere(peer: Context, message: Message) -> bool:
    """Whether its author is of another cluster, where only what is published gets to."""
    return not message.author.endswith(f"@{peer.identity.cluster}")


def published_by_another(peer: Context, prefix: str) -> Message:
    """The publication of somebody else that a person vouches for or contradicts."""
    message = peer.home.messages.get(prefix)
    if message.mine:
        raise UsageError(f"{message.id[:8]} is your own; only others can endorse or dispute it")
    if message.audience != ALL:
        raise UsageError(
            f"{message.id[:8]} is a message that nobody else can see; answer it with"
            f" `peer reply {message.id[:8]} TEXT`"
        )
    return message


def published_by_me(peer: Context, prefix: str) -> Message:
    """The publication of one's own that a person takes back."""
    message = peer.home.messages.get(prefix)
    short = message.id[:8]
    if not message.mine:
        raise UsageError(
            f"{short} is not yours; contradict it with"
            f" `peer knowledge dispute {short} --because TEXT`"
        )
    if message.audience != ALL or message.kind not in RETRACTABLE:
        raise UsageError(
            f"{short} is a {message.kind}, which claims nothing publicly; only knowledge that you"
            " published can be retracted"
        )
    if message.state == "dropped":
        raise UsageError(f"{short} was never published; there is nothing to retract")
    return message


def retract(peer: Context, prefix: str, because: str) -> Sent | Cancelled:
    """Take back a publication of one's own: before everybody, or quietly while nobody can see it.

    What waits for a steward's yes, or for its first page, is known to nobody who could be told.
    """
    body = Retraction(because=checked_text(because) if because else "")
    one = published_by_me(peer, prefix)
    if one.state == "asked" or one.id in {item.id for item in peer.home.approvals.unpaged()}:
        return cancel(peer.home, one.id, peer.clock.wall_ms())
    return send(peer, [ALL], [body], re=one.id, thread=one.thread)


def known_ids(peer: Context, prefixes: Iterable[str]) -> tuple[str, ...]:
    """The whole ids of items that are here, each once; NotFoundError for an unknown one."""
    several = [prefixes] if isinstance(prefixes, str) else list(prefixes)
    for one in several:
        check_utf8(one, "an id")
    return tuple(dict.fromkeys(peer.home.messages.get(one).id for one in several))


def alert_over(peer: Context, prefix: str, text: str) -> Sent:
    """Tell everybody that a trouble is over; `prefix` names an alert that told of it."""
    message = peer.home.messages.get(prefix)
    short = message.id[:8]
    if not message.mine or message.kind != Alert.kind or message.audience != ALL:
        raise UsageError(
            f"{short} is no alert that you published; `peer feed {peer.name}` has them"
        )
    first = canonical.decode(message.data).get("re") or message.id  # It may have been erased.
    return send(
        peer, [ALL], [alert(text, "info")], re=first, thread=first,
        along=lambda: forget(peer, first),
    )  # fmt: skip


def forget(peer: Context, alert: str) -> None:
    """A trouble that a check had found counts as over; a check that finds it still tells anew."""
    for one in peer.home.troubles.all():
        if one.alert == alert:
            peer.home.troubles.forget(one.key)
    peer.home.concerns.resolve(f"item:{peer.address}:{alert}", peer.clock.wall_ms())


def wait(
    peer: Context,
    ids: Sequence[str],
    stage: Stage,
    seconds: float,
    pause: Callable[[float], None],
    receive: Callable[[], object] = lambda: None,
) -> None:
    """Look at receipts until every message is received, or processed, by its reader, or answered.

    For an answer, or a reader in another cluster, `receive` is to take in what has arrived.
    TimedOutError after `seconds`, SomaError where a reader refused one; messages stay on their way.
    """
    end = peer.clock.monotonic_ms() + round(seconds * 1000)
    while missing := [
        message for message in map(peer.home.messages.get, ids) if not _is(peer, message, stage)
    ]:
        left = (end - peer.clock.monotonic_ms()) / 1000
        if left <= 0:
            reader, short = peer.bare(missing[0].audience), missing[0].id[:8]
            done = "answered" if stage == "answer" else stage
            raise TimedOutError(
                f"{short} was not {done} by {reader} within {seconds:g} s; it stays on its way, and"
                f" `peer trace {short}` shows where it is"
            )
        pause(min(look_every_seconds, left))
        readers = {peer.bare(message.audience): None for message in missing}
        if stage == "answer" or any("@" in reader for reader in readers):
            receive()  # a receipt from another cluster comes as a message, too
            continue
        for reader in readers:
            _look(peer, reader)


def _look(peer: Context, reader: str) -> None:
    try:
        read_receipt(peer, reader)
    except ShareError:
        return  # a drive that is away now may be back before the time is up


def _is(peer: Context, message: Message, stage: Stage) -> bool:
    if message.refused:
        raise SomaError(
            f"{peer.bare(message.audience)} refused {message.id[:8]} by rule {message.refused};"
            " `peer attention` says what to do"
        )
    if stage == "answer":
        return bool(Mailbox(peer.home, peer.identity).answers(message))
    if message.covered_at is None:
        return False
    return stage == "received" or message.page_processed_at is not None
