"""Sign and verify steward documents. All checks are here, in the order in which they run.

A steward document is an envelope with an additional `head`: a separately signed `DocumentHead` that
peers copy into heartbeats. One steward signs both, and `trust` decides whether that steward may.
Only a root can have several signatures, because a change of keys needs the old and the new one.
`effective` decides which of several valid documents applies.

The network marker, `NETWORK.json`, holds the signed first root and the cluster name as a hint. The
marker itself is unsigned: the root's digest is the network id, and a signed roster must confirm the
cluster.
"""

from __future__ import annotations

from typing import Any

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
from soma_protocol.governance.texts import TextBody, remove_texts
from soma_protocol.governance.trust import (
    BODY_TYPES,
    SIGNING_ROLES,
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

# A genuine root that violates one of these rules uses a feature that version 0.4 had.
UNSUPPORTED_ROOT_RULES = ("AUTH-16", "AUTH-29")


@record
class StewardDocument:
    """A steward document whose signatures have been verified.

    Attributes:
        number: Its version, or 0 if it is unversioned.
        keys: The public keys that signed it.
        body: Its parsed content.
        head: Its signed head, as decoded JSON.
        data: Its complete encoded form.
    """

    type: str
    scope: str
    number: int
    hash: str
    keys: frozenset[str]
    body: StewardBody
    head: dict[str, Any]
    data: bytes


def _get_signed_form(body: StewardBody) -> StewardBody:
    """Return a body without the texts that were added by decrypting it."""
    return remove_texts(body) if isinstance(body, TextBody) and body.encrypted else body


def sign_document(body: StewardBody, network: str, *signers: Signer) -> bytes:
    """Sign a steward document and return it encoded.

    The result includes its head, a short signed reference by which peers announce the document.

    Args:
        body: The content of the document.
        network: The network id, or "" for the first root.
        *signers: The stewards' keys.

    Raises:
        ValueError: The document is too large.
    """
    fields = wire.dump(_get_signed_form(body))
    digest = canonical.sha256_hex(pre_auth_encode(body.type, canonical.encode(fields)))
    head = DocumentHead(
        network=network or digest,
        generation=body.generation,
        document_type=body.type,
        scope=get_document_scope(body),
        number=getattr(body, "version", 0),
        hash=digest,
    )
    signed_head = canonical.decode(sign_envelope(HEAD, wire.dump(head), signers))
    data = sign_envelope(body.type, fields, signers, rest={"head": signed_head})
    if len(data) > limits.steward_bytes_max:
        raise ValueError(
            f"the document has {len(data)} bytes; the limit is {limits.steward_bytes_max}"
        )
    return data


@memoized
def verify_first_root(data: bytes, network: str | None = None) -> StewardDocument:
    """Verify root version 1 against its own keys. Its digest is the network id.

    Args:
        data: The encoded root.
        network: The pinned network id, or None to trust any root on first use.

    Raises:
        RuleError: ROOT-1 to ROOT-3, ROOT-6, AUTH-4 to AUTH-6, or AUTH-16.
    """
    return _verify_first_root(data, _parse_steward_envelope(data, (ROOT,)), network)


def _verify_first_root(data: bytes, envelope: Envelope, network: str | None) -> StewardDocument:
    root = wire.validate(Root, envelope.body, "ROOT-1")
    if network is not None and envelope.hash != network:
        raise RuleError(
            "ROOT-2",
            f"the root ({envelope.hash[:8]}…) differs from the pinned one that this peer trusts",
        )
    if (root.version, root.network, root.prev) != (1, "", None):
        raise RuleError(
            "ROOT-3", "the first root must have version 1 and no `network` or `prev` field"
        )
    _check_consistency(root)
    _check_single_signer(root, keys := _signing_keys(envelope))
    root_trust = build_root_trust(envelope.hash, root, envelope.hash)
    for key in sorted(keys):
        if not root_trust.may_sign("root", "*", key):
            raise RuleError(
                "AUTH-4",
                f"the root is signed by key {key[:8]}…, which it does not authorize to sign roots",
            )
    return _verify_signatures_and_head(data, envelope, root, keys, envelope.hash)


@memoized
def verify_document(data: bytes, trust: Trust) -> StewardDocument:
    """Verify a steward document of any type, including its signers' authority.

    Raises:
        RuleError: As in `verify_first_root` and `verify_next_root` for a root. For other types
            ENV-*, AUTH-1 to AUTH-6, AUTH-12, AUTH-14 to AUTH-16, or ROOT-11 if the root has expired
            and the document is not a halt or pause.
    """
    envelope = _parse_steward_envelope(data, tuple(BODY_TYPES))
    if envelope.type != ROOT:
        return _verify_non_root(data, envelope, trust)
    if envelope.signed.get("version") == 1:
        return _verify_first_root(data, envelope, trust.network)
    return _verify_next_root(data, envelope, trust)


@memoized
def verify_next_root(data: bytes, trust: Trust) -> StewardDocument:
    """Verify a root rotation, which a root key of both the old and the new root must have signed.

    Raises:
        RuleError: ENV-*, ROOT-1, ROOT-6 to ROOT-10, AUTH-2, AUTH-4 to AUTH-6, AUTH-16 or AUTH-29.
    """
    return _verify_next_root(data, _parse_steward_envelope(data, (ROOT,)), trust)


def _verify_next_root(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    document = _verify_signed(data, envelope, trust)
    root = document.body
    assert isinstance(root, Root)
    if trust.find_grant("root", "*", document.keys) is None:
        raise RuleError(
            "ROOT-9", f"no root key of version {trust.root.version} has signed the new root"
        )
    _check_single_signer(root, document.keys)
    if (
        build_root_trust(trust.network, root, document.hash).find_grant("root", "*", document.keys)
        is None
    ):
        raise RuleError("ROOT-10", "none of its own root keys has signed the new root")
    if root.keep and root.generation:
        raise RuleError(
            "AUTH-29", "the root keeps documents after a reset, which is no longer supported"
        )
    return document


def _verify_non_root(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    document = _verify_signed(data, envelope, trust)
    body = document.body
    _check_single_signer(body, document.keys)
    if trust.expired and get_document_action(body) not in STOP_ACTIONS:
        raise RuleError("ROOT-11", "the root has expired; its stewards must sign a new one")
    signers = trust.resolve_signers(document.hash, document.keys)
    if (error := find_authorization_error(body, document.scope, signers, trust)) is not None:
        raise error
    return document


def _parse_steward_envelope(data: bytes, types: tuple[str, ...]) -> Envelope:
    return parse_envelope(data, types, limits.steward_bytes_max, rest=("head",))


def _verify_signed(data: bytes, envelope: Envelope, trust: Trust) -> StewardDocument:
    """Run the checks that later roots share with the other documents."""
    rule = "ROOT-1" if envelope.type == ROOT else "AUTH-1"
    body = wire.validate(BODY_TYPES[envelope.type], envelope.body, rule)
    if body.network != trust.network:
        raise RuleError("AUTH-2", f"the document belongs to another network ({body.network[:8]}…)")
    _check_version_chain(body, trust)
    _check_consistency(body)
    scope = get_document_scope(body)
    keys = _signing_keys(envelope)
    if trust.is_void(body):
        raise RuleError("AUTH-28", "a reset voided the document, or its reset is not in effect")
    action = get_document_action(body)
    unauthorized = [key for key in sorted(keys) if not trust.may_sign(action, scope, key)]
    if unauthorized and isinstance(body, Root):
        new_keys = {
            key
            for role in body.roles
            if (role.role, role.scope) == ("root", "*")
            for key in role.keys
        }
        unauthorized = [key for key in unauthorized if key not in new_keys]
    if unauthorized and trust.resolve_signers(envelope.hash, keys) == keys:
        raise RuleError(
            "AUTH-4", f"signed by key {unauthorized[0][:8]}…, which has no authority over {scope}"
        )
    return _verify_signatures_and_head(data, envelope, body, keys, trust.network)


def _check_version_chain(body: StewardBody, trust: Trust) -> None:
    if isinstance(body, Root):
        if body.version != trust.root.version + 1:
            reason = f"root version {body.version} does not follow version {trust.root.version}"
            raise RuleError("ROOT-7", reason)
        if body.prev != trust.hash:
            raise RuleError(
                "ROOT-8", "the new root does not name the current root as its predecessor (`prev`)"
            )
        if (body.generation or 0) < (trust.root.generation or 0):
            raise RuleError("ROOT-13", "the new root would undo a reset")
    elif isinstance(body, Charter | Roster | Delegation) and (
        (body.prev is None) != (body.version == 1)
    ):
        raise RuleError(
            "AUTH-3",
            "the link to the previous version (`prev`) must be null in version 1 and set in "
            "later versions",
        )


def _check_consistency(body: StewardBody) -> None:
    rule = "ROOT-6" if isinstance(body, Root) else "AUTH-12"
    if not isinstance(body, Revocation) and (reason := body.find_inconsistency()):
        raise RuleError(rule, reason)
    if isinstance(body, TextBody) and body.encrypted and body != remove_texts(body):
        raise RuleError("TEXT-1", "the document has both encrypted and plain texts")


def _check_single_signer(body: StewardBody, keys: frozenset[str]) -> None:
    """Refuse the signature thresholds and co-signed documents of version 0.4."""
    if isinstance(body, Root):
        is_joint = any(role.threshold > 1 for role in body.roles)
    else:
        is_joint = len(keys) > 1 or (isinstance(body, Delegation) and body.threshold > 1)
    if is_joint:
        raise RuleError(
            "AUTH-16", "the document has or requires several signers, which is no longer supported"
        )


def _verify_signatures_and_head(
    data: bytes, envelope: Envelope, body: StewardBody, keys: frozenset[str], network: str
) -> StewardDocument:
    """Verify each signature once, and check that the head matches the document and signers."""
    if not envelope.all_signatures_valid():
        raise RuleError("AUTH-5", "a steward's signature is invalid")
    head = envelope.rest.get("head")
    scope = get_document_scope(body)
    digest = envelope.hash
    if len(canonical.encode_unchecked(head)) > limits.document_bytes_max:
        raise RuleError(
            "ENV-1", "the signed summary (`head`) in this steward document exceeds the size limit"
        )
    parsed_head, signers = _verify_head_signatures(parse_decoded_envelope(head, (HEAD,)))
    number = getattr(body, "version", 0)
    claimed = (
        parsed_head.network,
        parsed_head.document_type,
        parsed_head.scope,
        parsed_head.number,
        parsed_head.hash,
        signers,
    )
    if claimed != (network, envelope.type, scope, number, digest, keys):
        raise RuleError(
            "AUTH-6",
            "the signed summary (`head`) belongs to a different document or has different signers",
        )
    assert isinstance(head, dict)
    return StewardDocument(envelope.type, scope, number, digest, keys, body, head, data)


def _signing_keys(envelope: Envelope) -> frozenset[str]:
    return frozenset(key for key, _ in envelope.signatures)


@memoized
def verify_head(data: bytes, trust: Trust) -> DocumentHead:
    """Verify a head (a signed proof that a document exists) and its signers' authority.

    Raises:
        RuleError: The head is malformed (HEAD-1) or is not properly signed (HEAD-2).
    """
    head, keys = _verify_head_signatures(parse_envelope(data, (HEAD,), limits.document_bytes_max))
    actions = [
        action for action in SIGNING_ROLES if document_type_for_action(action) == head.document_type
    ]
    keys = trust.resolve_signers(head.hash, keys)
    is_current = head.document_type == ROOT or head.generation == trust.root.generation
    is_authorized = is_current and any(
        trust.find_grant(action, head.scope, keys) for action in actions
    )
    if head.network != trust.network or not is_authorized:
        raise RuleError(
            "HEAD-2",
            "a document's summary (`head`) is not signed by stewards with authority over the "
            "document",
        )
    return head


def _verify_head_signatures(envelope: Envelope) -> tuple[DocumentHead, frozenset[str]]:
    """Parse a head, verify all its signatures, and return it with the signing keys."""
    head = wire.validate(DocumentHead, envelope.body, "HEAD-1")
    keys = _signing_keys(envelope)
    if not envelope.all_signatures_valid():
        raise RuleError(
            "HEAD-2", "a steward's signature on a document's summary (`head`) is invalid"
        )
    return head, keys


def has_unknown_fields(document: StewardDocument) -> bool:
    """Return whether a document has fields that this version of the software does not know.

    Signing a new version based on it would silently drop them.
    """
    received = canonical.decode(document.data)["signed"]
    received = received | {"pools": None, "votable": None}  # These ended with version 0.4.
    return _has_unknown_fields(received, wire.dump(_get_signed_form(document.body)))


def _has_unknown_fields(received: Any, understood: Any) -> bool:
    if isinstance(received, dict):
        return any(
            name not in understood or _has_unknown_fields(value, understood[name])
            for name, value in received.items()
            if value is not None
        )
    if isinstance(received, list):
        return any(
            _has_unknown_fields(element, parsed)
            for element, parsed in zip(received, understood, strict=True)
        )
    return False


@record(kw_only=True)
class NetworkMarker:
    """The content of `NETWORK.json`: the cluster name and the signed first root."""

    cluster: ClusterName
    root: dict[str, Any]


def build_marker(cluster: str, root: bytes) -> bytes:
    """Encode `NETWORK.json` from a cluster name and the signed first root."""
    return canonical.encode({"cluster": cluster, "root": canonical.decode(root)})


@memoized
def verify_marker(data: bytes, network: str | None) -> tuple[str, StewardDocument]:
    """Verify `NETWORK.json`, and return its cluster name and first root.

    Args:
        data: The content of the file.
        network: The pinned network id, or None to accept any.

    Raises:
        RuleError: The marker is malformed (ROOT-4), or its root is invalid (ROOT-*, ENV-*).
    """
    canonical.decode(data)
    marker = wire.validate(NetworkMarker, data, "ROOT-4")
    return marker.cluster, verify_first_root(canonical.encode(marker.root), network)
