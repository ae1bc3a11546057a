"""Verify the bytes of network markers, steward documents and signed document heads.

This module loads the validator, so ticks import it only when there is something new to verify.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from peer.home.effective_documents import parse_stored_body
from peer.home.storage.governance.documents import StoredDocument
from peer.home.storage.paths import START_AGAIN_REMEDY
from peer.trust.governance.quotas import UNVERSIONED_TYPES
from soma_protocol import canonical
from soma_protocol.errors import RuleError, WrongShareError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import DocumentHead, Root
from soma_protocol.governance.trust import BODY_TYPES, Trust, build_root_trust
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.signing import parse_envelope
from soma_registry import layout


def refuse_old_marker(data: bytes) -> None:
    """Raise `WrongShareError` if `NETWORK.json` has the format of version 0.3 or older."""
    if b'"of":"soma/root/1"' in data:
        raise WrongShareError(
            "the shared folder is from version 0.3 or older, and was left unchanged",
            START_AGAIN_REMEDY,
        )


def verify_network_marker(
    data: bytes, network: str | None, cluster: str | None = None
) -> tuple[str, StewardDocument]:
    """Verify `NETWORK.json`, and return its cluster name and first root document.

    Args:
        data: The content of the marker file.
        network: The expected network id, or None to accept any network.
        cluster: The expected cluster, or None to accept any cluster.

    Raises:
        WrongShareError: The marker is invalid or belongs to another network or cluster.
    """
    if network is None:  # A forged marker must not tell a member to give up its network.
        refuse_old_marker(data)
    try:
        marker = verify.verify_marker(data, network)
        if cluster not in (None, marker[0]):
            raise RuleError(
                "ROOT-5", f"the shared folder belongs to cluster {marker[0]}, not {cluster}"
            )
        return marker
    except RuleError as error:
        raise WrongShareError(
            f"NETWORK.json does not belong to this network ({error})",
            "check the path, and ask a steward for the root fingerprint",
        ) from error


def verify_document_at(data: bytes, path: str, trust: Trust) -> StewardDocument:
    """Verify a steward document and check that it is stored under its canonical path.

    Args:
        data: The content of the file.
        path: The file's path in the shared folder.
        trust: The stewards' current signing permissions.

    Raises:
        RuleError: The document is invalid, or its path is wrong (AUTH-13).
    """
    document = verify.verify_document(data, trust)
    expected_path = layout.document_path(document.type, document.number, document.hash)
    if path != expected_path:
        raise RuleError("AUTH-13", f"the file is a duplicate of {expected_path} under another name")
    return document


def is_obsolete_file(data: bytes, path: str, trust: Trust) -> bool:
    """Return whether the path of a void file can never hold a valid document.

    The path of a versioned document has too little of the digest to be sure of that.

    Args:
        data: The content of a file that violates AUTH-28.
        path: The file's path in the shared folder.
        trust: The stewards' current signing permissions.
    """
    envelope = parse_envelope(data, tuple(BODY_TYPES), len(data), rest=("head",))
    return (
        envelope.type in UNVERSIONED_TYPES
        and (envelope.signed.get("generation") or 0) < (trust.root.generation or 0)
        and path == layout.document_path(envelope.type, 0, envelope.hash)
    )


def verify_announced_head(value: dict[str, Any], trust: Trust) -> DocumentHead:
    """Verify a heartbeat's steward-signed proof (head) that a steward document exists.

    Raises:
        RuleError: The head is malformed or not signed by an authorized steward.
    """
    return verify.verify_head(canonical.encode(value), trust)


def is_head_valid(data: bytes, trust: Trust) -> bool:
    """Return whether currently authorized stewards signed this reference (head) to a document."""
    try:
        verify.verify_head(data, trust)
    except RuleError:
        return False
    return True


def is_document_valid(data: bytes, path: str, trust: Trust) -> bool:
    """Return whether a steward document verifies and is stored under its canonical path.

    Args:
        data: The content of the file.
        path: The file's path in the shared folder.
        trust: The stewards' current signing permissions.
    """
    try:
        verify_document_at(data, path, trust)
    except RuleError:
        return False
    return True


def has_same_signed_content(first: bytes, second: bytes) -> bool:
    """Return whether two document files have the same content, ignoring their signatures."""
    try:
        signed = [canonical.decode(data)["signed"] for data in (first, second)]
    except RuleError, KeyError, TypeError:
        return False
    return bool(signed[0] == signed[1])


def find_conflicting_root(
    data: bytes, chain: Sequence[tuple[str, StoredDocument | None]]
) -> StewardDocument | None:
    """Return the root in `data` if it validly forks the known chain of roots, or None.

    Args:
        data: The content of a root document that is not part of the chain.
        chain: The digest and stored copy of each known root, oldest first.
    """
    for (digest, stored), (successor_digest, _) in pairwise(chain):
        if stored is None:
            continue
        trust = build_root_trust(chain[0][0], parse_stored_body(Root, stored.data), digest)
        try:
            candidate = verify.verify_next_root(data, trust)
        except RuleError:
            continue
        if candidate.hash != successor_digest:
            return candidate
    return None
