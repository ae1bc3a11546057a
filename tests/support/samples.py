"""A small sample network: its signers and a valid document of every type.

The builder functions take keyword overrides for fields. Everything is deterministic, so the bytes
are the same in every run.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from soma_protocol import canonical, peer_documents, wire
from soma_protocol.canonical import encode
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    HEAD,
    Charter,
    Decision,
    Delegation,
    DocumentHead,
    Goal,
    Member,
    MemberKey,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
)
from soma_protocol.governance.pools import Lease, LeaseList
from soma_protocol.governance.terms import Term
from soma_protocol.governance.tickets import Admission, JoinRequest
from soma_protocol.governance.trust import StewardBody, build_root_trust, get_document_scope
from soma_protocol.governance.verify import build_marker
from soma_protocol.governance.verify_tickets import (
    sign_admission,
    sign_lease_list,
    sign_request,
    sign_term,
)
from soma_protocol.messages import (
    Alert,
    Answer,
    Body,
    Completion,
    Control,
    ControlResult,
    Copies,
    Dispute,
    Endorsement,
    Erasure,
    Escalation,
    Handled,
    Handover,
    Hop,
    InboxUpdate,
    Insight,
    Item,
    ItemHead,
    Listing,
    Note,
    PendingApprovals,
    Question,
    Relay,
    Research,
    Retraction,
    Sharing,
    Signal,
    StewardApproval,
    Stopped,
    StoppedCall,
    TaskNotifier,
    UserDecision,
    build_item,
)
from soma_protocol.page import PageHeader, SignedPage, build_page
from soma_protocol.peer_documents import (
    Card,
    FeedHead,
    Heartbeat,
    Receipt,
    RefusedPage,
    StreamReceipt,
)
from soma_protocol.signing import Signer, pre_auth_encode, sign_envelope

STEWARD = Signer(b"s" * 32)
DEPUTY = Signer(b"d" * 32)  # may sign only orders
CORE, LIBRARIAN, STRANGER = (Signer(bytes((n,)) * 32) for n in (1, 2, 3))

CLUSTER = "lab.eu"
AUTHOR = "core@lab.eu"
RECIPIENT = "librarian@lab.eu"
EPOCH = "a" * 26
LATER_EPOCH = "b" * 26
SALT = "c" * 26
HASH = "0" * 64
AT = 1_790_000_000_000

ROOT = Root(
    version=1,
    at=AT,
    stewards=(Steward(name="ada", key=STEWARD.key), Steward(name="bob", key=DEPUTY.key)),
    roles=(
        Role(role="root", keys=(STEWARD.key,)),
        Role(role="charter", keys=(STEWARD.key,)),
        Role(role="roster", keys=(STEWARD.key,)),
        Role(role="order", keys=(DEPUTY.key, STEWARD.key)),
        Role(role="delegation", keys=(STEWARD.key,)),
        Role(role="revocation", keys=(STEWARD.key,)),
        Role(role="approval", keys=(STEWARD.key,)),
    ),
)
ROOT_DATA = verify.sign_document(ROOT, "", STEWARD)
NETWORK = verify.verify_first_root(ROOT_DATA).hash
TRUST = build_root_trust(NETWORK, ROOT, NETWORK)
OTHER_NETWORK = "f" * 64

BODIES: tuple[Body, ...] = (
    Note(text="hello"),
    Question(text="who knows?", topics=("nfs",)),
    Research(step="assign", peer="scout@lab"),
    Answer(text="I do", insights=(EPOCH,)),
    Completion(),
    Insight(text="NFS lies", topics=("nfs",), confidence=900, evidence=("seen twice",)),
    Alert(text="disk full", severity="critical"),
    Endorsement(text="so it is"),
    Dispute(reason="it does not", is_outdated=True),
    Retraction(reason="I was wrong"),
    Erasure(items=("5d" * 32,)),
    Escalation(key="quarantine", text="a fork", remedy="see to it", report_count=2),
    StewardApproval(
        audience="all",
        item={"author": AUTHOR, "kind": "note", "salt": SALT, "at": AT, "body": {}},
        rule="needs a yes by the charter of the whole network: publish note",
        until=AT,
    ),
    Relay(page={"items": [], "signatures": [], "signed": {}}, path=("core@lab.eu",)),
    Copies(items=({},)),
    InboxUpdate(
        message={},
        to="core@lab.eu",
        hops=(Hop(signer="scout@lab.eu", key="A" * 43, received_at=AT),),
        read=("a" * 26,),
    ),
    Sharing(version=1),
    PendingApprovals(ciphertext="AAAA"),
    UserDecision(id="a" * 8, digest="0" * 64, asked_at="2026-09-21T14:13:20Z", is_approved=True),
    Handled(ids=("a" * 26,)),
    Handover(key="A" * 43),
    Stopped(
        term=1,
        has_worked=True,
        calls=(StoppedCall(digest="a" * 26, at=1, is_done=True),),
        is_paused=True,
        rules=("b" * 26,),
        cancelled=("c" * 26,),
        denied=("d" * 26,),
    ),
    Control(action="pause"),
    ControlResult(is_applied=True, text="books is paused"),
    Listing(request="a" * 26, target="crew", state="offered", text="Who cleans on Friday?"),
    Signal(request="a" * 26, step="take"),
    TaskNotifier(ciphertext="AAAA"),
)

CHARTER = Charter(
    network=NETWORK,
    version=1,
    at=AT,
    goals=(Goal(id="understand", text="Understand drives."),),
    values=("Honesty.",),
)
ROSTER = Roster(
    network=NETWORK,
    cluster=CLUSTER,
    version=1,
    at=AT,
    members=(
        Member(name="core", keys=(MemberKey(key=CORE.key, encryption=CORE.key),)),
        Member(name="librarian", keys=(MemberKey(key=LIBRARIAN.key),), roles=("scribe",)),
    ),
)
DELEGATION = Delegation(
    network=NETWORK,
    scope="eu",
    version=1,
    at=AT,
    stewards=(Steward(name="eve", key=STRANGER.key),),
    roles=("roster", "order"),
)
REVOCATION = Revocation(network=NETWORK, scope="*", key=STRANGER.key, at=AT)
DECISION = Decision(
    network=NETWORK, decision="approve", scope=f"core@{CLUSTER}", subject="a" * 64, salt=SALT, at=AT
)
HALT = Order(network=NETWORK, order="halt", scope=CLUSTER, salt=SALT, at=AT, reason="rest")


def make_item(body: Body = BODIES[0], **head: Any) -> Item:
    """Build an item by `AUTHOR`."""
    fields = {"author": AUTHOR, "kind": body.kind, "salt": SALT, "at": AT, **head}
    return build_item(ItemHead(**fields), body)


ITEM = make_item()


def make_header(**changes: Any) -> PageHeader:
    """Build the header of the first page from `AUTHOR` to `RECIPIENT`."""
    header = PageHeader(
        network=NETWORK, author=AUTHOR, key=CORE.key, epoch=EPOCH, audience=RECIPIENT, seq=1, at=AT
    )
    return replace(header, **changes)


def make_page(
    items: tuple[bytes, ...] = (ITEM.data,), signer: Signer = CORE, **changes: Any
) -> SignedPage:
    """Build a signed page by `AUTHOR`."""
    return build_page(make_header(**changes), items, signer)


def sign_with_overrides(document: Any, signer: Signer, **overrides: Any) -> dict[str, Any]:
    """Sign a document with fields replaced, or removed if None, and return it as JSON."""
    fields = {**wire.dump(document), **overrides}
    fields = {name: value for name, value in fields.items() if value is not None}
    envelope: dict[str, Any] = canonical.decode(sign_envelope(fields["type"], fields, [signer]))
    return envelope


def make_raw_page(items: list[Any], /, signer: Signer = CORE, **overrides: Any) -> bytes:
    """Sign a page with arbitrary items and header overrides, without validating them."""
    hashes = {"items": [canonical.sha256_hex(encode(value)) for value in items]}
    return encode(
        sign_with_overrides(make_header(), signer, **(hashes | overrides)) | {"items": items}
    )


def make_signed_head(body: StewardBody, signer: Signer = STEWARD, **overrides: Any) -> bytes:
    """Sign the head of a steward document, with fields replaced."""
    value = wire.dump(body)
    digest = canonical.sha256_hex(pre_auth_encode(body.type, encode(value)))
    head = DocumentHead(
        network=NETWORK,
        document_type=body.type,
        scope=get_document_scope(body),
        number=getattr(body, "version", 0),
        hash=digest,
    )
    return sign_envelope(HEAD, wire.dump(head) | overrides, [signer])


HEARTBEAT = Heartbeat(
    network=NETWORK,
    author=AUTHOR,
    key=CORE.key,
    epoch=LATER_EPOCH,
    earlier_epochs=(EPOCH,),
    seq=7,
    tick=5,
    at=AT,
    next_tick_ms=60_000,
    lifecycle="idle",
    software="soma 0",
    feed=FeedHead(epoch=LATER_EPOCH, seq=3, hash=HASH),
    pending_recipients=("librarian",),
    heads=(canonical.decode(make_signed_head(CHARTER)),),
)
RECEIPT = Receipt(
    network=NETWORK,
    reader=RECIPIENT,
    key=LIBRARIAN.key,
    reader_epoch=EPOCH,
    seq=4,
    at=AT,
    author=AUTHOR,
    streams=(
        StreamReceipt(
            key=CORE.key,
            epoch=EPOCH,
            audience=RECIPIENT,
            received=3,
            head=HASH,
            processed=2,
            received_ranges=((5, 5), (8, 9)),
            refused=(RefusedPage(seq=2, rule="STREAM-2"),),
            damaged=(4,),
        ),
    ),
)
CARD = Card(
    network=NETWORK, name="core", cluster=CLUSTER, key=CORE.key, at=AT, capabilities=("python",)
)

HEARTBEAT_DATA = peer_documents.sign_peer_document(HEARTBEAT, CORE)
RECEIPT_DATA = peer_documents.sign_peer_document(RECEIPT, LIBRARIAN)
CARD_DATA = peer_documents.sign_peer_document(CARD, CORE)
CHARTER_DATA = verify.sign_document(CHARTER, NETWORK, STEWARD)
ROSTER_DATA = verify.sign_document(ROSTER, NETWORK, STEWARD)
ORDER_DATA = verify.sign_document(HALT, NETWORK, DEPUTY)
HEAD_DATA = make_signed_head(ROSTER)
MARKER_DATA = build_marker(CLUSTER, ROOT_DATA)

_REQUEST = JoinRequest(
    network=NETWORK,
    cluster=CLUSTER,
    name="librarian",
    ticket=DEPUTY.key,
    key=LIBRARIAN.key,
    encryption=derive_decryption_key(LIBRARIAN).key,
)
_REQUEST_DATA = sign_request(_REQUEST, DEPUTY, LIBRARIAN)
DOCUMENTS = {
    "join": _REQUEST_DATA,
    "leases": sign_lease_list(
        LeaseList(
            pool=DEPUTY.key,
            coordinator="core",
            key=CORE.key,
            at=AT,
            leases=(Lease(request=canonical.decode(_REQUEST_DATA), since=AT, until=AT + 1),),
        ),
        CORE,
    ),
    "term": sign_term(
        Term(network=NETWORK, agent="core", key=CORE.key, number=1, at=AT, copy_at=AT), CORE
    ),
    "admission": sign_admission(
        Admission(request=canonical.decode(_REQUEST_DATA), at=AT, key=CORE.key), CORE
    ),
    "page": make_page(tuple(make_item(body).data for body in BODIES)).data,
    "item": ITEM.data,
    "heartbeat": HEARTBEAT_DATA,
    "receipt": RECEIPT_DATA,
    "card": CARD_DATA,
    "root": ROOT_DATA,
    "charter": CHARTER_DATA,
    "roster": ROSTER_DATA,
    "order": ORDER_DATA,
    "delegation": verify.sign_document(DELEGATION, NETWORK, STEWARD),
    "revocation": verify.sign_document(REVOCATION, NETWORK, STEWARD),
    "decision": verify.sign_document(DECISION, NETWORK, STEWARD),
    "head": HEAD_DATA,
    "network": MARKER_DATA,
}
