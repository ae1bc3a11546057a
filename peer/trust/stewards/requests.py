"""List approval requests and their states. The module `decisions` signs the answers."""

from __future__ import annotations

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import Row, format_timestamp
from peer.kernel.item_kinds import find_body_type, load_stored_item
from peer.kernel.storage.governance.approvals import ApprovalRecord
from peer.trust.governance.approval_requests import is_former_member
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import is_hidden_from_caller
from peer.trust.stewards.verify import describe_decision_signers
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import decrypted_parts_size
from soma_protocol.governance.effective import RUN_EFFECT, effect_for_audience
from soma_protocol.governance.request import ParsedRequest, get_policy_kind, parse_request
from soma_protocol.messages import Item, Request


def list_approval_requests(peer: LocalPeer) -> list[Row]:
    """Return open and decided approval requests as JSON rows, oldest first.

    A steward's mailbox lists the requests that it has received. Any other peer lists those that it
    has sent.
    """
    if get_authorization(peer).is_mailbox:
        rows = [
            _format_incoming_request(peer, message, body, request)
            for message, body, request in load_mailbox_requests(peer)
        ]
    else:
        rows = [_format_outgoing_request(peer, entry) for entry in peer.home.approvals.list_all()]
    # Even a trusted peer's request may be for a task that an untrusted peer has written.
    return [
        row | {"text": "(only the user can read it)", "item": {}, "attachments": []}
        if peer.caller.is_agent and row["effect"] == RUN_EFFECT
        else row
        for row in rows
        if not is_hidden_from_caller(peer, row["from"])
    ]


def _format_outgoing_request(peer: LocalPeer, approval: ApprovalRecord) -> Row:
    """Return the JSON row for a request that the local peer has made."""
    stored = peer.home.messages.get(approval.item, cancelled=True)
    if stored.has_content:
        content = _describe_content(
            load_stored_item(stored.data, understood=bool(stored.understood))
        )
    else:
        content = _describe_missing_content(approval.kind, canonical.decode(stored.data))
    until = format_timestamp(approval.deadline_ms)
    return {
        "id": approval.item,
        "request": None,
        "from": peer.name,
        "to": peer.short_name(approval.audience),
        "state": approval.state,
        "reason": approval.reason,
        "rule": approval.rule,
        "effect": approval.effect,
        "at": format_timestamp(approval.requested_at),
        "until": until,
        "hash": approval.hash,
        "signed": describe_decision_signers(peer, approval.hash, peer.address),
        **content,
    }


def _format_incoming_request(
    peer: LocalPeer, message: Item, body: Request, request: ParsedRequest | RuleError
) -> Row:
    """Return the JSON row for a request that a mailbox has received, even an invalid one."""
    row = {
        "request": message.id,
        "from": peer.short_name(message.head.author),
        "effect": effect_for_audience(body.audience, message.head.author),
        "to": peer.short_name(body.audience),
        "rule": body.rule,
        "at": format_timestamp(message.head.at),
        "until": format_timestamp(body.until),
    }
    if isinstance(request, RuleError):
        empty_content = _describe_missing_content("", body.item)
        return {"id": message.id, "state": "invalid", "reason": str(request), "hash": None} | (
            {"signed": None} | row | empty_content
        )
    state, reason = get_request_state(peer, message, request, body)
    return {
        "id": request.item.id,
        "state": state,
        "reason": reason,
        "hash": request.hash,
        "signed": describe_decision_signers(peer, request.hash, request.author),
        **row,
        **_describe_content(request.item),
    }


def _describe_content(item: Item) -> Row:
    """Return the row fields that describe the item to be approved."""
    fields = canonical.decode(item.data)
    body = fields.get("body") or {}
    files = [
        {"name": file.name, "size": decrypted_parts_size(file.size), "sha256": file.sha256}
        for file in item.head.attachments
    ]
    return {
        "kind": get_policy_kind(item),
        "text": str(body.get("text") or body.get("reason") or ""),
        "attachments": files,
        "item": fields,
    }


def _describe_missing_content(kind: str, item: object) -> Row:
    """Return the fields of `_describe_content` for an invalid, cancelled or erased item."""
    return {"kind": kind, "text": "", "attachments": [], "item": item}


def get_request_state(
    peer: LocalPeer, message: Item, request: ParsedRequest, body: Request
) -> tuple[str, str]:
    """Return a received request's state and the steward's reason, if any."""
    decision = get_authorization(peer).get_decision(request.hash, request.author)
    now = peer.clock.wall_ms()
    if decision is not None and decision.decision == "deny":
        return "denied", decision.reason
    if peer.home.escalations.is_request_withdrawn(message.id):
        return "withdrawn", ""
    if decision is not None and (decision.until is None or now < decision.until):
        return "approved", decision.reason
    if is_former_member(peer, request.author):
        return "withdrawn", "its author is no longer a member"
    return ("open" if now < body.until else "expired"), ""


def load_mailbox_requests(
    peer: LocalPeer,
) -> list[tuple[Item, Request, ParsedRequest | RuleError]]:
    """Return the message, the body and the parsed content or error of each request in a mailbox.

    The mailbox's own requests to run tasks come first; they are never sent as messages.
    """
    requests: list[tuple[Item, Request, ParsedRequest | RuleError]] = []
    for approval in peer.home.approvals.list_all():
        stored = peer.home.messages.get(approval.item, cancelled=True)
        if approval.state in ("open", "approved", "denied") and stored.has_content:
            item = load_stored_item(stored.data, understood=True)
            body = Request(
                audience=approval.audience,
                item=canonical.decode(item.data),
                rule=approval.rule,
                until=approval.deadline_ms,
            )
            local_request = ParsedRequest(
                peer.address, approval.effect, approval.audience, item, approval.hash
            )
            requests.append((item, body, local_request))
    for topic in peer.home.escalations.list_topics(Request.kind):
        stored = peer.home.messages.get(topic.item)
        message = load_stored_item(stored.data, understood=bool(stored.understood))
        if not isinstance(message.body, Request):
            continue
        parsed: ParsedRequest | RuleError
        try:
            parsed = parse_request(
                message.body, peer.identity.network, message.head.author, find_body_type
            )
        except RuleError as error:
            parsed = error
        requests.append((message, message.body, parsed))
    return requests
