"""Count ballots, exchange certificates, and report members who vote twice.

`peer.voting.electorate` says who votes on which key, and `soma_protocol.voting` has the rules. A
slot is one voting round for one key.

Certificates are also accepted under rosters that an earlier version of the same charter named, so
that no peer misses a result from before the change. An accepted certificate is kept permanently,
but a steward's veto voids its slot. Everything is derived from the home's data, so an interrupted
tick simply starts over.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Any, NamedTuple

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from peer.governance.policy import MAX_AUTO_SENDS_PER_HOUR
from peer.storage import statistics
from peer.storage.governance.votes import StoredCertificate
from peer.voting.electorate import (
    VotableKey,
    get_compromised_keys,
    get_electors,
    get_vetoed_hashes,
    get_votable_keys,
)
from soma_protocol import HOUR_MS, canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.messages import Certificate, ItemHead, build_item, id_of_hash, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.voting import (
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    build_certificate,
    encode_ballot,
    find_double_votes,
    find_effective_decision,
    get_choice,
    get_slot,
    next_version,
    resolve_decisions,
    verify_certificate,
)

# Peers take turns republishing an effective certificate before feeds drop it (AGE-2).
MIN_REPUBLISH_DAYS = 45
REPUBLISH_SPREAD_DAYS = 40
MAX_CERTIFICATES_PER_TICK = 256  # Per votable key.
DOUBLE_VOTE = "double-vote"


class AgreedValue(NamedTuple):
    """The value that the members have agreed on for a votable key.

    Attributes:
        key: The name of the setting.
        value: The agreed value.
        version: The voting round that decided it.
        roster: The version of the roster whose members voted.
        proposal: The hash of the item that proposed it.
    """

    key: str
    value: str
    version: int
    roster: int
    proposal: str

    def to_json(self) -> dict[str, Any]:
        """Return the agreed value as printed by `peer status --json`."""
        return self._asdict() | {"proposal": id_of_hash(self.proposal)}


def get_decided_slots(peer: LocalPeer) -> dict[Slot, Choice | None]:
    """Return the winning choice of each decided voting round, or None for a round that is void."""
    certified = [(stored.slot, stored.choice) for stored in peer.home.votes.list_certificates()]
    return resolve_decisions(certified, get_vetoed_hashes(peer))


def get_agreed_values(peer: LocalPeer) -> dict[str, AgreedValue]:
    """Return the currently agreed value of each votable key that has one."""
    if not statistics.has_any_vote(peer.home.db):
        return {}
    decided = get_decided_slots(peer)
    agreed = {}
    for key, votable in get_votable_keys(peer).items():
        valid = {
            slot: choice
            for slot, choice in decided.items()
            if slot.roster in votable.rosters and _has_current_electors(peer, votable, slot)
        }
        decision = find_effective_decision(valid, key, votable.roster)
        if decision is not None:
            slot, choice = decision
            agreed[key] = AgreedValue(key, choice.value, slot.version, slot.roster, choice.proposal)
    return agreed


def _has_current_electors(peer: LocalPeer, votable: VotableKey, slot: Slot) -> bool:
    """Return whether a slot's voters match the roster that now has that version number."""
    electors = votable.electors if votable.is_regional else get_electors(peer, slot.roster)
    return electors is not None and electors.hash == slot.roster_hash


def get_open_version(peer: LocalPeer, votable: VotableKey) -> int:
    """Return the number of a key's open voting round, or 1 if the voters are unknown."""
    if votable.electors is None:
        return 1
    return next_version(
        votable.electors, votable.key, get_decided_slots(peer), get_vetoed_versions(peer, votable)
    )


def get_vetoed_versions(peer: LocalPeer, votable: VotableKey) -> frozenset[int]:
    """Return the numbers of a key's voting rounds in which a steward vetoed a proposal."""
    vetoed = get_vetoed_hashes(peer)
    return frozenset(
        proposal.version
        for proposal in peer.home.votes.list_proposals()
        if (proposal.key, proposal.roster) == (votable.key, votable.roster)
        and proposal.hash in vetoed
    )


def tally_votes(peer: LocalPeer) -> list[str]:
    """Verify received proofs of vote results, and publish one for each vote that has been won.

    Such a proof (certificate) holds a quorum of signed yes votes.

    Returns:
        Descriptions of the problems found, such as double votes and invalid certificates.
    """
    if not statistics.has_any_vote(peer.home.db):
        return []
    problems: list[str] = []
    for votable in get_votable_keys(peer).values():
        if votable.is_regional:
            continue  # The members of a region's own cluster cannot decide for it (REGION-1).
        problems += _adopt_certificates(peer, votable)
        if votable.electors is not None:
            _certify_decided_slots(peer, votable, votable.electors)
            problems += _report_double_votes(peer, votable, votable.electors)
        _republish_certificate(peer, votable)
    problems += _report_conflicting_certificates(peer)
    _resolve_double_vote_problems(peer)
    return problems


def _adopt_certificates(peer: LocalPeer, votable: VotableKey) -> list[str]:
    """Verify received certificates, skipping those whose roster has not arrived yet."""
    problems = []
    for item_id, version in peer.home.votes.list_unverified_certificates(
        votable.key, votable.rosters
    )[:MAX_CERTIFICATES_PER_TICK]:
        electors = get_electors(peer, version)
        if electors is None:
            continue
        error = _adopt_certificate(peer, item_id, electors)
        if error is not None:
            problems.append(f"vote certificate {item_id[:8]} is invalid: {error}")
            with peer.home.transaction():
                peer.home.votes.delete_unverified_certificate(item_id)
    return problems


def _adopt_certificate(peer: LocalPeer, item_id: str, electors: Electorate) -> str | None:
    """Verify and store one certificate, and return the reason if it is rejected."""
    if peer.home.erasures.get_item_hash(item_id) is None:
        return "the message that carried the certificate no longer exists"
    item = load_stored_item(peer.home.messages.get(item_id).data, understood=True)
    assert isinstance(item.body, Certificate)
    data = canonical.encode(wire.dump(item.body))
    ballots = tuple[SignedBallot, ...]()
    if data not in [stored.data for stored in peer.home.votes.list_certificates()]:
        try:
            ballots = verify_certificate(item.body, peer.identity.network, electors)
        except RuleError as error:
            return f"{error} ({item.head.author})"
    with peer.home.transaction():
        _store_certificate(peer, item_id, item.body, ballots)
    return None


def _store_certificate(
    peer: LocalPeer, item_id: str, certificate: Certificate, ballots: Iterable[SignedBallot]
) -> None:
    """Store an accepted certificate and the ballots in it."""
    votes = peer.home.votes
    slot = get_slot(certificate)
    data = canonical.encode(wire.dump(certificate))
    votes.accept_certificate(item_id, slot, get_choice(certificate), data, peer.home.state.age_days)
    # Storing the ballots exposes members who also signed a conflicting one.
    votes.add_ballots(ballots, item_id)


def _certify_decided_slots(peer: LocalPeer, votable: VotableKey, electors: Electorate) -> None:
    """Publish one certificate for each open slot that has enough ballots."""
    votes = peer.home.votes
    vetoed_versions = get_vetoed_versions(peer, votable)
    compromised_keys = get_compromised_keys(peer, electors)
    open_version = get_open_version(peer, votable)
    for version in votes.list_versions(votable.key, electors.roster, electors.hash):
        if version < open_version or version in vetoed_versions or not _may_publish(peer):
            continue
        slot = electors.make_slot(votable.key, version)
        ballots = votes.list_ballots(slot)
        certificate = build_certificate(electors, slot, ballots, compromised_keys)
        if certificate is not None and certificate.proposal not in get_vetoed_hashes(peer):
            with peer.home.transaction():
                _store_certificate(peer, _publish_certificate(peer, certificate), certificate, ())


def _may_publish(peer: LocalPeer) -> bool:
    """Return whether the hourly rate limit allows another automatic broadcast."""
    since_ms = peer.clock.wall_ms() - HOUR_MS
    return peer.home.sent.count_automatic(ALL, since_ms) < MAX_AUTO_SENDS_PER_HOUR


def _publish_certificate(peer: LocalPeer, certificate: Certificate) -> str:
    """Queue a certificate for broadcast and return its item id. Needs an open transaction."""
    proposal_id = id_of_hash(certificate.proposal)
    head = ItemHead(
        author=peer.address,
        kind=certificate.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        depth=1,
        re=proposal_id,
        thread=proposal_id,
    )
    item = build_item(head, certificate)
    peer.home.sent.add([item], ALL, peer.clock.wall_ms())
    return item.id


def _republish_certificate(peer: LocalPeer, votable: VotableKey) -> None:
    """Republish the effective certificate when it is due, so that newcomers find it in a feed."""
    agreed = get_agreed_values(peer).get(votable.key)
    if agreed is None:
        return
    agreed_round_id = (votable.key, agreed.version, agreed.roster, agreed.proposal)
    for stored in peer.home.votes.list_certificates():
        round_id = (
            stored.slot.key,
            stored.slot.version,
            stored.slot.roster,
            stored.choice.proposal,
        )
        if round_id != agreed_round_id or stored.data is None or not _may_publish(peer):
            continue
        if peer.home.state.age_days - stored.day >= _get_republish_days(peer, stored):
            certificate = wire.trusted(Certificate, canonical.decode(stored.data))
            with peer.home.transaction():
                _publish_certificate(peer, certificate)
                peer.home.votes.mark_republished(stored.item, peer.home.state.age_days)


def _get_republish_days(peer: LocalPeer, certified: StoredCertificate) -> int:
    """Return this peer's jittered republishing delay, which any peer's republication resets."""
    digest = sha256(f"{peer.address} {certified.item}".encode()).digest()
    return MIN_REPUBLISH_DAYS + int.from_bytes(digest[:2], "big") % REPUBLISH_SPREAD_DAYS


def get_evidence_key(ballot: SignedBallot) -> str:
    """Return the storage key for the evidence that a ballot's voter voted twice in its round."""
    slot = ballot.slot
    return f"{ballot.voter} {slot.key} {slot.roster} {slot.version}"


def _report_double_votes(peer: LocalPeer, votable: VotableKey, electors: Electorate) -> list[str]:
    """Report every new double vote on a key, and return the descriptions."""
    problems = []
    for version in peer.home.votes.list_versions(votable.key, electors.roster, electors.hash):
        slot = electors.make_slot(votable.key, version)
        double_votes = find_double_votes(electors, slot, peer.home.votes.list_ballots(slot))
        for name, pair in double_votes.items():
            problem = _report_double_vote(peer, name, pair)
            problems += [problem] if problem else []
    return problems


def _report_double_vote(peer: LocalPeer, name: str, pair: list[SignedBallot]) -> str | None:
    """Store the evidence of a double vote and open a problem, unless it is already known."""
    address = peer.full_address(name)
    evidence_key = get_evidence_key(pair[0])
    slot = pair[0].slot
    if (DOUBLE_VOTE, evidence_key) in [
        (entry.kind, entry.key) for entry in peer.home.misbehaviour.list_for_peer(address)
    ]:
        return None
    proof = b"\n".join(encode_ballot(entry, peer.identity.network) for entry in pair)
    text = (
        f"{name} signed two conflicting ballots on {slot.key} (version {slot.version}); none of "
        "its ballots in that round count"
    )
    remedy = (
        f"contact the owner of {name}; `peer charter vote list --all --json` shows both ballots "
        "as proof"
    )
    now = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.misbehaviour.add(address, DOUBLE_VOTE, evidence_key, proof, now)
        peer.home.problems.open("double_vote", "critical", text, remedy, now, evidence_key)
    return text


def _report_conflicting_certificates(peer: LocalPeer) -> list[str]:
    """Open a problem for each slot with two certificates, naming the members who signed both."""
    by_slot: dict[Slot, list[StoredCertificate]] = {}
    for stored in peer.home.votes.list_certificates():
        by_slot.setdefault(stored.slot, []).append(stored)
    problems = []
    for slot, certificates in by_slot.items():
        key = f"{slot.key}:{slot.roster}:{slot.version}"
        if len(certificates) < 2 or key in peer.home.problems.get_subjects(
            "conflicting_certificates"
        ):
            continue
        names = (
            ", ".join(_find_double_signers(peer, slot, certificates))
            or "at least a third of the members"
        )
        text = (
            f"two different values were certified for {slot.key} (version {slot.version}) because "
            f"{names} signed both; both are void, and the previous value still applies"
        )
        remedy = (
            "contact the owners of those peers, have a steward revoke their keys, and propose the "
            "value again"
        )
        with peer.home.transaction():
            peer.home.problems.open(
                "conflicting_certificates", "critical", text, remedy, peer.clock.wall_ms(), key
            )
        problems.append(text)
    return problems


def _find_double_signers(
    peer: LocalPeer, slot: Slot, conflicting: list[StoredCertificate]
) -> list[str]:
    """Return the names of the members whose ballots appear in more than one certificate."""
    electors = get_electors(peer, slot.roster)
    if electors is None or electors.hash != slot.roster_hash:
        return []
    count_by_name: dict[str, int] = {}
    for stored in conflicting:
        if stored.data is not None:
            certificate = wire.trusted(Certificate, canonical.decode(stored.data))
            ballots = verify_certificate(certificate, peer.identity.network, electors)
            for name in {electors.name_by_key[ballot.voter] for ballot in ballots}:
                count_by_name[name] = count_by_name.get(name, 0) + 1
    return sorted(name for name, times in count_by_name.items() if times > 1)


def _resolve_double_vote_problems(peer: LocalPeer) -> None:
    """Resolve the double-vote problems of keys that are no longer active."""
    roster = get_authorization(peer).roster
    active_keys = {
        entry.key
        for member in (roster.members if roster else ())
        for entry in member.keys
        if entry.state == "active"
    }
    for problem in peer.home.problems.list_open("double_vote"):
        if problem.subject.partition(" ")[0] not in active_keys:
            with peer.home.transaction():
                peer.home.problems.resolve("double_vote", peer.clock.wall_ms(), problem.subject)
