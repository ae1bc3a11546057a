"""Asking stewards: an item that needs a yes waits in the home until one names exactly it.

Rules: the item is composed in full before anybody is asked, so its bytes, its id and the hash that
a decision must name are fixed. It has a state that no page takes. Only a decision that a steward
signed over this very hash, for this very peer, makes it go; that, a no, the end of its term and a
charter that forbids it meanwhile are each one transaction. What never stood in a page is judged
again whenever a charter or a decision is new; nothing automatic makes a verdict milder.

What asks to be run here (`peer.tasks.rights`) waits in the same way, but never goes out: a yes lets
its task begin, anything else ends that.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance.in_force import Authorization, authorization
from peer.governance.policy import Permit, has_room, is_news, judge, rules
from protocol import DAY_MS, canonical, limits, wire
from protocol.governance.in_force import RUN
from protocol.messages import (
    Attachment,
    Body,
    Encrypted,
    Head,
    Item,
    Request,
    Task,
    compose,
    item_hash,
    stored_item,
)
from protocol.page import ALL

if TYPE_CHECKING:
    from peer.storage.approvals import Approval, Unpaged
    from protocol.effect import Publish, Send

term_days = 7
open_max = 100

_STALE = "approvals-stale"


def refusal(peer: Context, items: list[Item]) -> str | None:
    """Why these cannot be asked for; None: they can."""
    if any(len(item.data) > limits.asked_bytes_max for item in items):
        return f"an item of over {limits.asked_bytes_max} bytes fits in no request; shorten it"
    if is_full(peer, len(items)):
        return f"{open_max} items wait for a yes already; `peer approvals` lists them"
    return None


def is_full(peer: Context, more: int) -> bool:
    """Whether so many wait for a yes that so many more cannot: only a human changes that."""
    return len(peer.home.approvals.open()) + more > open_max


def keep_request(
    peer: Context, item: Item, audience: str, permit: Permit, *,
    due_ms: int | None = None, cause: str | None = None,
) -> None:  # fmt: skip
    """Keep an item that needs a yes, and remember to ask for it; inside a transaction."""
    peer.home.sent.add([item], audience, peer.clock.wall_ms(), due_ms=due_ms, state="asked")
    _ask(peer, item.id, item.data, audience, permit, due_ms, cause)


def _ask(
    peer: Context, item: str, data: bytes, audience: str, permit: Permit, due_ms: int | None,
    cause: str | None,
) -> Approval:  # fmt: skip
    from protocol.governance.request import asked_hash

    now, end = peer.clock.wall_ms(), peer.lived_ms + term_days * DAY_MS
    term = min(end, end if due_ms is None else due_ms)
    digest = asked_hash(peer.identity.network, peer.address, audience, item_hash(data))
    until = now + term - peer.lived_ms
    from peer.storage.approvals import Approval

    ask = Approval(
        item, digest, permit.effect, audience, permit.kind, permit.rule, now, until, term
    )
    peer.home.approvals.add(ask, cause)
    return ask


def cause_of(effect: Send | Publish, item: Item) -> str:
    """What wanted an item, as one hash: the same effect for the same item is asked for once."""
    said = {
        "audience": getattr(effect, "to", ALL),
        "body": wire.dump(effect.body),
        "item": item.id,
        "kind": effect.body.kind,
    }
    return hashlib.sha256(canonical.reencode(said)).hexdigest()


def send_requests(peer: Context) -> set[str]:
    """Ask every mailbox for what it was not asked for yet; inside a transaction.

    Returns the mailboxes that are asked now. Where there is no mailbox a person is told.
    """
    asks, mailboxes = peer.home.approvals.open(), authorization(peer).mailboxes
    alone = not mailboxes and not authorization(peer).is_mailbox
    _tell_of_no_mailbox(peer, len(asks) if alone else 0)
    told, asked = peer.home.approvals.told() if asks else set(), set[str]()
    for ask in asks:
        for mailbox in map(peer.full, mailboxes):
            if (ask.item, mailbox) in told or not has_room(peer, mailbox):
                continue
            peer.home.sent.add([_message(peer, ask)], mailbox, peer.clock.wall_ms())
            peer.home.approvals.tell(ask.item, mailbox)
            asked.add(mailbox)
    return asked


def _message(peer: Context, ask: Approval) -> Item:
    stored = peer.home.messages.get(ask.item)
    item = canonical.decode(stored.data)
    return compose_automatic(
        peer, Request(audience=ask.audience, item=item, rule=ask.rule[:500], until=ask.until)
    )


def compose_automatic(
    peer: Context, body: Body, priority: int = 1, attachments: tuple[Attachment, ...] = ()
) -> Item:  # fmt: skip
    """An item that nobody typed and nothing caused: to stewards more urgent than others are."""
    head = Head(
        author=peer.address,
        kind=body.kind,
        salt=canonical.b32(peer.entropy.draw(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        priority=priority,
        attachments=attachments,
    )
    return compose(head, body)


def _tell_of_no_mailbox(peer: Context, waiting: int) -> None:
    concerns, now = peer.home.concerns, peer.clock.wall_ms()
    if not waiting:
        concerns.resolve("no-mailbox", now)
        return
    count = "an item waits" if waiting == 1 else f"{waiting} items wait"
    concerns.renew(
        "no-mailbox",
        "human",
        f"{count} for a steward's yes, and no steward has a mailbox here",
        "a steward joins as a peer, and is admitted with `peer admit NAME --steward`",
        now,
    )


def apply_decisions(peer: Context) -> None:
    """Let decisions and charters that are new have their effect; inside a transaction.

    Whoever forms a page calls it first, so that nothing is signed under rules of yesterday.
    """
    if not is_news(peer):
        return
    holds = authorization(peer)
    for ask in peer.home.approvals.left():
        _answer(peer, holds, ask)
    for item in peer.home.approvals.unpaged():
        _judge_again(peer, item)
    peer.home.state.put("rules", rules(peer))


def _answer(peer: Context, holds: Authorization, ask: Approval) -> None:
    """What decisions and charters say now of something that was asked for."""
    now, said = peer.clock.wall_ms(), holds.decided(ask.hash, peer.address)
    if said is not None and said.decision == "deny":
        peer.home.approvals.drop(ask.item, "denied", said.because, now)
        why = f": {said.because}" if said.because else ""
        _tell(peer, ask, f"a steward said no{why}")
        return
    in_time = said is not None and (said.until is None or now < said.until)
    if ask.effect == RUN:  # which is judged again when it begins
        if in_time:
            peer.home.approvals.drop(ask.item, "approved", "", now)
            peer.home.tasks.allow(_task(peer, ask), now)
        return
    permit = judge(peer, _kinds(peer, peer.home.messages.get(ask.item).data), ask.audience)
    if permit.verdict == "forbidden":
        peer.home.approvals.drop(ask.item, "forbidden", permit.rule, now)
        peer.home.approvals.count("forbidden", permit.effect, permit.kind)
        _tell(peer, ask, permit.rule)
    elif ask.state == "open" and in_time and peer.home.approvals.release(ask.item, now):
        _remember(peer, ask)


def _task(peer: Context, ask: Approval) -> str:
    """The id of the task that something asks to run."""
    body = stored_item(peer.home.messages.get(ask.item).data, understood=True).body
    assert isinstance(body, Task)
    return body.task


def _remember(peer: Context, ask: Approval) -> None:
    """My own insights answer questions, from when they are published on."""
    from peer.storage import remember

    item = stored_item(peer.home.messages.get(ask.item).data, understood=True)
    remember.keep_knowledge(peer, item, ask.audience)


def _judge_again(peer: Context, item: Unpaged) -> None:
    """What waits for its first page, by the rules of now."""
    if peer.home.approvals.is_approved(item.id):
        return
    permit, now = judge(peer, _kinds(peer, item.data), item.audience), peer.clock.wall_ms()
    if permit.verdict == "forbidden":
        peer.home.approvals.drop(item.id, "forbidden", permit.rule, now)
        peer.home.approvals.count("forbidden", permit.effect, permit.kind)
        peer.home.concerns.renew(
            f"item:forbidden:{permit.effect}:{permit.kind}",
            "warn",
            f"what waited was not sent any more, last {item.id[:8]}: {permit.rule}",
            "`peer network show` tells the charter; ask a steward",
            now,
        )
    elif permit.verdict == "approve" or _is_denied(peer, item):
        peer.home.approvals.hold(item.id)
        ask = _ask(peer, item.id, item.data, item.audience, permit, item.due_ms, None)
        if _is_denied(peer, item):
            _answer(peer, authorization(peer), ask)


def _is_denied(peer: Context, item: Unpaged) -> bool:
    """ASK-5: a restored home may have forgotten that it asked, and the no holds all the same."""
    from protocol.governance.request import asked_hash

    digest = asked_hash(peer.identity.network, peer.address, item.audience, item_hash(item.data))
    said = authorization(peer).decided(digest, peer.address)
    return said is not None and said.decision == "deny"


def _kinds(peer: Context, data: bytes) -> list[str]:
    """What policy is asked about: the kind, and of what I encrypted also that of what is in it."""
    from protocol.encryption import read_plain

    stored = stored_item(data, understood=True)
    if stored.head.kind != Encrypted.kind:
        return [stored.head.kind]
    plain = peer.home.attachments.plain(stored.id)
    opened = None if plain is None else read_plain(stored, plain)
    return [Encrypted.kind] if opened is None else [Encrypted.kind, opened.item.head.kind]


def expire_requests(peer: Context) -> None:
    """What nobody answered in its term waits no more, nor what was stopped; in a transaction."""
    for ask in peer.home.approvals.open():
        now = peer.clock.wall_ms()
        if ask.effect == RUN and not peer.home.tasks.is_held(task := _task(peer, ask)):
            peer.home.approvals.drop(ask.item, "withdrawn", "", now)
            peer.home.tasks.allow(task, now)  # should somebody try it again, that asks again
        elif ask.due_ms <= peer.lived_ms:
            peer.home.approvals.drop(ask.item, "lapsed", "", now)
            _tell(peer, ask, "no steward answered in time")


def report_unanswered(peer: Context) -> None:
    """A person is told of what nobody answered for a day that this home lived; so are stewards."""
    early = peer.lived_ms + (term_days - 1) * DAY_MS
    waiting = [ask for ask in peer.home.approvals.open() if ask.due_ms <= early]
    if len(waiting) == peer.home.state.number("stale_asks"):
        return
    now = peer.clock.wall_ms()
    peer.home.state.put("stale_asks", len(waiting))
    if not waiting:
        peer.home.concerns.resolve(_STALE, now)
        return
    count = "an item has" if len(waiting) == 1 else f"{len(waiting)} items have"
    peer.home.concerns.renew(
        _STALE,
        "human",
        f"{count} waited for a steward's yes for a day or longer, first {waiting[0].item[:8]}",
        f"a steward: `peer approvals`, then `peer approve {waiting[0].item[:8]}` or `peer deny`",
        now,
    )


def _tell(peer: Context, ask: Approval, why: str) -> None:
    short = ask.item[:8]
    if ask.effect == RUN:  # among what failed it is shown with the reason
        peer.home.tasks.refuse(_task(peer, ask), why, peer.clock.wall_ms())
        return
    peer.home.concerns.open(
        f"item:approval:{ask.item}",
        "warn",
        f"{short} ({ask.effect} {ask.kind}) will not go out: {why}",
        f"`peer read {short}` shows it; write it otherwise, or ask a steward",
        peer.clock.wall_ms(),
    )
