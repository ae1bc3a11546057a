"""Opening steward documents: the one check of what stewards signed, on bytes, in visible order.

A steward document is an envelope with a `head` beside `signed`: the stewards' signed head of this
very document (`Head`), so that it can be copied into heartbeats. Both carry the
signatures of the same stewards; `soma_protocol.governance.trust` says whether those are enough. A
document that too few have signed yet is a part (`open_part`), and parts of one document are put
together (`joined`).

Not here: which of several valid documents is in force (`soma_protocol.governance.effective`).

The marker of a network, `NETWORK.json`, is root version 1 as signed, and the cluster as a hint. It
is not signed as a whole: the digest of the root is the network's id, and a signed roster must
confirm the cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    HEAD,
    ROOT,
    Charter,
    Delegation,
    DocumentHead,
    Revocation,
    Root,
    Roster,
)
from soma_protocol.governance.trust import (
    BODY_TYPES,
    SIGNING_RULES,
    STOP_ACTIONS,
    StewardBody,
    Trust,
    build_root_trust,
    document_type_for_action,
    find_authorization_error,
    get_document_action,
    get_document_scope,
)
from soma_protocol.records import record
from soma_protocol.signing import (
    Envelope,
    Signer,
    parse_decoded_envelope,
    parse_envelope,
    pre_auth_encode,
    sign_envelope,
)
from soma_protocol.wire import ClusterName

_NON_ROOT_TYPES = tuple(type_ for type_ in BODY_TYPES if type_ != ROOT)


@record
class StewardDocument:
    """A verified steward document; `number` is its version, 0 for an order or a revocation."""

    type: str
    scope: str
    number: int
    digest: str
    keys: frozenset[str]
    body: StewardBody
    head: dict[str, Any]
    data: bytes


def sign_document(body: StewardBody, network: str, *signers: Signer) -> bytes:
    """Sign a document and its head with stewards' keys; `network` is empty for a first root."""
    value = wire.dump(body)
    digest = canonical.sha256_hex(pre_auth_encode(body.type, canonical.encode(value)))
    head = DocumentHead(
        network=network or digest,
        of=body.type,
        scope=get_document_scope(body),
        number=getattr(body, "version", 0),
        hash=digest,
    )
    signed_head = canonical.decode(sign_envelope(HEAD, wire.dump(head), signers))
    data = sign_envelope(body.type, value, signers, rest={"head": signed_head})
    if len(data) > limits.steward_bytes_max:
        raise ValueError(f"document of {len(data)} bytes; {limits.steward_bytes_max} are allowed")
    return data


@memoized
def verify_first_root(data: bytes, network: str | None = None) -> StewardDocument:
    """Root version 1: it verifies under its own keys, and its digest is the network's id.

    `network` is the pinned id; None accepts any (first use). RuleError ROOT-1 to ROOT-3, ROOT-6,
    ROOT-10, AUTH-4 to AUTH-6.
    """
    return _verify_first_root(data, _parse_steward_envelope(data, (ROOT,)), network)


def _verify_first_root(data: bytes, envelope: Envelope, network: str | None) -> StewardDocument:
    root = wire.validate(Root, envelope.body, "ROOT-1")
    if network is not None and envelope.digest != network:
        raise RuleError("ROOT-2", f"another root ({envelope.digest[:8]}…) than the pinned one")
    if (root.version, root.network, root.prev) != (1, "", None):
        raise RuleError("ROOT-3", "the first root has version 1 and names no network and no prev")
    _check_consistency(root)
    keys = _signing_keys(envelope)
    own = build_root_trust(envelope.digest, root, envelope.digest)
    for key in sorted(keys):
        if not own.may_sign("root", "*", key):
            raise RuleError("AUTH-4", f"{key[:8]}… signed it, whom it does not name for that")
    if own.find_grant("root", "*", keys) is None:
        raise RuleError("ROOT-10", "too few of the stewards that it names signed it")
    return _verify_signatures_and_head(data, envelope, root, keys, envelope.digest)


@memoized
def verify_document(data: bytes, trust: Trust) -> StewardDocument:
    """Any document that holds under `trust`: the first root, the next one, or one of another type.

    Raises RuleError as `open_root`, `open_next_root` and `open_steward_document` do.
    """
    envelope = _parse_steward_envelope(data, tuple(BODY_TYPES))
    if envelope.type != ROOT:
        return _verify_non_root(data, envelope, trust)
    if envelope.signed.get("version") == 1:
        return _verify_first_root(data, envelope, trust.network)
    return _verify_next_root(data, envelope, trust)


@memoized
def verify_next_root(data: bytes, trust: Trust) -> StewardDocument:
    """The root that follows the one of `trust`: both root roles signed it, each to its threshold.

    Raises RuleError: ENV-*, ROOT-1, AUTH-2, ROOT-6 to ROOT-10, AUTH-4 to AUTH-6.
    """
    return _verify_next_root(data, _parse_steward_envelope(data, (ROOT,)), trust)


def _verify_next_root(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    part = _verify_partial(data, envelope, trust)
    root = part.body
    assert isinstance(root, Root)
    if trust.find_grant("root", "*", part.keys) is None:
        raise RuleError("ROOT-9", f"too few stewards of root {trust.root.version} signed it")
    if (
        build_root_trust(trust.network, root, part.digest).find_grant("root", "*", part.keys)
        is None
    ):
        raise RuleError("ROOT-10", "too few of the stewards that it names signed it")
    return part


@memoized
def verify_non_root_document(data: bytes, trust: Trust) -> StewardDocument:
    """A document of another type than a root, which `trust` lets its signers sign together.

    Raises RuleError: ENV-* for the envelope, AUTH-1 to AUTH-6, AUTH-12, AUTH-14 to AUTH-16 here;
    ROOT-11 where the root has ended, under which stewards can still stop peers.
    """
    return _verify_non_root(data, _parse_steward_envelope(data, _NON_ROOT_TYPES), trust)


def _verify_non_root(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    document = _verify_partial(data, envelope, trust)
    body = document.body
    if trust.expired and get_document_action(body) not in STOP_ACTIONS:
        raise RuleError("ROOT-11", "the root has ended; its stewards have to sign the next one")
    if (error := find_authorization_error(body, document.scope, document.keys, trust)) is not None:
        raise error
    return document


@memoized
def verify_partial_document(data: bytes, trust: Trust) -> StewardDocument:
    """A document that some of those who may have signed, perhaps not yet enough of them.

    Raises RuleError: ENV-*, ROOT-1, ROOT-6 to ROOT-8 for a root; AUTH-1 to AUTH-6, AUTH-12.
    """
    return _verify_partial(data, _parse_steward_envelope(data, tuple(BODY_TYPES)), trust)


def _parse_steward_envelope(data: bytes, types: tuple[str, ...]) -> Envelope:
    return parse_envelope(data, types, limits.steward_bytes_max, rest=("head",))


def _verify_partial(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    rule = "ROOT-1" if envelope.type == ROOT else "AUTH-1"
    body = wire.validate(BODY_TYPES[envelope.type], envelope.body, rule)
    if body.network != trust.network:
        raise RuleError("AUTH-2", f"document of another network ({body.network[:8]}…)")
    _check_version_chain(body, trust)
    _check_consistency(body)
    scope = get_document_scope(body)
    keys = _signing_keys(envelope)
    act = get_document_action(body)
    others = [key for key in sorted(keys) if not trust.may_sign(act, scope, key)]
    if others and isinstance(body, Root):
        own = build_root_trust(trust.network, body, "")
        others = [key for key in others if not own.may_sign(act, scope, key)]
    if others:
        raise RuleError("AUTH-4", f"{others[0][:8]}… signed it, who has no authority over {scope}")
    return _verify_signatures_and_head(data, envelope, body, keys, trust.network)


def _check_version_chain(body: StewardBody, trust: Trust) -> None:
    if isinstance(body, Root):
        if body.version != trust.root.version + 1:
            follows = f"root version {body.version} does not follow {trust.root.version}"
            raise RuleError("ROOT-7", follows)
        if body.prev != trust.digest:
            raise RuleError("ROOT-8", "its prev is not the root that is in force")
    elif isinstance(body, Charter | Roster | Delegation) and (
        (body.prev is None) != (body.version == 1)
    ):
        raise RuleError("AUTH-3", "prev is null exactly in version 1")


def _check_consistency(body: StewardBody) -> None:
    rule = "ROOT-6" if isinstance(body, Root) else "AUTH-12"
    if not isinstance(body, Revocation) and (fault := body.find_inconsistency()):
        raise RuleError(rule, fault)


def _verify_signatures_and_head(
    data: bytes, envelope: Envelope, body: StewardBody, keys: frozenset[str], network: str
) -> StewardDocument:
    """Every signature is checked, each once, and the head's, which is of the same keys."""
    if not envelope.all_signatures_valid():
        raise RuleError("AUTH-5", "a steward's signature does not verify")
    head = envelope.rest.get("head")
    scope = get_document_scope(body)
    digest = envelope.digest
    if len(canonical.encode_unchecked(head)) > limits.document_bytes_max:
        raise RuleError("ENV-1", "its head is too large for anybody to copy")
    opened, signers = _verify_head_signatures(parse_decoded_envelope(head, (HEAD,)))
    number = getattr(body, "version", 0)
    said = (opened.network, opened.of, opened.scope, opened.number, opened.hash, signers)
    if said != (network, envelope.type, scope, number, digest, keys):
        raise RuleError("AUTH-6", "its signed head is that of another document or steward")
    assert isinstance(head, dict)
    return StewardDocument(envelope.type, scope, number, digest, keys, body, head, data)


class MissingSignatures(NamedTuple):
    """How many more signatures a document needs, and whose it can be."""

    more: int
    names: frozenset[str]


def find_missing_signatures(document: StewardDocument, trust: Trust) -> MissingSignatures:
    """What a document that was opened as a part lacks; a root needs two thresholds."""
    act = get_document_action(document.body)
    scope = document.scope
    keys = document.keys
    old, names = trust.count_missing_signatures(act, scope, keys)
    if isinstance(document.body, Root):
        own = build_root_trust(trust.network, document.body, document.digest)
        new, others = own.count_missing_signatures(act, scope, keys)
        both = [some for number, some in ((old, names), (new, others)) if number]
        return MissingSignatures(max(old, new), frozenset().union(*both))
    return MissingSignatures(old, names)


def merge_partial_documents(parts: Sequence[StewardDocument]) -> bytes:
    """The bytes of a document with the signatures of all its parts; ValueError if they are of two.

    The parts were opened: each signature verifies.
    """
    if len({part.digest for part in parts}) != 1:
        raise ValueError("these are parts of different documents")
    values = [canonical.decode(part.data) for part in parts]
    whole = values[0]
    whole["signatures"] = _merge_signatures([value["signatures"] for value in values])
    whole["head"]["signatures"] = _merge_signatures(
        [value["head"]["signatures"] for value in values]
    )
    return canonical.encode(whole)


def split_by_signer(document: StewardDocument, trust: Trust) -> list[StewardDocument]:
    """One part for each signature of a document that was opened under `trust`."""
    found = []
    for key in sorted(document.keys):
        value = canonical.decode(document.data)
        for signed in (value, value["head"]):
            signed["signatures"] = [one for one in signed["signatures"] if one["key"] == key]
        found.append(verify_partial_document(canonical.encode(value), trust))
    return found


def _merge_signatures(signature_lists: Sequence[list[dict[str, str]]]) -> list[dict[str, str]]:
    by_key = {entry["key"]: entry for entries in signature_lists for entry in entries}
    return [by_key[key] for key in sorted(by_key)]


def _signing_keys(envelope: Envelope) -> frozenset[str]:
    return frozenset(key for key, _ in envelope.signatures)


@memoized
def verify_head(data: bytes, trust: Trust) -> DocumentHead:
    """A signed head, under the authority for the document that it names; HEAD-1, HEAD-2."""
    head, keys = _verify_head_signatures(parse_envelope(data, (HEAD,), limits.document_bytes_max))
    acts = [act for act in SIGNING_RULES if document_type_for_action(act) == head.of]
    if head.network != trust.network or not any(
        trust.find_grant(act, head.scope, keys) for act in acts
    ):
        raise RuleError("HEAD-2", "not signed by stewards with authority over what it names")
    return head


def _verify_head_signatures(envelope: Envelope) -> tuple[DocumentHead, frozenset[str]]:
    """A head and its signers, each signature verified."""
    head = wire.validate(DocumentHead, envelope.body, "HEAD-1")
    keys = _signing_keys(envelope)
    if not envelope.all_signatures_valid():
        raise RuleError("HEAD-2", "a steward's signature does not verify")
    return head, keys


def has_unknown_fields(document: StewardDocument) -> bool:
    """Whether a document has members that this version does not know.

    Signing a new version over it would silently drop them.
    """
    return _has_unknown_fields(canonical.decode(document.data)["signed"], wire.dump(document.body))


def _has_unknown_fields(received: Any, understood: Any) -> bool:
    if isinstance(received, dict):
        return any(
            name not in understood or _has_unknown_fields(value, understood[name])
            for name, value in received.items()
            if value is not None
        )
    if isinstance(received, list):
        return any(
            _has_unknown_fields(one, other) for one, other in zip(received, understood, strict=True)
        )
    return False


@record(kw_only=True)
class NetworkMarker:
    """What NETWORK.json says; `root` is the whole signed document."""

    cluster: ClusterName
    root: dict[str, Any]


def build_marker(cluster: str, root: bytes) -> bytes:
    """The marker of a network with this first root."""
    return canonical.encode({"cluster": cluster, "root": canonical.decode(root)})


@memoized
def verify_marker(data: bytes, network: str | None) -> tuple[str, StewardDocument]:
    """(cluster, root version 1); RuleError ROOT-4 for its form, ROOT-* and ENV-* for the root."""
    canonical.decode(data)
    marker = wire.validate(NetworkMarker, data, "ROOT-4")
    return marker.cluster, verify_first_root(canonical.encode(marker.root), network)
