"""Pages: signed batches of items from one author to one audience, the only wire container.

A page is `{"items": [...], "signatures": [{"key", "sig"}], "signed": header}`. The header lists the
hash of every item, so the signature covers the items but a proof can omit them. The pages of one
(author, key, epoch, audience) form a stream, numbered from 1 and linked by digests.

`verify_page` is the only way to turn bytes into a `Page`. The caller checks that the author is a
member and that the page fits its stream.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.messages import Erasure, Item, item_hash, parse_item
from soma_protocol.records import NamedTuple, record
from soma_protocol.signing import Envelope, Signer, parse_envelope, pre_auth_encode
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Audience,
    Epoch,
    Hash,
    Key,
    Millis,
    NetworkId,
    Seq,
)

TYPE: Final = "soma/page/1"
ALL = "all"
RESTRICTED = "restricted"  # In a home, the audience of an item that has a `Restriction`.


@record(kw_only=True)
class PageHeader:
    """The signed part of a page: its author, recipient, sequence number and message hashes.

    Attributes:
        audience: The recipient's full address, or `all` for a page published to all peers.
        seq: The position in the author's sequence of pages for this audience, from 1.
        prev: The digest of the previous page. It is null only if `seq` is 1.
        floor: The lowest sequence number that the author still keeps available, at most `seq`.
        at: The signing time in milliseconds since the Unix epoch.
        items: The hashes of the items.
    """

    type: Literal["soma/page/1"] = TYPE
    network: NetworkId
    author: AddressText
    key: Key
    epoch: Epoch
    audience: Audience
    seq: Seq
    prev: Hash | None = None
    floor: Seq = 1
    at: Millis
    items: Annotated[tuple[Hash, ...], AtMost(limits.page_items_max)] = ()


class Stream(NamedTuple):
    """The identity of one numbered sequence of pages from one author to one peer or to all.

    `audience` is the recipient's full address, or `all`.
    """

    author: str
    key: str
    epoch: str
    audience: str


@record
class Page:
    """A verified page (a signed file of messages).

    Each of `items` is a message, a RuleError if it is invalid, or None if its author erased it.
    """

    header: PageHeader
    hash: str
    envelope: Envelope
    items: tuple[Item | RuleError | None, ...]

    @property
    def stream(self) -> Stream:
        """The numbered sequence of pages (stream) that this page belongs to."""
        return get_stream(self.header)


class SignedPage(NamedTuple):
    """A newly signed page: its bytes, and the digest that the next page lists as `prev`."""

    hash: str
    data: bytes


def get_stream(header: PageHeader) -> Stream:
    """Return the numbered sequence of pages (stream) that a page header belongs to."""
    return Stream(header.author, header.key, header.epoch, header.audience)


def build_page(
    header: PageHeader, items: Sequence[bytes], signer: Signer, hashes: Sequence[str] | None = None
) -> SignedPage:
    """Build and sign a page of items.

    Args:
        header: The header. Its list of item hashes is filled in here.
        items: The canonical bytes of the items.
        signer: The key that the header names.
        hashes: The hashes of the items, if they are already known.

    Raises:
        ValueError: The page is too large, or its header is invalid.
    """
    hashes = [item_hash(item) for item in items] if hashes is None else hashes
    has_invalid_position = (header.prev is None) != (header.seq == 1) or header.floor > header.seq
    if has_invalid_position or header.key != signer.key or len(set(hashes)) != len(hashes):
        raise ValueError(
            "invalid page header; check its `prev`, `floor` and `key` fields, and that no item "
            "is repeated"
        )
    fields = wire.dump(header) | {"items": hashes}
    body = canonical.encode(fields)
    message = pre_auth_encode(TYPE, body)
    signature = {"key": signer.key, "sig": canonical.encode_base64(signer.sign(message))}
    # The items are already canonical and the keys are sorted, so concatenation gives canonical
    # JSON.
    data = b'{"items":[%b],"signatures":[%b],"signed":%b}' % (
        b",".join(items),
        canonical.encode_unchecked(signature),
        body,
    )
    if len(data) > limits.page_bytes_max or len(items) > limits.page_items_max:
        raise ValueError(f"a page of {len(data)} bytes and {len(items)} items exceeds the limits")
    return SignedPage(canonical.sha256_hex(message), data)


@memoized
def verify_page(data: bytes, network: str, erased_hashes: frozenset[str] = frozenset()) -> Page:
    """Parse a page and verify its signature and item hashes.

    Args:
        data: The encoded page.
        network: The expected network id.
        erased_hashes: The hashes of items that their author has erased. In a feed page, these may
            be null.

    Raises:
        RuleError: The page breaks an ENV or PAGE rule.
    """
    envelope = parse_envelope(data, (TYPE,), limits.page_bytes_max, rest=("items",))
    header = verify_header(envelope, network)
    values = envelope.rest.get("items")
    if not isinstance(values, list) or len(values) != len(header.items):
        raise RuleError(
            "PAGE-5", "the number of items differs from the number of hashes in the header"
        )
    if len(set(header.items)) != len(header.items):
        raise RuleError("PAGE-6", "the page header lists an item twice")
    items = tuple(
        _verify_item(
            value, digest, header.author, header.audience == ALL and digest in erased_hashes
        )
        for value, digest in zip(values, header.items, strict=True)
    )
    return Page(header, envelope.hash, envelope, items)


def verify_page_header(data: bytes, network: str) -> PageHeader:
    """Verify a page's signature and return its header, without checking the items.

    An author uses this to find out which sequence numbers its key has used.

    Raises:
        RuleError: ENV-*, or PAGE-1 to PAGE-4.
    """
    return verify_header(parse_envelope(data, (TYPE,), limits.page_bytes_max, ("items",)), network)


def verify_page_allowing_erasures(data: bytes, network: str) -> Page:
    """Verify one of the local peer's own pages, in which published messages may be erased."""
    return verify_page(data, network, frozenset(verify_page_header(data, network).items))


def list_erased_hashes(page: Page) -> tuple[str, ...]:
    """Return the hashes of the messages that a published page asks all peers to delete."""
    if page.header.audience != ALL:
        return ()
    bodies = (item.body for item in page.items if isinstance(item, Item))
    return tuple(digest for body in bodies if isinstance(body, Erasure) for digest in body.items)


def erase_items(data: bytes, author: str, hashes: frozenset[str]) -> bytes:
    """Replace deleted messages with null in a verified public page, keeping its signature valid.

    Args:
        data: The encoded page. It is returned unchanged unless it is from the feed of `author`.
        author: The full address of the peer that erased the items.
        hashes: The hashes of the erased items.
    """
    page = canonical.decode(data)
    signed = page["signed"]
    if (signed["author"], signed["audience"]) != (author, ALL):
        return data
    page["items"] = [
        None if digest in hashes else item
        for item, digest in zip(page["items"], signed["items"], strict=True)
    ]
    return canonical.encode(page)


def verify_header(envelope: Envelope, network: str) -> PageHeader:
    """Validate the page header in an envelope, and verify that the key it names signed it."""
    header = wire.validate(PageHeader, envelope.body, "PAGE-1")
    if header.network != network:
        raise RuleError("PAGE-2", f"the page belongs to another network ({header.network[:8]}…)")
    if (header.prev is None) != (header.seq == 1) or header.floor > header.seq:
        raise RuleError(
            "PAGE-3",
            "invalid page numbering: the link to the previous page (`prev`) must be null exactly "
            "on page 1, and the oldest retained page (`floor`) must not be later than this one",
        )
    if len(envelope.signatures) != 1 or not envelope.is_signed_by(header.key):
        raise RuleError(
            "PAGE-4", f"the page is not signed by the key in its header ({header.key[:8]}…)"
        )
    return header


def _verify_item(value: Any, digest: str, author: str, erased: bool) -> Item | RuleError | None:
    if value is None and erased:
        return None
    if value is None:
        raise RuleError(
            "PAGE-7", "an item is missing from the page, but its author has not declared it erased"
        )
    data = canonical.encode_unchecked(value)
    if item_hash(data) != digest:
        raise RuleError("PAGE-8", "an item does not match its hash in the page header")
    try:
        return parse_item(value, data, digest, author)
    except RuleError as error:
        return error


@record
class EquivocationProof:
    """Proof that one key signed two different pages with the same sequence number and recipient.

    `first` and `second` are the canonical bytes of those pages without their items.
    """

    stream: Stream
    seq: int
    first: bytes
    second: bytes


def strip_items(envelope: Envelope) -> bytes:
    """Encode a page without its messages; the rest suffices to prove what its author signed."""
    signatures = [{"key": key, "sig": sig} for key, sig in envelope.signatures]
    return canonical.encode_unchecked({"signatures": signatures, "signed": envelope.signed})


def prove_equivocation(first: bytes, second: bytes, network: str) -> EquivocationProof:
    """Verify that an author signed two different pages for the same position in one sequence.

    The proof relies only on the two signatures, so any peer can check it.

    Args:
        first: A page without its items.
        second: Another page without its items.
        network: The network id.

    Raises:
        RuleError: A page is invalid, or the pages do not conflict (PAGE-9).
    """
    envelopes = [parse_envelope(data, (TYPE,), limits.page_bytes_max) for data in (first, second)]
    first_header, second_header = (verify_header(envelope, network) for envelope in envelopes)
    if (get_stream(first_header), first_header.seq) != (
        get_stream(second_header),
        second_header.seq,
    ):
        raise RuleError(
            "PAGE-9",
            "the two pages do not prove a conflict: they differ in page number or sequence",
        )
    if envelopes[0].hash == envelopes[1].hash:
        raise RuleError("PAGE-9", "the two pages are identical, so they do not prove a conflict")
    if envelopes[0].hash > envelopes[1].hash:
        first, second = second, first  # Sort them, so that every peer builds the same proof.
    return EquivocationProof(get_stream(first_header), first_header.seq, first, second)
