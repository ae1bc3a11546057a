"""Approvals: what a peer asked stewards for and, in a steward's mailbox, what peers ask.

Rules: what a steward says yes or no to is worked out from the item that a request carries, never
from what the request claims of it. The words of others are kept apart from ours, so that whoever
shows them can mark them as quoted. Not here: what an answer causes (`peer.governance.approval_requests`).
"""

from __future__ import annotations

from operator import itemgetter

from peer.core.context import Context
from peer.core.text import Row, format_timestamp, one_line
from peer.governance.authorization import get_authorization
from peer.stewards.signing import SigningSession
from peer.stewards.verify import describe_decision_signers
from peer.storage.approvals import ApprovalRecord
from peer.voting.proposals import find_proposal
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.governance.documents import DECISION, Decision, scope_contains
from soma_protocol.governance.effective import RUN_EFFECT, effect_for_audience
from soma_protocol.governance.request import ParsedRequest, get_policy_kind, parse_request
from soma_protocol.governance.trust import EXPIRY_GRACE_MS
from soma_protocol.messages import Encrypted, Item, Request, TaskOffer, load_stored_item
from soma_protocol.records import record

APPROVAL_TTL_DAYS = 7  # how long a yes permits what it names
MIN_ID_CHARS = 4
# Of an item; what nobody knows, who asks may fill with anything, and it would go out as well.
_STANDARD_ITEM_FIELDS = frozenset(
    ("author", "kind", "salt", "at", "auto", "depth", "priority", "attachments", "body")
)
_STANDARD_ATTACHMENT_FIELDS = frozenset(("name", "size", "sha256"))


@record
class DecisionSubject:
    """Something that a steward can say yes or no to, in a decision over `hash` for `scope`.

    `words` are ours, `quoted` those of who asks. `votes`: it is for peers to agree on, and a
    steward can only say no. `message` is the row of the message that asked.
    """

    id: str
    hash: str
    scope: str
    description: tuple[str, ...]
    quoted: tuple[str, ...]
    message_row_id: int | None = None
    is_proposal: bool = False


@record
class DecisionResult:
    """What a steward said; `again`: that was said before. `digest` names the document."""

    subject: DecisionSubject
    decision: str
    digest: str
    already_signed: bool


def list_approval_requests(peer: Context) -> list[Row]:
    """What waits for an answer, or got one, oldest first: of a mailbox what others ask of it."""
    if get_authorization(peer).is_mailbox:
        return [
            _format_incoming_request(peer, message, body, asked)
            for message, body, asked in _load_mailbox_requests(peer)
        ]
    return [_format_outgoing_request(peer, ask) for ask in peer.home.approvals.list_all()]


def list_incoming_request_notices(peer: Context) -> list[Row]:
    """What waits for this steward's answer, in the form of `peer.views.status.list_notices`."""
    if not get_authorization(peer).is_mailbox:
        return []
    return _list_request_notices(
        peer, "`peer approvals` shows it; `peer approve {}`, or `peer deny`"
    )


def list_outgoing_request_notices(peer: Context) -> list[Row]:
    """The same of a peer that is no steward's mailbox: what it has asked them for."""
    if get_authorization(peer).is_mailbox:
        return []
    return _list_request_notices(peer, "a steward says yes where the key is: `peer approve {}`")


def _list_request_notices(peer: Context, remedy: str) -> list[Row]:
    return [
        {
            "key": f"request:{row['id']}",
            "level": "human",
            "since": row["at"],
            "text": _summarize_request(row),
            "mend": remedy.format(row["id"][:8]),
            "from": row["from"],
            "id": row["request"],
        }
        for row in list_approval_requests(peer)
        if row["state"] == "open"
    ]


def _summarize_request(row: Row) -> str:
    if row["effect"] == RUN_EFFECT:
        return f"{row['from']} wants to run by {row['kind']}: {one_line(row['text'], 80)}"
    return f"{row['from']} asks to {row['effect']} {row['kind']} to {row['to']}"


def _format_outgoing_request(peer: Context, approval: ApprovalRecord) -> Row:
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
        "because": approval.reason,
        "rule": approval.rule,
        "effect": approval.effect,
        "at": format_timestamp(approval.requested_ms),
        "until": until,
        "hash": approval.hash,
        "signed": describe_decision_signers(peer, approval.hash, peer.address),
        **content,
    }


def _format_incoming_request(
    peer: Context, message: Item, body: Request, request: ParsedRequest | RuleError
) -> Row:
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
        nothing = _describe_missing_content("", body.item)
        return {"id": message.id, "state": "invalid", "because": str(request), "hash": None} | (
            {"signed": None} | row | nothing
        )
    state, because = _get_request_state(peer, request, body)
    return {
        "id": request.item.id,
        "state": state,
        "because": because,
        "hash": request.hash,
        "signed": describe_decision_signers(peer, request.hash, request.author),
        **row,
        **_describe_content(request.item),
    }


def _describe_content(item: Item) -> Row:
    said = canonical.decode(item.data)
    body = said.get("body") or {}
    files = [{"name": f.name, "size": f.size, "sha256": f.sha256} for f in item.head.attachments]
    return {
        "kind": get_policy_kind(item),
        "text": str(body.get("text") or body.get("because") or ""),
        "encrypted": item.head.kind == Encrypted.kind,
        "attachments": files,
        "item": said,
    }


def _describe_missing_content(kind: str, item: object) -> Row:
    """Return the fields of `_content` for an item that is invalid, cancelled or erased."""
    return {"kind": kind, "text": "", "encrypted": False, "attachments": [], "item": item}


def _get_request_state(peer: Context, request: ParsedRequest, body: Request) -> tuple[str, str]:
    said = get_authorization(peer).get_decision(request.hash, request.author)
    now = peer.clock.wall_ms()
    if said is not None and said.decision == "deny":
        return "denied", said.because
    if said is not None and (said.until is None or now < said.until):
        return "approved", said.because
    return ("open" if now < body.until else "expired"), ""


def _load_mailbox_requests(peer: Context) -> list[tuple[Item, Request, ParsedRequest | RuleError]]:
    """Every request that this mailbox holds: its message, its body, and what it really asks.

    First what runs for its own steward: that is asked for in no message.
    """
    found: list[tuple[Item, Request, ParsedRequest | RuleError]] = []
    for ask in peer.home.approvals.list_all():
        stored = peer.home.messages.get(ask.item, cancelled=True)
        if ask.state in ("open", "approved", "denied") and stored.has_content:
            item = load_stored_item(stored.data, understood=True)
            body = Request(
                audience=ask.audience,
                item=canonical.decode(item.data),
                rule=ask.rule,
                until=ask.deadline_ms,
            )
            mine = ParsedRequest(peer.address, ask.effect, ask.audience, item, ask.hash)
            found.append((item, body, mine))
    for matter in peer.home.escalations.list_topics(Request.kind):
        stored = peer.home.messages.get(matter.item)
        message = load_stored_item(stored.data, understood=bool(stored.understood))
        if not isinstance(message.body, Request):
            continue
        asked: ParsedRequest | RuleError
        try:
            asked = parse_request(message.body, peer.identity.network, message.head.author)
        except RuleError as error:
            asked = error
        found.append((message, message.body, asked))
    return found


def find_request(peer: Context, prefix: str) -> DecisionSubject | None:
    """The request for the item, or in the message, whose id begins with `prefix`; None: no such.

    UsageError where several fit, RuleError where it asks nothing that can be said yes to.
    """
    found = [
        (message, body, asked)
        for message, body, asked in _load_mailbox_requests(peer)
        if message.id.startswith(prefix)
        or (isinstance(asked, ParsedRequest) and asked.item.id.startswith(prefix))
    ]
    if not found:
        return None
    if len(found) > 1:
        which = ", ".join(f"{message.id[:8]} of {message.head.author}" for message, _, _ in found)
        raise UsageError(f"{prefix} fits several; name a request by its own id: {which}")
    message, body, asked = found[0]
    if isinstance(asked, RuleError):
        raise asked
    return DecisionSubject(
        asked.item.id,
        asked.hash,
        asked.author,
        _describe_request(peer, body, asked),
        _quote_item(asked.item),
        peer.home.messages.get(message.id).row_id,
    )


def _describe_request(peer: Context, body: Request, request: ParsedRequest) -> tuple[str, ...]:
    kind = request.item.head.kind
    encrypted = request.item.head.kind == Encrypted.kind
    to = "everybody" if request.effect == "publish" else request.audience
    wish = f"asks to {request.effect} this {kind} to {to}"
    if isinstance(request.item.body, TaskOffer):
        wish = f"wants to run this on its own machine, by {request.item.body.method}"
    words = [
        f"{request.author} {wish}",
        f"exactly these bytes, and once: item {request.item.id}, hash {request.hash}",
    ]
    if encrypted:
        words.append("it is encrypted for its reader: what it says cannot be seen here")
    words += [
        f"with a file of {file.size} bytes, sha256 {file.sha256}"
        for file in request.item.head.attachments
    ]
    if peer.clock.wall_ms() >= body.until:
        words.append("its term is over by the asker's clock, so a yes may change nothing any more")
    return tuple(words)


def _quote_item(item: Item) -> tuple[str, ...]:
    """What the asker wrote: the text, and every other member of what would go out."""
    said = canonical.decode(item.data)
    body = said.get("body") or {}
    lines = str(body.get("text") or body.get("because") or "").split("\n")
    # A list: a name that stands in two places hides neither.
    rest = [(name, value) for name, value in body.items() if name not in ("text", "because")]
    if body.get("text") and body.get("because"):
        rest.append(("because", body["because"]))
    rest += [(name, value) for name, value in said.items() if name not in _STANDARD_ITEM_FIELDS]
    files = said.get("attachments") or []
    rest.append(
        (
            "files",
            [
                one.get("name", "") if one.keys() <= _STANDARD_ATTACHMENT_FIELDS else one
                for one in files
            ],
        )
    )
    lines += [
        f"{name}: {canonical.encode(value).decode()}"
        for name, value in sorted(rest, key=itemgetter(0))
        if value
    ]
    return tuple(lines)


def find_vetoable_proposal(peer: Context, prefix: str) -> DecisionSubject | None:
    """The proposal whose id begins with `prefix`; None: no such, or it is another thing."""
    try:
        found = find_proposal(peer, prefix)
    except (NotFoundError, UsageError):
        return None
    return DecisionSubject(
        found.id, found.hash, found.scope, (found.description,), found.quoted, is_proposal=True
    )


def find_decision_subject(peer: Context, prefix: str) -> DecisionSubject:
    """What the beginning of an id means in a mailbox; NotFoundError where it means nothing."""
    if len(prefix) < MIN_ID_CHARS:
        raise UsageError(f"give at least {MIN_ID_CHARS} characters of the id, not {prefix!r}")
    found = find_request(peer, prefix) or find_vetoable_proposal(peer, prefix)
    if found is None:
        raise NotFoundError(
            f"nothing called {prefix} waits for an answer; `peer tick --as {peer.name}` fetches"
            " what peers ask, and `peer approvals` lists it"
        )
    return found


def sign_decision(
    signing: SigningSession,
    peer: Context,
    subject: DecisionSubject,
    *,
    approve: bool,
    reason: str = "",
) -> DecisionResult:
    """Sign and place a decision over exactly this; what was said before is only placed again.

    `peer` is the mailbox of the steward who signs. SomaError for a yes after a no: the no holds.
    WaitingError where more stewards have to say it.
    """
    if approve and subject.is_proposal:
        raise UsageError("peers agree on this by vote; a steward can only say no (`peer deny`)")
    word = "approve" if approve else "deny"
    said = _find_existing_decisions(signing, subject)
    if approve and "deny" in said:
        raise SomaError("it was denied, and a no holds; let the asker ask again")
    if word in said:
        signing.restore_missing()
        return DecisionResult(subject, word, said[word], already_signed=True)
    now = signing.clock.wall_ms()
    begun = _find_pending_decision(signing, subject, word)
    document = signing.sign(
        begun
        or Decision(
            network=signing.identity.network,
            decision="approve" if approve else "deny",
            scope=subject.scope,
            of=subject.hash,
            salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
            at=now,
            until=now + APPROVAL_TTL_DAYS * DAY_MS if approve else None,
            because=reason,
        )
    )
    with peer.home.transaction():
        peer.home.documents.save(document, now)
        if subject.message_row_id is not None:
            peer.home.messages.mark_read([subject.message_row_id], now)
    return DecisionResult(subject, word, document.digest, already_signed=False)


def _find_pending_decision(
    signing: SigningSession, subject: DecisionSubject, verdict: str
) -> Decision | None:
    """What another steward said of this already, and waits for more of them to say it.

    Only what this steward would have said, too: for exactly who asks, and for no longer.
    """
    now = signing.clock.wall_ms()
    longest = APPROVAL_TTL_DAYS * DAY_MS + EXPIRY_GRACE_MS
    bodies = [
        part.body for part in signing.load_catalog().incomplete if isinstance(part.body, Decision)
    ]
    return next(
        (
            body
            for body in bodies
            if (body.of, body.decision, body.scope) == (subject.hash, verdict, subject.scope)
            and (verdict == "deny" or now < (body.until or 0) <= now + longest)
        ),
        None,
    )


def _find_existing_decisions(signing: SigningSession, subject: DecisionSubject) -> dict[str, str]:
    """What was said of this and still permits or forbids it → the digest of the document.

    What was said of the same hash for somebody else is no answer here.
    """
    now = signing.clock.wall_ms()
    found = dict[str, str]()
    for document in signing.list_documents(DECISION):
        body = document.body
        assert isinstance(body, Decision)
        no = body.decision == "deny" and scope_contains(body.scope, subject.scope)
        yes = body.scope == subject.scope and (body.until is None or now < body.until)
        if body.of == subject.hash and (no or yes):
            found[body.decision] = document.digest
    return found
