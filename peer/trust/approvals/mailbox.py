"""Describe the stewards' approvals: a peer's own, and those that a steward's mailbox has received.

The digest and the description are derived from the item inside a `request`, never from that one's
own claims about it (ASK-8).
"""

from __future__ import annotations

from peer.home.item_kinds import find_body_type, load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.text import format_minute, format_timestamp
from peer.trust.approvals.signed import is_former_member
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import decrypted_parts_size
from soma_protocol.governance.approval import get_policy_kind, parse_approval
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.messages import Item, StewardApproval
from soma_protocol.page import ALL
from soma_protocol.records import replace

# Any other field is shown to the steward, because the requester can hide data in it.
_STANDARD_ITEM_FIELDS = frozenset(
    ("author", "kind", "salt", "at", "auto", "depth", "priority", "attachments", "body")
)
_STANDARD_ATTACHMENT_FIELDS = frozenset(("name", "size", "sha256", "key"))


def list_signed_approvals(peer: LocalPeer, *, only_open: bool = False) -> list[Approval]:
    """Return the peer's own approvals, then received ones. `only_open` omits closed own ones."""
    store = peer.home[ApprovalStore]
    own = store.list_open() if only_open else store.select(decider="steward")
    approvals = [_describe_own(peer, approval) for approval in own]
    is_mailbox = get_authorization(peer).is_mailbox
    for topic in peer.home.escalations.list_topics(StewardApproval.kind) if is_mailbox else ():
        stored = peer.home.messages.get(topic.item)
        message = load_stored_item(stored.data, understood=bool(stored.understood))
        if isinstance(message.body, StewardApproval):
            approvals.append(_describe_received(peer, message, message.body))
    return approvals


def _describe_own(peer: LocalPeer, approval: Approval) -> Approval:
    stored = peer.home.messages.get(approval.id, cancelled=True)
    item = load_stored_item(stored.data, understood=True) if stored.has_content else None
    approval = replace(
        approval, message_id=approval.id if get_authorization(peer).is_mailbox else None
    )
    approval = _add_content(peer, approval, peer.address, item)
    return _add_decision(peer, approval, peer.address) if approval.state == "open" else approval


def _describe_received(peer: LocalPeer, message: Item, body: StewardApproval) -> Approval:
    author = message.head.author
    approval = Approval(
        message.id,
        "item",
        message.id,
        "",
        decider="steward",
        at=format_timestamp(message.head.at),
        details={"audience": body.audience, "rule": body.rule, "deadline_ms": body.until},
        message_id=message.id,
    )
    try:
        parsed = parse_approval(body, peer.identity.network, author, find_body_type)
    except RuleError as error:
        approval = replace(approval, state="invalid", reason=str(error))
        return _add_content(peer, approval, author, None)
    kind = RUN_EFFECT if parsed.effect == RUN_EFFECT else "item"
    item_id = parsed.item.id
    approval = replace(approval, id=item_id, kind=kind, subject=item_id, digest=parsed.hash)
    approval = _add_decision(peer, _add_content(peer, approval, author, parsed.item), author)
    if approval.state != "denied" and peer.home.escalations.is_approval_withdrawn(message.id):
        return replace(approval, state="withdrawn", reason="")
    if approval.state == "open" and is_former_member(peer, author):
        return replace(approval, state="withdrawn", reason="its author is no longer a member")
    is_expired = approval.state == "open" and peer.clock.wall_ms() >= body.until
    return replace(approval, state="expired") if is_expired else approval


def _add_decision(peer: LocalPeer, approval: Approval, author: str) -> Approval:
    decision = get_authorization(peer).get_decision(approval.digest, author)
    if decision is None:
        return approval
    if decision.decision == "deny":
        return replace(approval, state="denied", reason=decision.reason)
    is_valid = decision.until is None or peer.clock.wall_ms() < decision.until
    return replace(approval, state="approved") if is_valid else approval


def _add_content(peer: LocalPeer, approval: Approval, author: str, item: Item | None) -> Approval:
    """Say exactly what an approval would allow. An invalid, cancelled or erased one has no item."""
    audience = approval.details["audience"]
    kind = get_policy_kind(item) if item else approval.details.get("policy_kind", "item")
    action = f"send this {kind} to {peer.short_name(audience)}"
    if audience == ALL:
        action = f"publish this {kind} to all peers"
    elif audience == author:
        action = f"run a task on its machine ({kind})"
    notes = [
        f"with an attachment of {decrypted_parts_size(file.size)} bytes, sha256 {file.sha256}"
        for file in (item.head.attachments if item else ())
    ]
    sender = peer.short_name(author)
    until = format_minute(format_timestamp(approval.details["deadline_ms"]))
    notes += [f"{sender} says: {approval.details['rule']}", f"deadline: {until} UTC"]
    return replace(
        approval,
        sender=sender,
        summary=f"{sender} asks for approval to {action}",
        text=_quote_item(item) if item else "",
        notes=tuple(notes),
    )


def _quote_item(item: Item) -> str:
    """Return the requester's text, and a line for every other field that would be sent."""
    fields = canonical.decode(item.data)
    body = fields.get("body") or {}
    text_field = "text" if body.get("text") else "reason"
    # This is a list, so that a name used in both the body and the item hides neither value.
    others = [(name, value) for name, value in body.items() if name != text_field]
    others += [(name, value) for name, value in fields.items() if name not in _STANDARD_ITEM_FIELDS]
    files = [
        file.get("name", "") if file.keys() <= _STANDARD_ATTACHMENT_FIELDS else file
        for file in fields.get("attachments") or []
    ]
    others.append(("files", files))
    lines = [
        f"{name}: {canonical.encode_unchecked(value).decode()}" for name, value in others if value
    ]
    return "\n".join([str(body.get(text_field) or ""), *lines])
