"""Protocol checks that only tests need, built from the public verification functions."""

from __future__ import annotations

from soma_protocol import limits
from soma_protocol.governance.documents import ROOT
from soma_protocol.governance.trust import BODY_TYPES, Trust
from soma_protocol.governance.verify import StewardDocument, verify_document
from soma_protocol.signing import parse_envelope

_NON_ROOT_TYPES = tuple(type_ for type_ in BODY_TYPES if type_ != ROOT)


def verify_non_root_document(data: bytes, trust: Trust) -> StewardDocument:
    """Verify a steward document like `verify_document`, but reject a root (ENV-7)."""
    parse_envelope(data, _NON_ROOT_TYPES, limits.steward_bytes_max, rest=("head",))
    return verify_document(data, trust)
