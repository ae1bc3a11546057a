"""Read a roster as its stewards signed it."""

from __future__ import annotations

from peer.membership.stewards.signing import SigningSession, require_roster
from soma_protocol.governance.documents import ROSTER
from soma_protocol.governance.verify import StewardDocument


def load_current_roster(signing: SigningSession) -> StewardDocument:
    """Load the latest roster of the steward's cluster, without the admissions by ticket."""
    cluster = signing.identity.cluster
    roster = signing.get_base_document(signing.load_catalog(), ROSTER, cluster)
    return require_roster(roster, cluster)
