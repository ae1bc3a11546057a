"""The one place where effects happen, in the transaction that marks their item "processed".

Rules: every chain of automatic items ends. A question is answered, an answer only goes back to who
waits for it, and nothing follows from anything else that is automatic. Questions go no deeper than
`auto_depth_max`, a home asks no more than `auto_questions_max` in one conversation, and to one peer
go at most `auto_sends_hourly_max` items; a person is told of the first that was too much. An agent
is given nothing that could not be answered at once. What stewards' policy says holds for every
effect but those that reach a human. An effect that is refused, or that waits for a steward's yes,
is reported, and the item counts as processed: that is a decision, not a fault.
"""

from __future__ import annotations

from collections import deque

from peer.core.context import Context
from peer.governance import approval_requests, policy
from peer.governance.authorization import get_authorization
from peer.governance.policy import (
    MAX_AUTO_SENDS_PER_HOUR,
    RATE_LIMIT_NOTICE_KEY,
    is_within_auto_send_limit,
)
from peer.mail import encryption
from peer.storage import ingest, votes
from soma_protocol import canonical, limits
from soma_protocol.effect import (
    CountVote,
    DelegateAnswer,
    Effect,
    Escalate,
    HandleTask,
    Publish,
    RecordEscalation,
    RecordEvidence,
    ResolveAlert,
    Send,
    StoreKnowledge,
)
from soma_protocol.encryption import encrypt_item
from soma_protocol.handler import Received, is_direct_question
from soma_protocol.messages import (
    Answer,
    Body,
    Certificate,
    Encrypted,
    Item,
    ItemHead,
    Mentoring,
    Proposal,
    Question,
    TaskOffer,
    TaskUpdate,
    Vote,
    build_item,
)
from soma_protocol.page import ALL

MAX_AUTO_DEPTH = 4
MAX_AUTO_QUESTIONS = 16  # of one home in one conversation


def apply_effects(
    peer: Context, effects: list[Effect], received: Received, *, encrypted: bool = False
) -> list[str]:
    """Apply the effects of an item, inside a transaction; returns what was refused or waits.

    `encrypted`: nothing of it may reach anybody but its author, or lie open in the home.
    """
    refused: list[str] = []
    item = received.item
    left = deque(effects)
    while left:
        effect = left.popleft()
        said: Effect = effect
        if isinstance(effect, DelegateAnswer):
            said = Send(to=item.head.author, body=Answer(text=""))
        reason = _validate_effect(peer, said, received)
        reason = reason or (_check_confidentiality(peer, effect, item) if encrypted else None)
        reason = (
            reason or _check_rate_limits(peer, said, received) or _check_local_policy(peer, effect)
        )
        if reason is None and not isinstance(effect, Send | Publish):
            reason = _apply_local_effect(peer, effect, item, received.audience, encrypted=encrypted)
        if reason is not None:
            refused.append(f"{effect.name} for item {item.id[:8]} refused: {reason}")
        elif isinstance(effect, Send | Publish):
            gone, kept_back = _queue_reply(peer, effect, received, encrypted=encrypted)
            refused += kept_back
            if gone and isinstance(effect, Send) and effect.acknowledgement is not None:
                left.appendleft(Send(to=item.head.author, body=effect.acknowledgement))
    return refused


def _check_local_policy(peer: Context, effect: Effect) -> str | None:
    """What policy says against an effect that writes no item."""
    if not isinstance(effect, StoreKnowledge | RecordEvidence):
        return None
    permit = policy.evaluate_local_effect(peer, effect.name)
    if permit.verdict != "free":
        peer.home.approvals.count_action(permit.verdict, permit.effect, permit.kind)
    return permit.rule if permit.verdict == "forbidden" else None


def _queue_reply(
    peer: Context, effect: Send | Publish, received: Received, *, encrypted: bool
) -> tuple[bool, list[str]]:
    """Keep what a handler wants to say, as far as policy lets it.

    Returns whether it goes, and what is to be told where it does not or has to wait.
    """
    item = received.item
    said = f"{effect.name} for item {item.id[:8]}"
    audience = effect.to if isinstance(effect, Send) else ALL
    kinds = [effect.body.kind, Encrypted.kind] if encrypted else [effect.body.kind]
    permit = policy.evaluate_policy(peer, kinds, audience)
    if permit.verdict in ("forbidden", "notice"):
        peer.home.approvals.count_action(permit.verdict, permit.effect, permit.kind)
    if permit.verdict == "forbidden":
        return False, [f"{said} refused: {permit.rule}"]
    cause = approval_requests.hash_cause(effect, item)
    if permit.verdict == "approve" and peer.home.approvals.has_request_for(cause):
        return False, []
    if not permit.exempt and (reason := policy.find_exceeded_budget(peer, permit.effect, 1)):
        return False, [f"{said} refused: {reason}"]
    due = None if audience == ALL else peer.expiry_age_ms(peer.resolve_ttl_ms())
    try:
        reply, plain = _compose_reply(
            peer, effect, _get_reply_target(effect, received), encrypted=encrypted
        )
        if "@" in peer.short_name(audience) and len(reply.data) > limits.carried_bytes_max:
            raise ValueError(f"over {limits.carried_bytes_max} bytes go to no other cluster")
    except ValueError as error:  # too long: what else the item causes happens all the same
        return False, [f"{said} refused: {error}"]
    if permit.verdict != "approve":
        peer.home.sent.add([reply], audience, peer.clock.wall_ms(), due_ms=due)
        if not encrypted:
            ingest.ingest_knowledge(peer, reply, audience)
    elif reason := approval_requests.find_refusal_reason(peer, [reply]):
        return False, [f"{said} refused: {reason}"]
    else:
        approval_requests.hold_for_approval(peer, reply, audience, permit, due_ms=due, cause=cause)
    if plain is not None:
        peer.home.attachments.save_plaintext(reply.id, plain, item.head.thread or item.id)
    if permit.verdict == "approve":
        return False, [f"{said} waits for approval {reply.id[:8]}"]
    return True, []


def _compose_reply(
    peer: Context, effect: Send | Publish, item: Item, *, encrypted: bool
) -> tuple[Item, bytes | None]:
    """The reply, and of one that is encrypted for its reader what is in the box."""
    head = _build_reply_head(peer, effect.body, item)
    if not encrypted:
        return build_item(head, effect.body), None
    assert isinstance(effect, Send)
    key = encryption.find_encryption_key(peer, effect.to)
    assert key is not None
    seed = peer.entropy.random_bytes(32)
    return encrypt_item(head, effect.body, (), peer.identity.network, effect.to, key, seed)


def _validate_effect(peer: Context, effect: Effect, received: Received) -> str | None:
    if isinstance(effect, CountVote):
        return votes.find_vote_error(peer, received.item)
    if not isinstance(effect, Send | Publish):
        return None
    if isinstance(effect.body, Proposal | Vote | Certificate):
        return "no handler proposes or votes; `peer vote propose` and `peer vote cast` do"
    if isinstance(effect, Send) and not get_authorization(peer).admits(effect.to):
        wrote_me = effect.to == received.item.head.author and received.audience == peer.address
        if not wrote_me or "@" not in peer.short_name(effect.to):
            return f"{effect.to} is no member with an active key"
    return _check_loop_rules(effect, received)


def _get_reply_target(effect: Send | Publish, received: Received) -> Item:
    """What an effect replies to: the item, or of an answer the question for whose sake I asked."""
    cause = received.cause
    body = effect.body
    if cause is None or not isinstance(effect, Send):
        return received.item
    goes_back = isinstance(body, Answer) and effect.to == cause.head.author
    return cause if goes_back or isinstance(body, Question) else received.item


def _check_loop_rules(effect: Send | Publish, received: Received) -> str | None:
    """Why nothing of this kind may be written because of this item."""
    item = received.item
    about = _get_reply_target(effect, received)
    if item.head.kind == "note":
        return "a note never causes a message"
    if isinstance(effect.body, Answer) and isinstance(about.body, Answer):
        return "nothing answers an answer by itself"
    if not item.head.auto or _is_mentoring_response(effect, item):
        return None
    goes_on = isinstance(item.body, Answer) or is_direct_question(received)
    if goes_on and isinstance(effect, Send):
        if isinstance(effect.body, Question):
            return None
        if isinstance(effect.body, Answer) and effect.to == about.head.author:
            return None
    return "of what is automatic only a question is answered, and only to who asked"


def _check_rate_limits(peer: Context, effect: Effect, received: Received) -> str | None:
    """Which bound of what happens by itself an effect would break; a person hears of it once."""
    if not isinstance(effect, Send | Publish):
        return None
    about = _get_reply_target(effect, received)
    asks = isinstance(effect.body, Question)
    audience = getattr(effect, "to", ALL)
    thread = about.head.thread or about.id
    if about.head.depth + asks >= MAX_AUTO_DEPTH:
        reason = f"automatic replies go at most {MAX_AUTO_DEPTH} deep"
    elif asks and peer.home.sent.count_automatic_questions(thread) >= MAX_AUTO_QUESTIONS:
        reason = f"more than {MAX_AUTO_QUESTIONS} automatic questions in one conversation"
    elif not is_within_auto_send_limit(peer, audience):
        reason = f"more than {MAX_AUTO_SENDS_PER_HOUR} automatic sends to {audience} in an hour"
    else:
        return None
    peer.home.notices.open(
        RATE_LIMIT_NOTICE_KEY,
        "warn",
        f"this peer did not {effect.name} what a handler wanted to: {reason}",
        f"`peer thread {thread[:8]}` shows what for; write by hand what is still missing",
        peer.clock.wall_ms(),
    )
    return reason


def _is_mentoring_response(effect: Send | Publish, item: Item) -> bool:
    """MENTOR-2, the only exception: a newcomer that asks by itself hears yes or no, and no more.

    Both are steps that nothing answers, so nothing can go round.
    """
    return (
        isinstance(effect, Send)
        and effect.to == item.head.author
        and isinstance(item.body, Mentoring)
        and item.body.step == "ask"
        and isinstance(effect.body, Mentoring)
        and effect.body.step in ("offer", "decline")
    )


def _check_confidentiality(peer: Context, effect: Effect, item: Item) -> str | None:
    if isinstance(effect, Publish | StoreKnowledge | RecordEvidence | CountVote | DelegateAnswer):
        return "what was encrypted is for its reader alone"
    if not isinstance(effect, Send):
        return None
    if isinstance(effect.body, Mentoring):
        return "nobody is guided encrypted, where it is not kept"
    if effect.to != item.head.author:
        return "what was encrypted is answered to its author alone"
    if encryption.find_encryption_key(peer, effect.to) is None:
        return (
            "the answer cannot be encrypted; a steward runs `peer admit "
            f"{peer.short_name(effect.to)}`"
        )
    return None


def _apply_local_effect(
    peer: Context, effect: Effect, item: Item, audience: str, *, encrypted: bool
) -> str | None:
    """Let one happen that writes no item; returns why it did not."""
    home = peer.home
    now = peer.clock.wall_ms()
    author = item.head.author
    match effect:
        case StoreKnowledge(topics=topics):
            ingest.ingest_knowledge(peer, item, audience, topics)
        case RecordEvidence():
            ingest.ingest_knowledge(peer, item, audience)
        case Escalate(text=text, remedy=mend, level=level, about=about):
            if encrypted:  # what it says must not lie open in the home
                text = f"{author}: encrypted"
                mend = f"read it with `peer read {item.id[:8]}`"
            first = (
                item.id if about is None else _find_original_item(peer, author, about) or item.id
            )
            key = f"item:{author}:{first}"
            home.notices.open_or_update(key, level, text, mend, now, item=item.id)
        case ResolveAlert(about=about):
            home.notices.resolve(f"item:{author}:{about}", now)
        case RecordEscalation(topic=matter, resolved=over):
            home.escalations.update_topic(author, matter, item.id, resolved=over, now_ms=now)
        case CountVote():
            votes.store_vote(peer, item)
        case DelegateAnswer():
            from peer.tasks.auto_answer import (
                schedule_auto_answer,  # few questions are for an agent
            )

            return schedule_auto_answer(peer, item)
        case HandleTask():
            return _handle_task_message(peer, item)
    return None


def _handle_task_message(peer: Context, item: Item) -> str | None:
    """Route a task offer or update to its handler, and return the reason if it has no effect."""
    from peer.tasks import assignee, claims, dispatch  # Most peers never exchange tasks.

    body = item.body
    if isinstance(body, TaskOffer):
        if claims.handle_claimable_offer(peer, item):
            return None
        return assignee.accept_offer(peer, item)
    if not isinstance(body, TaskUpdate) or not peer.home.tasks.exists(body.task):
        return assignee.handle_coordinator_update(peer, item)
    if body.step == "claim":
        claims.handle_claim(peer, peer.home.tasks.get(body.task), item.head.author)
        return None
    return dispatch.handle_assignee_update(peer, item)


def _find_original_item(peer: Context, author: str, item_id: str) -> str | None:
    """An item that its author speaks of again; None where it is somebody else's.

    What never came here counts as its: its end, which it will tell, names it, too.
    """
    by = peer.home.escalations.get_author(item_id)
    return item_id if by in (None, author) else None


def _build_reply_head(peer: Context, body: Body, item: Item) -> ItemHead:
    return ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        depth=item.head.depth + 1,
        re=item.id,
        thread=item.head.thread or item.id,
    )
