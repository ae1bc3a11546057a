"""Apply the effects that handlers return, in the transaction that marks the item as processed.

These rules guarantee that every chain of automatic items ends:

- A direct automatic question may be answered. No other automatic item causes a message.
- Replies are at most `MAX_AUTO_DEPTH` deep.
- Sends to one peer are rate limited to `MAX_AUTO_SENDS_PER_HOUR`. The user is notified the first
  time that a limit is hit.

The stewards' policy applies to every effect that sends an item. An effect that is
refused or held for approval is reported, and its item still counts as processed.
"""

from __future__ import annotations

import hashlib

from peer.home import ingest
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.trust.approvals import signed
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import (
    MAX_AUTO_SENDS_PER_HOUR,
    is_within_auto_send_limit,
)
from peer.trust.governance.secret_screening import screen_body
from soma_protocol import canonical, limits, wire
from soma_protocol.effect import (
    Effect,
    Escalate,
    Publish,
    RecordEscalation,
    ResolveAlert,
    Send,
    StoreKnowledge,
)
from soma_protocol.handler import Received, is_direct_question
from soma_protocol.messages import (
    BODY_TYPES_BY_KIND,
    MAX_AUTO_DEPTH,
    Answer,
    Body,
    Item,
    ItemHead,
    build_item,
)
from soma_protocol.page import ALL
from soma_protocol.remote_text import RemoteText


def apply_effects(peer: LocalPeer, effects: list[Effect], received: Received) -> list[str]:
    """Check and perform the actions (effects), such as replies, that an item's handler requested.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        effects: The effects that the item's handler returned.
        received: The item.

    Returns:
        A description of each effect that was refused or awaits approval.
    """
    problems: list[str] = []
    item = received.item
    for effect in effects:
        reason = _validate_effect(peer, effect, received) or _check_rate_limits(
            peer, effect, received
        )
        if reason is not None:
            problems.append(f"{effect.name} for item {item.id[:8]} refused: {reason}")
        elif isinstance(effect, Send | Publish):
            problems += _queue_reply(peer, effect, received)
        else:
            _apply_local_effect(peer, effect, item, received.audience)
    return problems


def _queue_reply(peer: LocalPeer, effect: Send | Publish, received: Received) -> list[str]:
    """Queue the item that a handler wants to send, subject to policy.

    Returns:
        The problems to report if it was refused or awaits approval.
    """
    item = received.item
    label = f"{effect.name} for item {item.id[:8]}"
    audience = effect.to if isinstance(effect, Send) else ALL
    decision = charter_rules.evaluate_policy(peer, effect.body.kind, audience)
    if decision.verdict == "forbidden":
        return [f"{label} refused: {decision.rule}"]
    cause = _hash_cause(effect, item)
    if decision.verdict == "approve" and peer.home[ApprovalStore].select(
        kind="item", subject=cause
    ):
        return []
    try:
        head = _build_reply_head(peer, effect.body, item)
        reply = build_item(head, screen_body(peer, effect.body, is_automatic=True))
        if "@" in peer.short_name(audience) and len(reply.data) > limits.relayed_bytes_max:
            raise ValueError(
                f"messages to another cluster are limited to {limits.relayed_bytes_max} bytes"
            )
    except ValueError as error:  # The reply is too large. The item's other effects still apply.
        return [f"{label} refused: {error}"]
    if decision.verdict != "approve":
        peer.home.sent.add([reply], audience, peer.clock.wall_ms())
        ingest.ingest_knowledge(peer, reply, audience)
    elif reason := signed.find_refusal_reason(peer, reply):
        return [f"{label} refused: {reason}"]
    else:
        signed.hold_for_approval(peer, reply, audience, decision, subject=cause)
        return [f"{label} is waiting for approval {reply.id[:8]}"]
    return []


def _validate_effect(peer: LocalPeer, effect: Effect, received: Received) -> str | None:
    """Return the reason why a reply is invalid, or None."""
    if not isinstance(effect, Send | Publish):
        return None
    if effect.body.kind not in BODY_TYPES_BY_KIND:
        return f"handlers cannot send items of the kind `{effect.body.kind}`"
    if isinstance(effect, Send) and not get_authorization(peer).admits(effect.to):
        is_reply_to_sender = (
            effect.to == received.item.head.author and received.audience == peer.address
        )
        if not is_reply_to_sender or "@" not in peer.short_name(effect.to):
            return f"{effect.to} is not a member with an active key"
    return _check_loop_rules(effect, received)


def _check_loop_rules(effect: Send | Publish, received: Received) -> str | None:
    """Return the loop prevention rule that forbids this reply, or None."""
    item = received.item
    if item.head.kind == "note":
        return "a note cannot trigger an automatic message"
    if isinstance(effect.body, Answer) and isinstance(item.body, Answer):
        return "an answer cannot be answered automatically"
    if not item.head.auto:
        return None
    is_for_asker = isinstance(effect, Send) and effect.to == item.head.author
    if is_direct_question(received) and is_for_asker and isinstance(effect.body, Answer):
        return None
    return (
        "to prevent loops, an automatic message gets an automatic reply only if it is a question, "
        "and only the asker may receive the reply"
    )


def _check_rate_limits(peer: LocalPeer, effect: Effect, received: Received) -> str | None:
    """Return the limit on automatic messages that an effect would exceed, and open a problem."""
    if not isinstance(effect, Send | Publish):
        return None
    item = received.item
    audience = getattr(effect, "to", ALL)
    thread = item.head.thread or item.id
    if item.head.depth >= MAX_AUTO_DEPTH:
        reason = f"automatic replies are limited to a depth of {MAX_AUTO_DEPTH}"
    elif not is_within_auto_send_limit(peer, audience):
        reason = f"more than {MAX_AUTO_SENDS_PER_HOUR} automatic sends to {audience} in an hour"
    else:
        return None
    peer.home.problems.open(
        "auto_send_limit",
        "warn",
        f"an automatic {effect.name} was suppressed: {reason}",
        f"review the conversation with `peer message show {thread[:8]}` and reply manually if "
        "needed",
        peer.clock.wall_ms(),
    )
    return reason


def _apply_local_effect(peer: LocalPeer, effect: Effect, item: Item, audience: str) -> None:
    """Apply an effect that sends no item."""
    home = peer.home
    now_ms = peer.clock.wall_ms()
    author = item.head.author
    match effect:
        case StoreKnowledge():
            ingest.ingest_knowledge(peer, item, audience)
        case Escalate() if audience == ALL and is_agent_home(home):
            pass  # The agent's host receives the same item, and shows it to their user.
        case Escalate(text=text, remedy=remedy, severity=severity, target=target):
            original_id = (
                item.id if target is None else _find_original_item(peer, author, target) or item.id
            )
            if audience != ALL and target is None:  # Its author cannot know whether it is open.
                same = [
                    problem.subject
                    for problem in home.problems.list_open("message")
                    if problem.text == RemoteText(text, author)
                ]
                original_id = next(iter(same), original_id)
            home.problems.open_or_update(
                "message",
                severity,
                RemoteText(text, author),
                remedy,
                now_ms,
                original_id,
                item=item.id,
            )
            # An all-clear from the author's next epoch can overtake the alert. One from another
            # cluster may be unverified, so it does not count here.
            is_local = author.partition("@")[2] == peer.identity.cluster
            if is_local and home.escalations.has_all_clear(author, item.id):
                home.problems.resolve("message", now_ms, original_id, author)
        case ResolveAlert(target=target):
            home.problems.resolve("message", now_ms, target, author)
        case RecordEscalation(topic=topic, resolved=resolved):
            home.escalations.update_topic(author, topic, item.id, resolved=resolved, now_ms=now_ms)


def _find_original_item(peer: LocalPeer, author: str, item_id: str) -> str | None:
    """Return the id that an alert refers to, or None if that item has a different author.

    An unknown id is accepted, because the author's all-clear will refer to the same id.
    """
    stored_author = peer.home.escalations.get_author(item_id)
    return item_id if stored_author in (None, author) else None


def _build_reply_head(peer: LocalPeer, body: Body, item: Item) -> ItemHead:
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


def _hash_cause(effect: Send | Publish, item: Item) -> str:
    """Hash an automatic action and the message that triggered it, to ask for approval once."""
    fields = {
        "audience": getattr(effect, "to", ALL),
        "body": wire.dump(effect.body),
        "item": item.id,
        "kind": effect.body.kind,
    }
    return hashlib.sha256(canonical.encode_unchecked(fields)).hexdigest()
