"""Choose the chain of roots that a new peer or steward trusts (ROOT-12).

A thief with a replaced root key can sign a rival successor of an old root, and signatures cannot
tell the two apart. A fingerprint of the newest root can, because it also pins all predecessors.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.home.storage import Home
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol import limits
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    SpecialFileError,
    WrongShareError,
)
from soma_protocol.governance.documents import ROOT, Root
from soma_protocol.governance.trust import build_root_trust
from soma_protocol.governance.verify import (
    UNSUPPORTED_ROOT_RULES,
    StewardDocument,
    verify_first_root,
    verify_next_root,
)
from soma_protocol.signing import is_same_fingerprint, parse_envelope
from soma_registry import steward_documents
from soma_registry.interface import Share


def fetch_root_chain(
    share: Share, first_root: StewardDocument, pin: str | None
) -> list[StewardDocument]:
    """Return the roots from version 1 through the pinned one to the newest.

    Args:
        share: The shared folder.
        first_root: Version 1 of the root.
        pin: The fingerprint or digest of any root, or None to trust the folder on first use.

    Raises:
        WrongShareError: No root matches `pin`, rival roots follow the one that does, or a root
            uses a feature that is no longer supported.
    """
    claims = list(_iter_root_claims(share))
    predecessors = {digest: prev for _, digest, prev in claims}
    digest = next((entry for entry in predecessors if _matches_pin(entry, pin)), "")
    pinned_successors = {}
    while digest in predecessors:  # A digest covers `prev`, so these links cannot be forged.
        pinned_successors[predecessors[digest]] = digest
        digest = predecessors[digest]
    chain = [first_root]
    while True:
        last = chain[-1].hash
        paths = [
            path
            for path, digest, prev in claims
            if prev == last and pinned_successors.get(last, digest) == digest
        ]
        successor = _verify_successor(share, paths, chain)
        if successor is None:
            break
        chain.append(successor)
    if pin is not None and not any(_matches_pin(root.hash, pin) for root in chain):
        raise WrongShareError(
            f"this network's root fingerprint is {format_root_fingerprint(last)}, not {pin}; check "
            "the path and the fingerprint for typos, or ask a steward"
        )
    return chain


def load_root_chain(home: Home) -> list[StewardDocument]:
    """Return the roots that a peer trusts, from version 1 to the newest."""
    first, *later = sorted(home.documents.list_by_type(ROOT), key=lambda stored: stored.number)
    chain = [verify_first_root(first.data)]
    for stored in later:
        last = chain[-1]
        assert isinstance(last.body, Root)
        trust = build_root_trust(chain[0].hash, last.body, last.hash)
        chain.append(verify_next_root(stored.data, trust))
    return chain


def _matches_pin(digest: str, pin: str | None) -> bool:
    """Return whether a fingerprint or full digest identifies a root."""
    return pin is not None and (
        pin.lower() == digest or is_same_fingerprint(pin, format_root_fingerprint(digest))
    )


def _iter_root_claims(share: Share) -> Iterator[tuple[str, str, str]]:
    """Yield the path, digest and predecessor of each later root, without verifying signatures."""
    for path in steward_documents.iter_document_paths(share):
        if ".root." not in path:
            continue
        with suppress(RuleError, MissingError, OversizedError, SpecialFileError):
            data = steward_documents.fetch_document(share, path)
            envelope = parse_envelope(data, (ROOT,), limits.steward_bytes_max, rest=("head",))
            prev = envelope.signed.get("prev")
            if isinstance(prev, str) and len(prev) == len(envelope.hash):
                yield path, envelope.hash, prev


def _verify_successor(
    share: Share, paths: list[str], chain: list[StewardDocument]
) -> StewardDocument | None:
    """Return the only valid next root among some files, or None if there is none."""
    last = chain[-1]
    assert isinstance(last.body, Root)
    trust = build_root_trust(chain[0].hash, last.body, last.hash)
    successor = None
    for path in paths:
        try:
            root = verify_next_root(steward_documents.fetch_document(share, path), trust)
        except RuleError as error:
            if error.rule in UNSUPPORTED_ROOT_RULES:
                raise WrongShareError(error.reason, "ask a steward for a new network") from error
            continue
        if successor is not None and successor.hash != root.hash:
            raise WrongShareError(
                f"the shared folder has two different roots of version {root.number}, so a "
                "steward's key may have been stolen",
                "ask a steward for a new invitation, or pass the fingerprint from their `peer "
                "network show` with --fingerprint",
            )
        successor = root
    return successor
