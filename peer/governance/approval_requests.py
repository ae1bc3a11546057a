"""Asking stewards: an item that needs a yes waits in the home until one names exactly it.

Rules: the item is composed in full before anybody is asked, so its bytes, its id and the hash that
a decision must name are fixed. It has a state that no page takes. Only a decision that a steward
signed over this very hash, for this very peer, makes it go; that, a no, the end of its term and a
charter that forbids it meanwhile are each one transaction. What never stood in a page is judged
again whenever a charter or a decision is new; nothing automatic makes a verdict milder.

What asks to be run here (`peer.tasks.permissions`) waits in the same way, but never goes out: a yes lets
its task begin, anything else ends that.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance.authorization import Authorization, get_authorization
from peer.governance.policy import (
    PolicyDecision,
    evaluate_policy,
    get_rules_hash,
    have_rules_changed,
    is_within_auto_send_limit,
)
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.messages import (
    Attachment,
    Body,
    Encrypted,
    Item,
    ItemHead,
    Request,
    TaskOffer,
    build_item,
    item_hash,
    load_stored_item,
)
from soma_protocol.page import ALL

if TYPE_CHECKING:
    from peer.storage.approvals import ApprovalRecord, UnpagedItem
    from soma_protocol.effect import Publish, Send

REQUEST_TTL_DAYS = 7
MAX_OPEN_REQUESTS = 100

_STALE_NOTICE_KEY = "approvals-stale"


def find_refusal_reason(peer: Context, items: list[Item]) -> str | None:
    """Why these cannot be asked for; None: they can."""
    if any(len(item.data) > limits.asked_bytes_max for item in items):
        return f"an item of over {limits.asked_bytes_max} bytes fits in no request; shorten it"
    if is_request_queue_full(peer, len(items)):
        return f"{MAX_OPEN_REQUESTS} items wait for a yes already; `peer approvals` lists them"
    return None


def is_request_queue_full(peer: Context, additional: int) -> bool:
    """Whether so many wait for a yes that so many more cannot: only a human changes that."""
    return len(peer.home.approvals.list_open()) + additional > MAX_OPEN_REQUESTS


def hold_for_approval(
    peer: Context,
    item: Item,
    audience: str,
    decision: PolicyDecision,
    *,
    due_ms: int | None = None,
    cause: str | None = None,
) -> None:
    """Keep an item that needs a yes, and remember to ask for it; inside a transaction."""
    peer.home.sent.add([item], audience, peer.clock.wall_ms(), due_ms=due_ms, state="asked")
    _create_request(peer, item.id, item.data, audience, decision, due_ms, cause)


def _create_request(
    peer: Context,
    item_id: str,
    data: bytes,
    audience: str,
    decision: PolicyDecision,
    due_ms: int | None,
    cause: str | None,
) -> ApprovalRecord:
    from soma_protocol.governance.request import compute_request_hash

    now = peer.clock.wall_ms()
    end = peer.age_ms + REQUEST_TTL_DAYS * DAY_MS
    term = min(end, end if due_ms is None else due_ms)
    digest = compute_request_hash(peer.identity.network, peer.address, audience, item_hash(data))
    until = now + term - peer.age_ms
    from peer.storage.approvals import ApprovalRecord

    ask = ApprovalRecord(
        item_id, digest, decision.effect, audience, decision.kind, decision.rule, now, until, term
    )
    peer.home.approvals.add(ask, cause)
    return ask


def hash_cause(effect: Send | Publish, item: Item) -> str:
    """What wanted an item, as one hash: the same effect for the same item is asked for once."""
    said = {
        "audience": getattr(effect, "to", ALL),
        "body": wire.dump(effect.body),
        "item": item.id,
        "kind": effect.body.kind,
    }
    return hashlib.sha256(canonical.encode_unchecked(said)).hexdigest()


def send_approval_requests(peer: Context) -> set[str]:
    """Ask every mailbox for what it was not asked for yet; inside a transaction.

    Returns the mailboxes that are asked now. Where there is no mailbox a person is told.
    """
    asks = peer.home.approvals.list_open()
    mailboxes = get_authorization(peer).mailboxes
    alone = not mailboxes and not get_authorization(peer).is_mailbox
    _update_no_mailbox_notice(peer, len(asks) if alone else 0)
    told = peer.home.approvals.list_notified() if asks else set()
    asked = set[str]()
    for ask in asks:
        for mailbox in map(peer.full_address, mailboxes):
            if (ask.item, mailbox) in told or not is_within_auto_send_limit(peer, mailbox):
                continue
            peer.home.sent.add([_compose_request(peer, ask)], mailbox, peer.clock.wall_ms())
            peer.home.approvals.mark_notified(ask.item, mailbox)
            asked.add(mailbox)
    return asked


def _compose_request(peer: Context, request: ApprovalRecord) -> Item:
    stored = peer.home.messages.get(request.item)
    item = canonical.decode(stored.data)
    return compose_automatic(
        peer,
        Request(
            audience=request.audience, item=item, rule=request.rule[:500], until=request.deadline_ms
        ),
    )


def compose_automatic(
    peer: Context, body: Body, priority: int = 1, attachments: tuple[Attachment, ...] = ()
) -> Item:
    """An item that nobody typed and nothing caused: to stewards more urgent than others are."""
    head = ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        priority=priority,
        attachments=attachments,
    )
    return build_item(head, body)


def _update_no_mailbox_notice(peer: Context, pending_count: int) -> None:
    concerns = peer.home.notices
    now = peer.clock.wall_ms()
    if not pending_count:
        concerns.resolve("no-mailbox", now)
        return
    count = "an item waits" if pending_count == 1 else f"{pending_count} items wait"
    concerns.open_or_update(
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
    if not have_rules_changed(peer):
        return
    holds = get_authorization(peer)
    for ask in peer.home.approvals.list_unfinished():
        _apply_decision(peer, holds, ask)
    for item in peer.home.approvals.list_unpaged():
        _reevaluate_queued_item(peer, item)
    peer.home.state.put("rules", get_rules_hash(peer))


def _apply_decision(peer: Context, auth: Authorization, request: ApprovalRecord) -> None:
    """What decisions and charters say now of something that was asked for."""
    now = peer.clock.wall_ms()
    said = auth.get_decision(request.hash, peer.address)
    if said is not None and said.decision == "deny":
        peer.home.approvals.drop_item(request.item, "denied", said.because, now)
        why = f": {said.because}" if said.because else ""
        _report_rejection(peer, request, f"a steward said no{why}")
        return
    in_time = said is not None and (said.until is None or now < said.until)
    if request.effect == RUN_EFFECT:  # which is judged again when it begins
        if in_time:
            peer.home.approvals.drop_item(request.item, "approved", "", now)
            peer.home.tasks.approve(_get_task_id(peer, request), now)
        return
    permit = evaluate_policy(
        peer, _get_policy_kinds(peer, peer.home.messages.get(request.item).data), request.audience
    )
    if permit.verdict == "forbidden":
        peer.home.approvals.drop_item(request.item, "forbidden", permit.rule, now)
        peer.home.approvals.count_action("forbidden", permit.effect, permit.kind)
        _report_rejection(peer, request, permit.rule)
    elif request.state == "open" and in_time and peer.home.approvals.approve(request.item, now):
        _store_published_knowledge(peer, request)


def _get_task_id(peer: Context, request: ApprovalRecord) -> str:
    """The id of the task that something asks to run."""
    body = load_stored_item(peer.home.messages.get(request.item).data, understood=True).body
    assert isinstance(body, TaskOffer)
    return body.task


def _store_published_knowledge(peer: Context, request: ApprovalRecord) -> None:
    """My own insights answer questions, from when they are published on."""
    from peer.storage import ingest

    item = load_stored_item(peer.home.messages.get(request.item).data, understood=True)
    ingest.ingest_knowledge(peer, item, request.audience)


def _reevaluate_queued_item(peer: Context, item: UnpagedItem) -> None:
    """What waits for its first page, by the rules of now."""
    if peer.home.approvals.is_approved(item.id):
        return
    permit = evaluate_policy(peer, _get_policy_kinds(peer, item.data), item.audience)
    now = peer.clock.wall_ms()
    if permit.verdict == "forbidden":
        peer.home.approvals.drop_item(item.id, "forbidden", permit.rule, now)
        peer.home.approvals.count_action("forbidden", permit.effect, permit.kind)
        peer.home.notices.open_or_update(
            f"item:forbidden:{permit.effect}:{permit.kind}",
            "warn",
            f"what waited was not sent any more, last {item.id[:8]}: {permit.rule}",
            "`peer network show` tells the charter; ask a steward",
            now,
        )
    elif permit.verdict == "approve" or _is_denied(peer, item):
        peer.home.approvals.hold_item(item.id)
        ask = _create_request(peer, item.id, item.data, item.audience, permit, item.due_ms, None)
        if _is_denied(peer, item):
            _apply_decision(peer, get_authorization(peer), ask)


def _is_denied(peer: Context, item: UnpagedItem) -> bool:
    """ASK-5: a restored home may have forgotten that it asked, and the no holds all the same."""
    from soma_protocol.governance.request import compute_request_hash

    digest = compute_request_hash(
        peer.identity.network, peer.address, item.audience, item_hash(item.data)
    )
    said = get_authorization(peer).get_decision(digest, peer.address)
    return said is not None and said.decision == "deny"


def _get_policy_kinds(peer: Context, data: bytes) -> list[str]:
    """What policy is asked about: the kind, and of what I encrypted also that of what is in it."""
    from soma_protocol.encryption import parse_plaintext

    stored = load_stored_item(data, understood=True)
    if stored.head.kind != Encrypted.kind:
        return [stored.head.kind]
    plain = peer.home.attachments.get_plaintext(stored.id)
    opened = None if plain is None else parse_plaintext(stored, plain)
    return [Encrypted.kind] if opened is None else [Encrypted.kind, opened.item.head.kind]


def expire_requests(peer: Context) -> None:
    """What nobody answered in its term waits no more, nor what was stopped; in a transaction."""
    for ask in peer.home.approvals.list_open():
        now = peer.clock.wall_ms()
        if ask.effect == RUN_EFFECT and not peer.home.tasks.is_awaiting_approval(
            task := _get_task_id(peer, ask)
        ):
            peer.home.approvals.drop_item(ask.item, "withdrawn", "", now)
            peer.home.tasks.approve(task, now)  # should somebody try it again, that asks again
        elif ask.due_ms <= peer.age_ms:
            peer.home.approvals.drop_item(ask.item, "lapsed", "", now)
            _report_rejection(peer, ask, "no steward answered in time")


def report_unanswered(peer: Context) -> None:
    """A person is told of what nobody answered for a day that this home lived; so are stewards."""
    early = peer.age_ms + (REQUEST_TTL_DAYS - 1) * DAY_MS
    waiting = [ask for ask in peer.home.approvals.list_open() if ask.due_ms <= early]
    if len(waiting) == peer.home.state.get_int("stale_asks"):
        return
    now = peer.clock.wall_ms()
    peer.home.state.put("stale_asks", len(waiting))
    if not waiting:
        peer.home.notices.resolve(_STALE_NOTICE_KEY, now)
        return
    count = "an item has" if len(waiting) == 1 else f"{len(waiting)} items have"
    peer.home.notices.open_or_update(
        _STALE_NOTICE_KEY,
        "human",
        f"{count} waited for a steward's yes for a day or longer, first {waiting[0].item[:8]}",
        f"a steward: `peer approvals`, then `peer approve {waiting[0].item[:8]}` or `peer deny`",
        now,
    )


def _report_rejection(peer: Context, request: ApprovalRecord, reason: str) -> None:
    short = request.item[:8]
    if request.effect == RUN_EFFECT:  # among what failed it is shown with the reason
        peer.home.tasks.deny(_get_task_id(peer, request), reason, peer.clock.wall_ms())
        return
    peer.home.notices.open(
        f"item:approval:{request.item}",
        "warn",
        f"{short} ({request.effect} {request.kind}) will not go out: {reason}",
        f"`peer read {short}` shows it; write it otherwise, or ask a steward",
        peer.clock.wall_ms(),
    )
