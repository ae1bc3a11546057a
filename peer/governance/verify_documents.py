"""Opening what claims to be a steward's: the marker, documents and signed heads, on bytes.

Imported only where there is something new to verify.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from peer.governance.authorization import parse_stored_body
from peer.storage.documents import StoredDocument
from soma_protocol import canonical
from soma_protocol.errors import RuleError, WrongShareError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import DocumentHead, Root
from soma_protocol.governance.trust import Trust, build_root_trust
from soma_protocol.governance.verify import StewardDocument
from soma_registry import layout


def open_marker(
    data: bytes, network: str | None, cluster: str | None = None
) -> tuple[str, StewardDocument]:
    """(cluster, root version 1) of a marker.

    WrongShareError where it is another network's, or that of another cluster than the named one.
    """
    try:
        found = verify.verify_marker(data, network)
        if cluster not in (None, found[0]):
            raise RuleError("ROOT-5", f"it is that of {found[0]}, not of {cluster}")
        return found
    except RuleError as error:
        raise WrongShareError(
            f"NETWORK.json is not that of this network ({error}); check the path,"
            " and ask a steward for the root's fingerprint"
        ) from error


def open_document_at(data: bytes, path: str, trust: Trust) -> StewardDocument:
    """A document found at a path of the shared folder; AUTH-13 where that is not its own."""
    document = verify.verify_document(data, trust)
    right = layout.document_path(document.type, document.number, document.digest)
    if path != right:
        raise RuleError("AUTH-13", f"a copy of {right} under another name")
    return document


def open_head(value: dict[str, Any], trust: Trust) -> DocumentHead:
    """A signed head as a heartbeat carries it; RuleError where no steward signed it."""
    return verify.verify_head(canonical.encode(value), trust)


def is_head_valid(data: bytes, trust: Trust) -> bool:
    """Whether those who signed a head may do that now."""
    try:
        verify.verify_head(data, trust)
    except RuleError:
        return False
    return True


def is_document_valid(data: bytes, path: str, trust: Trust) -> bool:
    """Whether a document verifies now, with the signatures that it carries."""
    try:
        open_document_at(data, path, trust)
    except RuleError:
        return False
    return True


def has_same_signed_content(first: bytes, second: bytes) -> bool:
    """Whether two files differ in their signatures alone."""
    try:
        signed = [canonical.decode(data)["signed"] for data in (first, second)]
    except (RuleError, KeyError, TypeError):
        return False
    return bool(signed[0] == signed[1])


def find_conflicting_root(
    data: bytes, chain: Sequence[tuple[str, StoredDocument | None]]
) -> StewardDocument | None:
    """The root that follows one of this chain, as another one does that is in it; else None."""
    for (before, stored), (after, _) in pairwise(chain):
        if stored is None:
            continue
        trust = build_root_trust(chain[0][0], parse_stored_body(Root, stored.data), before)
        try:
            found = verify.verify_next_root(data, trust)
        except RuleError:
            continue
        if found.digest != after:
            return found
    return None
