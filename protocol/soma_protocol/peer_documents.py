"""The documents that a peer signs about itself: its card, heartbeat and receipts.

    Card        a request to join, which proves possession of a key; a steward admits it
    Heartbeat   the peer's status after each tick
    Receipt     the pages received from one author; only a receipt ends redelivery

Each type has three rules under its prefix (CARD, HB, RCPT): 1, it matches its schema; 2, its
network, author and similar fields match its location; 3, it is signed once, by the key that it
names. The caller checks that key against the roster. Heartbeats and receipts are overwritten in
place and may be read stale, so they are numbered.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, Final, Literal, Protocol

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.records import field_names, record, replace
from soma_protocol.signing import (
    Envelope,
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
    Between,
    Ciphertext,
    ClusterName,
    Count,
    Epoch,
    Epochs,
    ExtraFields,
    Hash,
    ItemId,
    Key,
    Line,
    Millis,
    NetworkId,
    PeerName,
    Seq,
    SessionName,
    Signature,
    Topics,
    Word,
)


class PeerDocument(Protocol):
    """The common fields of a peer's signed join requests (cards), heartbeats and receipts."""

    @property
    def type(self) -> str:
        """The wire type of the document, such as `soma/card/1`."""

    @property
    def key(self) -> str:
        """The public key that signs the document."""


def sign_peer_document(document: PeerDocument, signer: Signer) -> bytes:
    """Sign and encode a join request, heartbeat or receipt; raise ValueError if too large."""
    data = sign_envelope(document.type, wire.dump(document), [signer])
    if len(data) > limits.document_bytes_max:
        raise ValueError(
            f"the document has {len(data)} bytes; the limit is {limits.document_bytes_max}"
        )
    return data


def verify_peer_document[T: PeerDocument](
    data: bytes,
    type_: str,
    document_class: type[T],
    rule_prefix: str,
    expected: Mapping[str, str],
    max_bytes: int = limits.document_bytes_max,
) -> T:
    """Parse a join request, heartbeat or receipt, and verify that the key it names signed it.

    Args:
        data: The encoded document.
        type_: The expected wire type.
        document_class: The record class to parse it into.
        rule_prefix: The prefix of the rule ids in errors, such as `HB`.
        expected: The values that specific fields must have.
        max_bytes: The size limit of the document.

    Raises:
        RuleError: ENV-*, or rule 1, 2 or 3 of the prefix.
    """
    envelope = parse_envelope(data, (type_,), max_bytes)
    return _verify_envelope(envelope, document_class, rule_prefix, expected)


def _verify_envelope[T: PeerDocument](
    envelope: Envelope, document_class: type[T], rule_prefix: str, expected: Mapping[str, str]
) -> T:
    document = wire.validate(document_class, envelope.body, f"{rule_prefix}-1")
    for name, value in expected.items():
        if (actual := getattr(document, name)) != value:
            raise RuleError(
                f"{rule_prefix}-2", f"the document's {name} is {actual}, expected {value}"
            )
    if len(envelope.signatures) != 1 or not envelope.is_signed_by(document.key):
        raise RuleError(
            f"{rule_prefix}-3",
            f"the document is not signed by the key that it names ({document.key[:8]}…)",
        )
    return document


CARD: Final = "soma/card/1"
SUCCESSION: Final = "soma/succession/1"
HOSTING: Final = "soma/hosting/1"


@record(kw_only=True)
class KeySuccession:
    """A peer's previous key, and that key's signature that authorizes the rotation to a new one."""

    key: Key
    sig: Signature


@record(kw_only=True)
class HostEndorsement:
    """The member that hosts an agent, and its signature that vouches for the agent's key."""

    name: PeerName
    sig: Signature


@record(kw_only=True)
class Card:
    """A peer's signed request to join a cluster under a name, or to rotate its key.

    Attributes:
        capabilities: Free-form tags that describe the peer.
        succession: In a key rotation, the old key's authorization of the new one.
        encryption: The X25519 public key for encrypting messages to the peer.
        compromised: True if the previous key may have been stolen (CARD-5).
        host: Set if the peer asks to join as an agent (CARD-6).
        predecessor: For an agent that moves, the latest key of its name (HOSTED-11).
        is_spare: True if the key is to be the spare one of an agent, and `host` its standby.
    """

    type: Literal["soma/card/1"] = CARD
    network: NetworkId
    name: PeerName
    cluster: ClusterName
    key: Key
    at: Millis
    capabilities: Annotated[tuple[Word, ...], AtMost(limits.capabilities_max)] = ()
    succession: KeySuccession | None = None
    encryption: Key | None = None
    compromised: bool | None = None
    host: HostEndorsement | None = None
    predecessor: Key | None = None
    is_spare: bool | None = None


def endorse_agent(card: Card, host_name: str, host_signer: Signer) -> Card:
    """Add a member's signed statement that it hosts the peer of a card as an agent."""
    sig = canonical.encode_base64(host_signer.sign(_hosting_message(card, host_name)))
    return replace(card, host=HostEndorsement(name=host_name, sig=sig))


def is_endorsed_by_host(card: Card, host_key: str) -> bool:
    """Return whether a key has signed the statement that the card's `host` hosts its peer."""
    if card.host is None:
        return False
    try:
        key = canonical.decode_base64(host_key, limits.key_bytes)
        sig = canonical.decode_base64(card.host.sig, limits.signature_bytes)
    except RuleError:
        return False
    return verify_signature(key, _hosting_message(card, card.host.name), sig)


def _hosting_message(card: Card, host_name: str) -> bytes:
    fields = {
        "network": card.network,
        "name": card.name,
        "cluster": card.cluster,
        "key": card.key,
        "host": host_name,
    }
    return pre_auth_encode(HOSTING, canonical.encode(fields))


def sign_succession(card: Card, old_signer: Signer) -> Card:
    """Add the old key's signature to a request for a new key (card), to authorize the rotation."""
    sig = canonical.encode_base64(old_signer.sign(_succession_message(card, old_signer.key)))
    return replace(card, succession=KeySuccession(key=old_signer.key, sig=sig))


def find_predecessor_key(card: Card) -> str | None:
    """Return the old key that authorized the new key in a rotation request, or None (CARD-4)."""
    succession = card.succession
    if succession is None:
        return None
    try:
        old_key = canonical.decode_base64(succession.key, limits.key_bytes)
        sig = canonical.decode_base64(succession.sig, limits.signature_bytes)
    except RuleError:
        return None
    return (
        succession.key
        if verify_signature(old_key, _succession_message(card, succession.key), sig)
        else None
    )


def _succession_message(card: Card, old_key: str) -> bytes:
    fields = {
        "network": card.network,
        "name": card.name,
        "cluster": card.cluster,
        "key": old_key,
        "next": card.key,
    }
    return pre_auth_encode(SUCCESSION, canonical.encode(fields))


@memoized
def verify_card(data: bytes, network: str, name: str, cluster: str) -> Card:
    """Parse a card (a peer's request to join a cluster) and verify its self-signature.

    Args:
        data: The encoded card.
        network: The expected network id.
        name: The expected peer name.
        cluster: The expected cluster.

    Raises:
        RuleError: CARD-1 to CARD-3.
    """
    return verify_peer_document(
        data, CARD, Card, "CARD", {"network": network, "name": name, "cluster": cluster}
    )


HEARTBEAT: Final = "soma/heartbeat/1"
LIFECYCLES: Final = ("warm", "busy", "idle", "paused", "left")


@record(kw_only=True)
class FeedHead:
    """A heartbeat's reference to the newest page that its author has published to all peers.

    Other peers list the author's published pages (its feed) only when this changes.
    """

    epoch: Epoch
    seq: Seq
    hash: Hash
    floor: Seq = 1


@record(kw_only=True)
class AgentStatus:
    """A heartbeat's description of its author as an agent. Costs are in millionths of a dollar.

    Attributes:
        role: What its user has added it for.
        state: `idle`, `busy` or `paused`. Newer versions may use other words.
        reason: Why it is paused.
        work: Whom it is serving or waiting for. It quotes no message.
        task: The id of its newest open task.
        last_turn_at: The start of its latest turn.
        last_turn_cost: The cost of that turn, or None if it is unknown.
        daily_cost: The known cost of its last 24 hours.
        has_unknown_cost: Whether those have also had usage without a price.
        open_requests: The number of its requests that are neither done nor cancelled. This includes
            those that it has started, as long as they are unassigned.
        failed_requests: The number of those that have failed.
        waiting_messages: The number of messages that wait for a turn.
        open_questions: The number of questions to it that it has not settled.
        stalled_routines: The routines that cannot run, each with the reason.
        exports_insights: Whether its insights may cross links to other clusters.
        reads_linked_insights: Whether its turns get the insights of linked clusters.
        is_unconfined: Whether it runs without a sandbox.
        private_data: Each of its connections and folders as an ID, a space and a phrase. The ID
            changes with the address, which the phrase leaves out.
        people: The people who may ask it.
        lead: Whether its user has named it to plan their goals.
    """

    role: Line = ""
    state: Word
    reason: Line | None = None
    work: Line | None = None
    task: ItemId | None = None
    last_turn_at: Millis | None = None
    last_turn_cost: Count | None = None
    daily_cost: Count = 0
    has_unknown_cost: bool = False
    open_requests: Count = 0
    failed_requests: Count = 0
    waiting_messages: Count = 0
    open_questions: Count = 0
    stalled_routines: Line | None = None
    exports_insights: bool = True
    reads_linked_insights: bool = False
    is_unconfined: bool = False
    private_data: Annotated[tuple[Line, ...], AtMost(limits.private_data_max)] | None = None
    people: Annotated[tuple[PeerName, ...], AtMost(limits.named_people_max)] | None = None
    lead: bool = False


UsageCount = Annotated[int, Between(0, limits.usage_max)]
WrappedKeys = Annotated[
    tuple[tuple[PeerName, Ciphertext], ...], AtMost(limits.heartbeat_readers_max)
]
SpendingEntry = tuple[Millis, Count, UsageCount, UsageCount, UsageCount, UsageCount]


@record(kw_only=True)
class SpendingGroup:
    """The names under which a heartbeat reports some of its author's usage.

    Attributes:
        model: The engine, followed by a space and the model if that is known.
        project: The name of the client, or else of the tasks' repository.
        private: True if the project, the labels and the goal are withheld.
        agent: The author's agent that has added the tasks.
        worker: In the encrypted version, another user's peer that ran the tasks for the author.
    """

    model: Line
    project: Line | None = None
    labels: Topics | None = None
    private: bool | None = None
    agent: PeerName | None = None
    goal: Word | None = None
    worker: AddressText | None = None


@record(kw_only=True)
class Spending:
    """A heartbeat's report of the usage of the agents that have run on its author.

    Attributes:
        entries: Totals by period and group. Each has the time of its latest session, its group's
            position in `groups` from 1 (or 0 for none), the tokens, the cost in millionths of a
            dollar, the number of sessions, and the number of those that reported no cost.
        encrypted: A version with all names, for the other machines of the author's user (SPEND-3).
        wrapped_keys: The name of each such machine, with the key of `encrypted`.
    """

    groups: Annotated[tuple[SpendingGroup, ...], AtMost(limits.spending_groups_max)] = ()
    entries: Annotated[tuple[SpendingEntry, ...], AtMost(limits.spending_entries_max)] = ()
    encrypted: Ciphertext | None = None
    wrapped_keys: WrappedKeys | None = None


@record(kw_only=True)
class Heartbeat:
    """A peer's signed status, which it rewrites after each tick.

    Attributes:
        seq: The order of the heartbeats within one epoch.
        tick: The number of ticks run. A heartbeat written only to announce mail keeps the old
            value.
        next_tick_ms: The announced interval until the next tick.
        lifecycle: One of `LIFECYCLES`. Newer versions may use other words.
        resident: Whether a daemon runs the peer, so that a joiner can expect a prompt answer.
        lists_tasks: Whether the peer shows its tasks to its user's other machines (BOARD-1).
        feed: The newest page of the peer's feed.
        pending_recipients: The peers that have messages waiting in this peer's outbox.
        heads: Copies of the stewards' signed document heads.
        terms: The highest known term of each agent with a standby, if that is not 0.
        witnessed_header: The signed header of another peer's feed page, which others compare with
            their copy to detect equivocation.
        agent: The peer's role and state, if it is an agent.
        spending: The recent usage of the peer's agents.
        encrypted: On an encrypted network, the private fields (`soma_protocol.encrypted_fields`).
        wrapped_keys: From a pool worker, each reader's name with the key of `encrypted`.
        extra_fields: All other fields, by name. They are private, and `verify_heartbeat` leaves
            them as JSON for `validate_extra_fields`.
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
    next_tick_ms: Millis
    lifecycle: Word
    halted: bool = False
    resident: bool | None = None
    software: Line = ""
    lists_tasks: bool | None = None
    feed: FeedHead | None = None
    pending_recipients: Annotated[tuple[PeerName, ...], AtMost(limits.pending_recipients_max)] = ()
    heads: Annotated[tuple[dict[str, Any], ...], AtMost(limits.heads_max)] = ()
    terms: dict[PeerName, Seq] | None = None
    witnessed_header: dict[str, Any] | None = None
    agent: AgentStatus | None = None
    spending: Spending | None = None
    encrypted: Ciphertext | None = None
    wrapped_keys: WrappedKeys | None = None
    extra_fields: ExtraFields = None


_HEARTBEAT_FIELDS = frozenset(field_names(Heartbeat)) - {"extra_fields"}


def select_extra_fields(fields: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the fields of a decoded heartbeat that `Heartbeat` does not define, if it has any."""
    return {name: value for name, value in fields.items() if name not in _HEARTBEAT_FIELDS} or None


def validate_extra_fields(
    heartbeat: Heartbeat, find_type: Callable[[str], type[Any] | None]
) -> Heartbeat:
    """Return a heartbeat with its known extra fields as validated values, and without the others.

    Args:
        heartbeat: A verified heartbeat.
        find_type: Returns a record class that defines a field of the given name, or None.

    Raises:
        RuleError: A field does not match its type (HB-1).
    """
    if heartbeat.extra_fields is None:
        return heartbeat
    values = {}
    for name, value in heartbeat.extra_fields.items():
        if value is not None and (owner := find_type(name)):
            data = canonical.encode_unchecked({name: value})
            values[name] = getattr(wire.validate(owner, data, "HB-1"), name)
    return replace(heartbeat, extra_fields=values or None)


@memoized
def verify_heartbeat(data: bytes, network: str, author: str) -> Heartbeat:
    """Parse a heartbeat and verify its self-signature.

    Args:
        data: The encoded heartbeat.
        network: The expected network id.
        author: The expected author's full address.

    Raises:
        RuleError: HB-1 to HB-3.
    """
    envelope = parse_envelope(data, (HEARTBEAT,), limits.document_bytes_max)
    heartbeat = _verify_envelope(envelope, Heartbeat, "HB", {"network": network, "author": author})
    extra_fields = select_extra_fields(envelope.signed)
    if extra_fields == heartbeat.extra_fields:
        return heartbeat
    return replace(heartbeat, extra_fields=extra_fields)


RECEIPT: Final = "soma/receipt/1"
_PAGE_RULE_PATTERN = r"(CANON|CRYPT|ENV|ITEM|PAGE|POOL|SIG|STREAM)-[0-9]{1,3}"
_UNKNOWN_RULE = "unknown"
SeqRange = tuple[Seq, Seq]


@record(kw_only=True)
class RefusedPage:
    """A receipt's entry for a validly signed page that broke `rule`. It counts as received."""

    seq: Seq
    rule: Line


@record(kw_only=True)
class StreamReceipt:
    """A recipient's acknowledgement of which pages of one numbered sequence have arrived.

    Attributes:
        received: The highest sequence number up to which all pages have arrived.
        head: The digest of that page.
        processed: The highest sequence number up to which all pages have been processed.
        received_ranges: The inclusive ranges of pages received beyond a gap.
        refused: The pages that were rejected for breaking a rule.
        damaged: The pages that arrived corrupted and must be resent.
    """

    key: Key
    epoch: Epoch
    audience: Audience
    received: Count
    head: Hash | None = None
    processed: Count
    received_ranges: Annotated[tuple[SeqRange, ...], AtMost(limits.receipt_ranges_max)] = ()
    refused: Annotated[tuple[RefusedPage, ...], AtMost(limits.refused_max)] = ()
    damaged: Annotated[tuple[Seq, ...], AtMost(limits.damaged_max)] = ()

    def covers(self, seq: int) -> bool:
        """Return whether this receipt acknowledges page `seq`, so that it need not be resent."""
        return seq <= self.received or any(low <= seq <= high for low, high in self.received_ranges)


@record(kw_only=True)
class ProgressEvent:
    """A step in the handling of a message by its recipient's agent sessions.

    Attributes:
        event: The type, such as `woken` or `read`. A reader ignores types that it does not know.
        at: The time on the recipient's clock.
        session: The name of the session.
        reason: For `withheld`, the code of the reason why the session was not woken.
    """

    event: Word
    at: Millis
    session: SessionName | None = None
    reason: Word | None = None


@record(kw_only=True)
class MessageProgress:
    """A receipt's entry for the latest events of one direct message, oldest first."""

    item: ItemId
    events: Annotated[tuple[ProgressEvent, ...], AtMost(limits.progress_events_max)]


@record(kw_only=True)
class Receipt:
    """A recipient's signed acknowledgement of the pages that it received from one author.

    The author keeps the most advanced receipt that it has seen for each epoch of the recipient.

    Attributes:
        reader: The recipient's full address.
        reader_epoch: The recipient's current epoch.
        earlier_epochs: The recipient's ended epochs.
        seq: The sequence number of this receipt within `reader_epoch`.
        progress: The author's messages that the recipient's sessions handled most recently.
    """

    type: Literal["soma/receipt/1"] = RECEIPT
    network: NetworkId
    reader: AddressText
    key: Key
    reader_epoch: Epoch
    earlier_epochs: Epochs = ()
    seq: Seq
    at: Millis
    author: AddressText
    streams: Annotated[tuple[StreamReceipt, ...], AtMost(limits.receipt_streams_max)] = ()
    progress: (
        Annotated[tuple[MessageProgress, ...], AtMost(limits.progress_messages_max)] | None
    ) = None


@memoized
def verify_receipt(data: bytes, network: str, recipient: str, author: str) -> Receipt:
    """Parse a receipt and verify its self-signature and counters.

    Args:
        data: The encoded receipt.
        network: The expected network id.
        recipient: The full address of the peer that is expected to have signed it.
        author: The full address of the peer whose pages it acknowledges.

    Raises:
        RuleError: RCPT-1 to RCPT-3, or RCPT-14.
    """
    expected = {"network": network, "reader": recipient, "author": author}
    receipt = verify_peer_document(data, RECEIPT, Receipt, "RCPT", expected)
    for stream in receipt.streams:
        _check_stream_counters(stream)
    return replace(receipt, streams=tuple(map(_keep_rule_ids, receipt.streams)))


def _keep_rule_ids(stream: StreamReceipt) -> StreamReceipt:
    """Replace each `rule` that is no id of a rule for pages, because it is free text (RCPT-17)."""
    refused = tuple(
        page if re.fullmatch(_PAGE_RULE_PATTERN, page.rule) else replace(page, rule=_UNKNOWN_RULE)
        for page in stream.refused
    )
    return replace(stream, refused=refused) if refused else stream


def _check_stream_counters(stream: StreamReceipt) -> None:
    """Check that ranges ascend with gaps and that no unreceived page is processed (RCPT-14)."""
    last = stream.received
    for low, high in stream.received_ranges:
        if low <= last + 1 or high < low:
            raise RuleError(
                "RCPT-14",
                "the receipt's `received_ranges` must ascend, with gaps, and start above the "
                "page number in `received`",
            )
        last = high
    if stream.processed > stream.received:
        raise RuleError("RCPT-14", "the receipt reports more pages processed than received")


def to_ranges(
    numbers: Iterable[int], max_ranges: int = limits.receipt_ranges_max
) -> tuple[SeqRange, ...]:
    """Compress distinct ascending numbers into inclusive ranges, keeping the first `max_ranges`."""
    ranges: list[list[int]] = []
    for number in numbers:
        if ranges and number == ranges[-1][1] + 1:
            ranges[-1][1] = number
        else:
            ranges.append([number, number])
            if len(ranges) > max_ranges:
                break
    return tuple((low, high) for low, high in ranges[:max_ranges])
