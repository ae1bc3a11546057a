"""Who has joined and waits for a steward: keys on cards in the shared folder that no roster names.

Anybody who can write there can ask under any name. So a card is told with its fingerprint, which a
person compares with what the owner says, and of a crowd of them only the first are looked at.
"""

from __future__ import annotations

from peer.stewards.describe import format_key_fingerprint
from peer.storage.paths import Identity
from soma_protocol import canonical, limits
from soma_protocol.errors import MissingError, RuleError
from soma_protocol.governance.documents import Roster
from soma_protocol.names import check_name
from soma_protocol.peer_documents import verify_card
from soma_protocol.records import record
from soma_registry import layout
from soma_registry.interface import Share

MAX_SCANNED_NAMES = 5_000
MAX_APPLICANTS = 50


@record
class Applicant:
    """`member`: the name has another key already; `at` is the time on the card, ms."""

    name: str
    fingerprint: str
    member: bool
    at: int

    @property
    def command(self) -> str:
        """What a steward types once the owner has read out the same fingerprint."""
        more = " --rekey" if self.member else ""
        return f"peer admit {self.name}{more} --fingerprint {self.fingerprint}"


def list_applicants(share: Share, identity: Identity, roster: Roster) -> list[Applicant]:
    """By name; ShareError where the folder cannot be read."""
    known = {member.name: {key.key for key in member.keys} for member in roster.members}
    try:
        names = [
            name
            for name in share.list_names(layout.PEERS, MAX_SCANNED_NAMES)
            if _is_valid_name(name)
        ]
    except MissingError:
        return []
    cards = share.read_many([layout.card_path(name) for name in names], limits.document_bytes_max)
    found: list[Applicant] = []
    for name, data in zip(names, cards, strict=True):
        if not isinstance(data, bytes) or _read_unverified_key(data) in known.get(name, ()):
            continue
        try:
            card = verify_card(data, identity.network, name, identity.cluster)
        except RuleError:
            continue  # nobody who could be admitted
        found.append(Applicant(name, format_key_fingerprint(card.key), name in known, card.at))
        if len(found) == MAX_APPLICANTS:
            break
    return found


def _is_valid_name(name: str) -> bool:
    try:
        return bool(check_name(name))
    except RuleError:
        return False


def _read_unverified_key(data: bytes) -> object:
    try:
        return canonical.decode(data)["signed"]["key"]
    except (RuleError, KeyError, TypeError):
        return None
