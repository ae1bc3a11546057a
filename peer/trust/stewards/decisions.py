"""Sign a steward's approval or denial of a request.

The subject of a decision is derived from the item inside a request, never from the request's own
claims about it. Text written by other peers is kept separate from generated text, so that it can be
displayed as a quotation. The effects of a decision are in
`peer.trust.governance.approval_requests`.
"""

from __future__ import annotations

from operator import itemgetter

from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.decision_subjects import DECISION_SUBJECTS, DecisionSubject
from peer.trust.governance.document_texts import decrypt_with_own_keys
from peer.trust.stewards.requests import get_request_state, load_mailbox_requests
from peer.trust.stewards.signing import SigningSession
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.file_encryption import decrypted_parts_size
from soma_protocol.governance.documents import DECISION, Decision, scope_contains
from soma_protocol.governance.request import ParsedRequest
from soma_protocol.messages import Item, Request, RunRequest
from soma_protocol.records import record

APPROVAL_TTL_DAYS = 7
MIN_ID_CHARS = 4
# Any other field is shown to the steward, because the requester can hide data in it.
_STANDARD_ITEM_FIELDS = frozenset(
    ("author", "kind", "salt", "at", "auto", "depth", "priority", "attachments", "body")
)
_STANDARD_ATTACHMENT_FIELDS = frozenset(("name", "size", "sha256", "key"))


@record
class DecisionResult:
    """The outcome of approving or denying a request.

    Attributes:
        subject: The request or item.
        decision: `approve` or `deny`.
        hash: The hash of the signed decision.
        already_signed: Whether the same decision existed already.
    """

    subject: DecisionSubject
    decision: str
    hash: str
    already_signed: bool


def find_request(peer: LocalPeer, prefix: str) -> DecisionSubject | None:
    """Find a received approval request by a prefix of its message id or item id.

    Returns:
        The request, or None if none matches.

    Raises:
        UsageError: Several requests match.
        RuleError: The matching request is invalid.
    """
    matches = [
        (message, body, request)
        for message, body, request in load_mailbox_requests(peer)
        if message.id.startswith(prefix)
        or (isinstance(request, ParsedRequest) and request.item.id.startswith(prefix))
    ]
    if not matches:
        return None
    if len(matches) > 1:
        choices = ", ".join(
            f"{message.id[:8]} from {message.head.author}" for message, _, _ in matches
        )
        raise UsageError(
            f"{prefix} matches several requests; use one of these request ids: {choices}"
        )
    message, body, request = matches[0]
    if isinstance(request, RuleError):
        raise request
    return DecisionSubject(
        request.item.id,
        request.hash,
        request.author,
        _describe_request(peer, body, request),
        _quote_item(request.item),
        peer.home.messages.get(message.id).row_id,
        is_withdrawn=get_request_state(peer, message, request, body)[0] == "withdrawn",
    )


def _describe_request(peer: LocalPeer, body: Request, request: ParsedRequest) -> tuple[str, ...]:
    """Return the generated lines that tell a steward exactly what a request would allow."""
    kind = request.item.head.kind
    recipient = "all peers" if request.effect == "publish" else request.audience
    action = f"requests approval to {request.effect} this {kind} to {recipient}"
    if isinstance(request.item.body, RunRequest):
        action = (
            "requests approval to run this task on its own machine with method "
            f"{request.item.body.method}"
        )
    lines = [
        f"{request.author} {action}",
        f"valid once, for exactly this content: item {request.item.id}, hash {request.hash}",
    ]
    lines += [
        f"with an attachment of {decrypted_parts_size(file.size)} bytes, sha256 {file.sha256}"
        for file in request.item.head.attachments
    ]
    if peer.clock.wall_ms() >= body.until:
        lines.append(
            "the request has expired by the requester's clock, so approving it may have no effect"
        )
    return tuple(lines)


def _quote_item(item: Item) -> tuple[str, ...]:
    """Return the requester's text and every other field that would be sent, as lines."""
    fields = canonical.decode(item.data)
    body = fields.get("body") or {}
    lines = str(body.get("text") or body.get("reason") or "").split("\n")
    # This is a list, so that a name used in both the body and the item hides neither value.
    extra_fields = [(name, value) for name, value in body.items() if name not in ("text", "reason")]
    if body.get("text") and body.get("reason"):
        extra_fields.append(("reason", body["reason"]))
    extra_fields += [
        (name, value) for name, value in fields.items() if name not in _STANDARD_ITEM_FIELDS
    ]
    files = fields.get("attachments") or []
    file_labels = [
        file.get("name", "") if file.keys() <= _STANDARD_ATTACHMENT_FIELDS else file
        for file in files
    ]
    extra_fields.append(("files", file_labels))
    lines += [
        f"{name}: {canonical.encode(value).decode()}"
        for name, value in sorted(extra_fields, key=itemgetter(0))
        if value
    ]
    return tuple(lines)


def find_decision_subject(peer: LocalPeer, prefix: str) -> DecisionSubject:
    """Find the approval request or the item to veto that a steward has received, by an id prefix.

    Raises:
        UsageError: The prefix is too short or ambiguous.
        NotFoundError: Nothing matches.
    """
    if len(prefix) < MIN_ID_CHARS:
        raise UsageError(f"the id {prefix!r} is too short; give at least {MIN_ID_CHARS} characters")
    kinds = [kind(peer) for kind in DECISION_SUBJECTS.load_all()]
    others = filter(None, (kind.find(prefix) for kind in kinds))
    subject = find_request(peer, prefix) or next(others, None)
    if subject is None:
        nouns = " or ".join(["request", *(kind.noun for kind in kinds if kind.noun)])
        raise NotFoundError(
            f"no {nouns} matches {prefix}; fetch new requests with `peer tick --as "
            f"{peer.name}` and list them with `peer steward approvals`"
        )
    return subject


def sign_decision(
    signing: SigningSession,
    peer: LocalPeer,
    subject: DecisionSubject,
    *,
    approve: bool,
    reason: str = "",
) -> DecisionResult:
    """Sign and publish an approval or a denial. An identical earlier one is only republished.

    Args:
        signing: The steward's session.
        peer: The steward's mailbox.
        subject: The request or item.
        approve: True to approve, False to deny.
        reason: An explanation for the requester.

    Raises:
        UsageError: The subject can only be denied.
        SomaError: The request was withdrawn, or already denied, which is final.
    """
    if approve and subject.approval_error:
        raise UsageError(subject.approval_error)
    if subject.is_withdrawn:
        raise SomaError(
            "this request was withdrawn, so a decision would have no effect; list the open ones "
            "with `peer steward approvals`"
        )
    verdict = "approve" if approve else "deny"
    existing = _find_existing_decisions(signing, subject)
    if approve and "deny" in existing:
        raise SomaError(
            "this request was denied, and a denial is final; the requester must submit a new "
            "request"
        )
    if verdict in existing:
        signing.restore_missing()
        return DecisionResult(subject, verdict, existing[verdict], already_signed=True)
    now = signing.clock.wall_ms()
    document = signing.sign(
        Decision(
            network=signing.identity.network,
            decision="approve" if approve else "deny",
            scope=subject.scope,
            subject=subject.hash,
            salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
            at=now,
            until=now + APPROVAL_TTL_DAYS * DAY_MS if approve else None,
            reason=reason,
        )
    )
    with peer.home.transaction():
        peer.home.documents.save(document, now)
        if subject.message_row_id is not None:
            peer.home.messages.mark_read([subject.message_row_id], now)
    decrypt_with_own_keys(peer)
    return DecisionResult(subject, verdict, document.hash, already_signed=False)


def _find_existing_decisions(signing: SigningSession, subject: DecisionSubject) -> dict[str, str]:
    """Return the digests of the decisions that currently apply to a subject, by verdict.

    Decisions on the same hash for other peers are ignored.
    """
    now = signing.clock.wall_ms()
    digests = dict[str, str]()
    for document in signing.list_documents(DECISION):
        body = document.body
        assert isinstance(body, Decision)
        is_denial = body.decision == "deny" and scope_contains(body.scope, subject.scope)
        is_current = body.scope == subject.scope and (body.until is None or now < body.until)
        if body.subject == subject.hash and (is_denial or is_current):
            digests[body.decision] = document.hash
    return digests
