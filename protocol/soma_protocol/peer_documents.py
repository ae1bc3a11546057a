"""What a peer signs about itself: its card, its heartbeat, and a receipt for each author.

    Card        a request to join: it proves a key, never a person; a steward admits
    Heartbeat   what a peer says of itself after each tick
    Receipt     what it has received and processed of one author; the only thing that ends a duty

Rules of a document with the prefix P (CARD, HB, RCPT): P-1 it has the form of its type; P-2 it
stands where it belongs (network, author …); P-3 it is signed once, by the key that it names itself.
Whether that key belongs to anybody is for the reader to ask the roster. Heartbeats and receipts are
replaced in place and may be seen old, so they are numbered.

Not here: what silence means (`failure_detector`), who writes receipts when, where all of it stands.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Annotated, Any, Final, Literal, Protocol, TypeVar

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.records import record
from soma_protocol.signing import (
    Signer,
    parse_envelope,
    pre_auth_encode,
    sign_envelope,
    verify_signature,
)
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Audience,
    ClusterName,
    Count,
    Epoch,
    Epochs,
    Hash,
    Key,
    Line,
    Millis,
    NetworkId,
    PeerName,
    Seq,
    Signature,
    Topics,
    Word,
)


class PeerDocument(Protocol):
    """Any frozen dataclass with the two members that every document has."""

    @property
    def type(self) -> str:
        """What is signed, for instance `soma/card/1`."""

    @property
    def key(self) -> str:
        """The key that signs it."""


T = TypeVar("T", bound=PeerDocument)


def sign_peer_document(document: PeerDocument, signer: Signer) -> bytes:
    """The bytes of a document signed by its author; ValueError where nobody would read it."""
    data = sign_envelope(document.type, wire.dump(document), [signer])
    if len(data) > limits.document_bytes_max:
        raise ValueError(f"document of {len(data)} bytes; {limits.document_bytes_max} are allowed")
    return data


def verify_peer_document(
    data: bytes, type_: str, document_class: type[T], rule_prefix: str, expected: Mapping[str, str]
) -> T:
    """The document of `type_` in `data`, as `form`, whose members `expected` have these values.

    Raises RuleError: ENV-* for the envelope, `rules`-1 to `rules`-3 as above.
    """
    envelope = parse_envelope(data, (type_,), limits.document_bytes_max)
    document = wire.validate(document_class, envelope.body, f"{rule_prefix}-1")
    for member, value in expected.items():
        if (found := getattr(document, member)) != value:
            raise RuleError(f"{rule_prefix}-2", f"its {member} is {found}, not {value}")
    if len(envelope.signatures) != 1 or not envelope.is_signed_by(document.key):
        raise RuleError(
            f"{rule_prefix}-3", f"not signed by the key that it names ({document.key[:8]}…)"
        )
    return document


CARD: Final = "soma/card/1"
SUCCESSION: Final = "soma/succession/1"


@record(kw_only=True)
class KeySuccession:
    """The key that this card's key takes over from, and what that one signed to say so."""

    key: Key
    sig: Signature


@record(kw_only=True)
class Card:
    """Who wants to be called `name` in `cluster`, with which key; `capabilities` are free words.

    A member who wants another key asks for it in the same way; the old key can vouch for the new.
    `encryption`: the X25519 key for what is encrypted for this peer.
    """

    type: Literal["soma/card/1"] = CARD
    network: NetworkId
    name: PeerName
    cluster: ClusterName
    key: Key
    at: Millis
    capabilities: Annotated[tuple[Word, ...], AtMost(limits.capabilities_max)] = ()
    succeeds: KeySuccession | None = None
    encryption: Key | None = None


def sign_succession(card: Card, old_signer: Signer) -> Card:
    """The card with the word of an old key that the card's key takes over from it."""
    sig = canonical.encode_base64(old_signer.sign(_succession_message(card, old_signer.key)))
    return replace(card, succeeds=KeySuccession(key=old_signer.key, sig=sig))


def find_predecessor_key(card: Card) -> str | None:
    """The key that vouches for this card's key (CARD-4), or None where none does."""
    said = card.succeeds
    if said is None:
        return None
    try:
        old = canonical.decode_base64(said.key, limits.key_bytes)
        sig = canonical.decode_base64(said.sig, limits.signature_bytes)
    except RuleError:
        return None
    return said.key if verify_signature(old, _succession_message(card, said.key), sig) else None


def _succession_message(card: Card, old_key: str) -> bytes:
    said = {
        "network": card.network,
        "name": card.name,
        "cluster": card.cluster,
        "key": old_key,
        "next": card.key,
    }
    return pre_auth_encode(SUCCESSION, canonical.encode(said))


@memoized
def verify_card(data: bytes, network: str, name: str, cluster: str) -> Card:
    """The card of `name` in `cluster`, verified under its own key; RuleError CARD-1 to CARD-3."""
    return verify_peer_document(
        data, CARD, Card, "CARD", {"network": network, "name": name, "cluster": cluster}
    )


HEARTBEAT: Final = "soma/heartbeat/1"
# Known words: warm, busy, idle, paused, left. A newer version may say others, so it is no enum.


@record(kw_only=True)
class FeedHead:
    """The newest published page, so that a reader lists the feed only when there is news."""

    epoch: Epoch
    seq: Seq
    hash: Hash
    floor: Seq = 1


@record(kw_only=True)
class Capacity:
    """What a peer does for others: the attempts that it holds (`TASK:ATTEMPT`), and free slots.

    `methods`: those that can begin there now, beside the plain ones. Of tasks with labels it takes
    those with one of `labels`, and any where it names none.
    """

    free: Count
    methods: Annotated[tuple[Word, ...], AtMost(limits.held_tasks_max)] = ()
    labels: Topics = ()
    holds: Annotated[tuple[Line, ...], AtMost(limits.held_tasks_max)] = ()


@record(kw_only=True)
class Heartbeat:
    """What a peer says of itself. `seq` orders those of one epoch; `tick` counts ticks.

    One that is written only to flag mail has a new `seq` and the old `tick`.
    `next_beat_ms` is the announced wait until the next tick; `mail` names whom I hold mail for;
    `heads` are stewards' signed heads, copied as they were signed. `seen`: a page of another's feed
    without its items, as it was signed, for others to compare with theirs.
    """

    type: Literal["soma/heartbeat/1"] = HEARTBEAT
    network: NetworkId
    author: AddressText
    key: Key
    epoch: Epoch
    earlier_epochs: Epochs = ()
    seq: Seq
    tick: Count
    at: Millis
    next_beat_ms: Millis
    lifecycle: Word
    halted: bool = False
    software: Line = ""
    feed: FeedHead | None = None
    mail: Annotated[tuple[PeerName, ...], AtMost(limits.mail_flags_max)] = ()
    heads: Annotated[tuple[dict[str, Any], ...], AtMost(limits.heads_max)] = ()
    seen: dict[str, Any] | None = None
    work: Capacity | None = None


@memoized
def verify_heartbeat(data: bytes, network: str, author: str) -> Heartbeat:
    """The heartbeat of `author`, verified by itself; RuleError HB-1 to HB-3."""
    return verify_peer_document(
        data, HEARTBEAT, Heartbeat, "HB", {"network": network, "author": author}
    )


RECEIPT: Final = "soma/receipt/1"
SeqRange = tuple[Seq, Seq]


@record(kw_only=True)
class RefusedPage:
    """A page that was signed by its author and still breaks `rule`: it counts as received."""

    seq: Seq
    rule: Line


@record(kw_only=True)
class StreamReceipt:
    """The state of one stream at its reader.

    `received` is the highest seq without a hole below it; `have` lists the runs above.
    """

    key: Key
    epoch: Epoch
    audience: Audience
    received: Count
    head: Hash | None = None
    processed: Count
    have: Annotated[tuple[SeqRange, ...], AtMost(limits.receipt_ranges_max)] = ()
    refused: Annotated[tuple[RefusedPage, ...], AtMost(limits.refused_max)] = ()
    damaged: Annotated[tuple[Seq, ...], AtMost(limits.damaged_max)] = ()

    def covers(self, seq: int) -> bool:
        """Whether the page at `seq` has been received, so that nobody need offer it again."""
        return seq <= self.received or any(low <= seq <= high for low, high in self.have)


@record(kw_only=True)
class Receipt:
    """`n` numbers the document within `reader_epoch`; `earlier_epochs` of the reader are over.

    A sender keeps the furthest that it has seen of each epoch of the reader.
    """

    type: Literal["soma/receipt/1"] = RECEIPT
    network: NetworkId
    reader: AddressText
    key: Key
    reader_epoch: Epoch
    earlier_epochs: Epochs = ()
    n: Seq
    at: Millis
    author: AddressText
    streams: Annotated[tuple[StreamReceipt, ...], AtMost(limits.receipt_streams_max)] = ()


@memoized
def verify_receipt(data: bytes, network: str, recipient: str, author: str) -> Receipt:
    """A receipt verified by itself and found where it belongs; RuleError RCPT-1 to 3, RCPT-14."""
    expected = {"network": network, "reader": recipient, "author": author}
    receipt = verify_peer_document(data, RECEIPT, Receipt, "RCPT", expected)
    for stream in receipt.streams:
        _check_stream_counters(stream)
    return receipt


def _check_stream_counters(stream: StreamReceipt) -> None:
    """RCPT-14: runs ascend above `received` with gaps between, nothing is processed unreceived."""
    last = stream.received
    for low, high in stream.have:
        if low <= last + 1 or high < low:
            raise RuleError("RCPT-14", "have is not ascending runs above received")
        last = high
    if stream.processed > stream.received:
        raise RuleError("RCPT-14", "more was processed than received")


def to_ranges(
    numbers: Iterable[int], max_ranges: int = limits.receipt_ranges_max
) -> tuple[SeqRange, ...]:
    """Ascending distinct numbers as closed runs, the lowest `runs_max` of them."""
    found: list[list[int]] = []
    for number in numbers:
        if found and number == found[-1][1] + 1:
            found[-1][1] = number
        else:
            found.append([number, number])
            if len(found) > max_ranges:
                break
    return tuple((low, high) for low, high in found[:max_ranges])
