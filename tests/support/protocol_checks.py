"""Protocol checks that only tests need, built from the public verification functions."""

from __future__ import annotations

from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import ROOT
from soma_protocol.governance.trust import BODY_TYPES, Trust
from soma_protocol.governance.verify import StewardDocument, verify_document
from soma_protocol.signing import parse_envelope
from soma_protocol.voting import SignedBallot, ballots_conflict, verify_ballot

_NON_ROOT_TYPES = tuple(type_ for type_ in BODY_TYPES if type_ != ROOT)


def verify_non_root_document(data: bytes, trust: Trust) -> StewardDocument:
    """Verify a steward document like `verify_document`, but reject a root (ENV-7)."""
    parse_envelope(data, _NON_ROOT_TYPES, limits.steward_bytes_max, rest=("head",))
    return verify_document(data, trust)


def prove_double_vote(
    first: bytes, second: bytes, network: str
) -> tuple[SignedBallot, SignedBallot]:
    """Verify that two ballot documents conflict and have the same voter, and return them.

    Args:
        first: An encoded ballot.
        second: Another encoded ballot.
        network: The network id.

    Raises:
        RuleError: A ballot is invalid, or the two do not conflict (VOTE-4).
    """
    first_ballot = verify_ballot(first, network)
    second_ballot = verify_ballot(second, network)
    is_same_voter = first_ballot.voter == second_ballot.voter
    if not is_same_voter or not ballots_conflict(first_ballot, second_ballot):
        raise RuleError("VOTE-4", "the two ballots do not conflict")
    return first_ballot, second_ballot
