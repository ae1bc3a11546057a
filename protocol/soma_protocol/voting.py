"""Voting within a cluster: ballots, tallies, and certificates of decisions.

A *slot* is one decision: the `version`-th vote on `key` by the members of one roster. In a slot, a
member may vote yes on one choice and no on any others. A ballot is a signed document without a time
or voter field. All yes ballots for a choice therefore have the same bytes, and a certificate stores
them once with one signature per voter.

Invariants:

- A tally depends only on the set of ballots. A member that casts conflicting ballots is permanently
  disqualified in that slot, and the two ballots prove it. A tally can therefore decrease.
- Once a key is known to be compromised, its ballots count in no tally and no new certificate. A
  member that was disqualified through that key stays disqualified.
- A certificate's validity depends only on itself and its roster. It stays valid if a signer is
  later disqualified or compromised, because otherwise peers that accepted it earlier would disagree
  with peers that see it later. Its creator omits the voters known to be disqualified.
- Two quorums of ⌈2n/3⌉ overlap in at least n/3 members. While fewer than a third vote twice, a slot
  has at most one certificate. Two certificates prove the double votes and invalidate the slot.

A steward's denial overrides a certificate (see `resolve_decisions`). The charter defines the
votable keys and the roster that votes on each.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import field
from hashlib import sha256
from typing import Final, Literal, NamedTuple

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import STEWARD_ROLE, Roster
from soma_protocol.messages import Certificate, Vote
from soma_protocol.records import record
from soma_protocol.signing import Signer, parse_envelope, pre_auth_encode, verify_signature
from soma_protocol.wire import Hash, Line, NetworkId, Seq, Word

TYPE: Final = "soma/ballot/1"
_SIGNATURE_BYTES = limits.signature_bytes


@record(kw_only=True)
class Ballot:
    """The document that a voter signs: a yes or no on one proposal.

    Attributes:
        roster: The version of the roster whose members vote.
        roster_hash: The digest of that roster.
        version: The sequence number of this decision on the key.
        proposal: The hash of the proposal item.
    """

    type: Literal["soma/ballot/1"] = TYPE
    network: NetworkId
    key: Word
    roster: Seq
    roster_hash: Hash
    version: Seq
    proposal: Hash
    value: Line
    yes: bool


class Slot(NamedTuple):
    """The identity of one voting round: the `version`-th decision on the setting `key`.

    `roster` is that roster's version, and `roster_hash` its digest.
    """

    key: str
    roster: int
    roster_hash: str
    version: int


class Choice(NamedTuple):
    """One option in a vote: the hash of a proposal and the value that it proposes."""

    proposal: str
    value: str


class SignedBallot(NamedTuple):
    """A ballot with a verified signature. `voter` is the public key that signed it."""

    slot: Slot
    choice: Choice
    yes: bool
    voter: str
    sig: str


def cast_vote(slot: Slot, choice: Choice, yes: bool, network: str, signer: Signer) -> Vote:
    """Sign a ballot and return it as the body of a vote item. The result is deterministic.

    Args:
        slot: The decision being voted on.
        choice: The proposal.
        yes: Whether the vote is in favour.
        network: The network id.
        signer: The voter's key.
    """
    sig = canonical.encode_base64(signer.sign(_ballot_message(slot, choice, yes, network)))
    return _to_vote(SignedBallot(slot, choice, yes, signer.key, sig))


def _to_vote(ballot: SignedBallot) -> Vote:
    return Vote(
        **ballot.slot._asdict(),
        **ballot.choice._asdict(),
        yes=ballot.yes,
        voter=ballot.voter,
        sig=ballot.sig,
    )


def verify_vote(vote: Vote, network: str) -> SignedBallot:
    """Verify the signature of a vote item and return its ballot, or raise RuleError (VOTE-3)."""
    slot = get_slot(vote)
    choice = get_choice(vote)
    return check_ballot_signature(
        SignedBallot(slot, choice, vote.yes, vote.voter, vote.sig), network
    )


def get_slot(body: Vote | Certificate | Ballot) -> Slot:
    """Return the voting round (slot) that a vote, ballot or proof of a result belongs to."""
    return Slot(body.key, body.roster, body.roster_hash, body.version)


def get_choice(body: Vote | Certificate | Ballot) -> Choice:
    """Return the proposal and value that a vote, ballot or proof of a result refers to."""
    return Choice(body.proposal, body.value)


def encode_ballot(ballot: SignedBallot, network: str) -> bytes:
    """Encode a ballot as a standalone signed document that any peer can verify."""
    body = canonical.encode(
        wire.dump(_build_ballot(ballot.slot, ballot.choice, ballot.yes, network))
    )
    signature = canonical.encode([{"key": ballot.voter, "sig": ballot.sig}])
    return b'{"signatures":%b,"signed":%b}' % (signature, body)


def verify_ballot(data: bytes, network: str) -> SignedBallot:
    """Parse a standalone ballot document and verify its signature.

    Raises:
        RuleError: ENV-*, or VOTE-1 to VOTE-3.
    """
    envelope = parse_envelope(data, (TYPE,), limits.document_bytes_max)
    ballot = wire.validate(Ballot, envelope.body, "VOTE-1")
    if ballot.network != network:
        raise RuleError("VOTE-2", f"the ballot belongs to another network ({ballot.network[:8]}…)")
    if len(envelope.signatures) != 1:
        raise RuleError("VOTE-3", "a ballot must have exactly one signature")
    ((voter, sig),) = envelope.signatures
    return check_ballot_signature(
        SignedBallot(get_slot(ballot), get_choice(ballot), ballot.yes, voter, sig), network
    )


def _build_ballot(slot: Slot, choice: Choice, yes: bool, network: str) -> Ballot:
    return Ballot(network=network, **slot._asdict(), **choice._asdict(), yes=yes)


def _ballot_message(slot: Slot, choice: Choice, yes: bool, network: str) -> bytes:
    return pre_auth_encode(
        TYPE, canonical.encode(wire.dump(_build_ballot(slot, choice, yes, network)))
    )


def check_ballot_signature(ballot: SignedBallot, network: str) -> SignedBallot:
    """Return a ballot if its voter signed it for this network, or raise RuleError (VOTE-3)."""
    key = canonical.decode_base64(ballot.voter, limits.key_bytes)
    sig = canonical.decode_base64(ballot.sig, _SIGNATURE_BYTES)
    if not verify_signature(
        key, _ballot_message(ballot.slot, ballot.choice, ballot.yes, network), sig
    ):
        raise RuleError(
            "VOTE-3", f"the ballot is not signed by its voter's key ({ballot.voter[:8]}…)"
        )
    return ballot


def ballots_conflict(first: SignedBallot, second: SignedBallot) -> bool:
    """Return whether two ballots of one voting round (slot) conflict.

    They do if they say yes to two choices, or both yes and no to one.
    """
    if first.slot != second.slot:
        return False
    if first.choice == second.choice:
        return first.yes != second.yes
    return first.yes and second.yes


def compute_quorum(voter_count: int) -> int:
    """Return two thirds of a number of voters, rounded up, and at least 1."""
    return max(-(-2 * voter_count // 3), 1)


@record
class Electorate:
    """The members that may vote under one version of a roster.

    Attributes:
        roster: The roster's version.
        hash: The roster's hash.
        names: The voters' names, sorted.
        keys: Each voter's active keys, in the same order.
        name_by_key: The voter's name for each key.
    """

    roster: int
    hash: str
    names: tuple[str, ...]
    keys: tuple[tuple[str, ...], ...]
    name_by_key: Mapping[str, str] = field(compare=False, repr=False)

    @property
    def quorum(self) -> int:
        """The number of yes votes that decide: two thirds of the voters, rounded up, at least 1."""
        return compute_quorum(len(self.names))

    def make_slot(self, key: str, version: int) -> Slot:
        """Return the identifier (slot) of this electorate's `version`-th voting round on `key`."""
        return Slot(key, self.roster, self.hash, version)


def build_electorate(roster: Roster, digest: str) -> Electorate:
    """Return a roster's voters: its active members, except the stewards' own peers (mailboxes)."""
    members = [
        member for member in roster.members if member.active and STEWARD_ROLE not in member.roles
    ]
    keys = [
        tuple(member_key.key for member_key in member.keys if member_key.state == "active")
        for member in members
    ]
    names = tuple(member.name for member in members)
    by_key = {
        key: name for name, member_keys in zip(names, keys, strict=True) for key in member_keys
    }
    return Electorate(roster.version, digest, names, tuple(keys), by_key)


@record
class Tally:
    """The voters for and against each choice in one voting round, and those who voted twice.

    A member that voted twice is disqualified in that round (slot).
    """

    yes: Mapping[Choice, frozenset[str]]
    no: Mapping[Choice, frozenset[str]]
    disqualified: frozenset[str]


def tally_ballots(
    electorate: Electorate,
    slot: Slot,
    ballots: Iterable[SignedBallot],
    compromised_keys: Collection[str] = (),
) -> Tally:
    """Count the electorate's ballots in one voting round (slot), ignoring all others.

    Args:
        electorate: The members that may vote.
        slot: The decision to count.
        ballots: Verified ballots.
        compromised_keys: Keys whose ballots are not counted. They can still disqualify their owner.
    """
    eligible = [
        ballot
        for ballot in ballots
        if ballot.slot == slot and ballot.voter in electorate.name_by_key
    ]
    if slot[1:3] != (electorate.roster, electorate.hash):
        eligible = []
    disqualified = _find_double_voters(electorate, eligible)
    counted: dict[bool, dict[Choice, set[str]]] = {True: {}, False: {}}
    for ballot in eligible:
        name = electorate.name_by_key[ballot.voter]
        if name not in disqualified and ballot.voter not in compromised_keys:
            counted[ballot.yes].setdefault(ballot.choice, set()).add(name)
    return Tally(_freeze_counts(counted[True]), _freeze_counts(counted[False]), disqualified)


def _find_double_voters(electorate: Electorate, ballots: Iterable[SignedBallot]) -> frozenset[str]:
    """Return the voters with conflicting ballots, given the electorate's ballots in one slot."""
    choices_by_vote: dict[bool, dict[str, set[Choice]]] = {True: {}, False: {}}
    for ballot in ballots:
        choices_by_vote[ballot.yes].setdefault(electorate.name_by_key[ballot.voter], set()).add(
            ballot.choice
        )
    return frozenset(
        name
        for name, choices in choices_by_vote[True].items()
        if len(choices) > 1 or choices & choices_by_vote[False].get(name, set())
    )


def _freeze_counts(counted: Mapping[Choice, set[str]]) -> dict[Choice, frozenset[str]]:
    return {choice: frozenset(counted[choice]) for choice in sorted(counted)}


def find_double_votes(
    electorate: Electorate, slot: Slot, ballots: Iterable[SignedBallot]
) -> dict[str, list[SignedBallot]]:
    """Return two conflicting ballots as proof for each member that voted twice in one round.

    The result depends only on the set of ballots.

    Args:
        electorate: The members that may vote.
        slot: The voting round to examine.
        ballots: Verified ballots.
    """
    by_voter: dict[str, list[SignedBallot]] = {}
    for ballot in sorted(set(ballots)):
        if ballot.slot == slot and (name := electorate.name_by_key.get(ballot.voter)) is not None:
            by_voter.setdefault(name, []).append(ballot)
    pairs = {
        name: next(
            (
                [first, second]
                for first in cast
                for second in cast
                if first < second and ballots_conflict(first, second)
            ),
            None,
        )
        for name, cast in by_voter.items()
    }
    return {name: pair for name, pair in sorted(pairs.items()) if pair is not None}


def build_certificate(
    electorate: Electorate,
    slot: Slot,
    ballots: Collection[SignedBallot],
    compromised_keys: Collection[str] = (),
) -> Certificate | None:
    """Build the signed proof (certificate) that a choice won a vote, or return None if none did.

    It contains exactly a quorum of the counted yes votes, taken in name order.

    Args:
        electorate: The members that may vote.
        slot: The decision to certify.
        ballots: Verified ballots.
        compromised_keys: Keys whose ballots are not counted.
    """
    tally = tally_ballots(electorate, slot, ballots, compromised_keys)
    choice = next(
        (option for option, voters in tally.yes.items() if len(voters) >= electorate.quorum), None
    )
    if choice is None:
        return None
    sigs: dict[str, str] = {}
    for ballot in sorted(ballots):
        name = electorate.name_by_key.get(ballot.voter, "")
        is_in_favour = ballot.slot == slot and ballot.choice == choice and ballot.yes
        if is_in_favour and ballot.voter not in compromised_keys and name in tally.yes[choice]:
            sigs.setdefault(name, ballot.sig)
    signers = sorted(sigs)[: electorate.quorum]
    bits = _pack_bits([name in signers for name in electorate.names])
    signature_bytes = b"".join(
        canonical.decode_base64(sigs[name], _SIGNATURE_BYTES) for name in signers
    )
    return Certificate(
        **slot._asdict(),
        **choice._asdict(),
        voters=canonical.encode_base64(bits),
        sigs=canonical.encode_base64(signature_bytes),
    )


def _pack_bits(flags: list[bool]) -> bytes:
    padded = flags + [False] * (-len(flags) % 8)
    number = int("".join("01"[flag] for flag in padded) or "0", 2)
    return number.to_bytes(len(padded) // 8, "big")


def verify_certificate(
    certificate: Certificate, network: str, electorate: Electorate
) -> tuple[SignedBallot, ...]:
    """Verify that a proof of a vote's result has enough valid signatures; return its ballots.

    Args:
        certificate: The certificate.
        network: The network id.
        electorate: The voters of the roster that the certificate must refer to.

    Raises:
        RuleError: VOTE-5 to VOTE-8.
    """
    slot = get_slot(certificate)
    choice = get_choice(certificate)
    if (slot.roster, slot.roster_hash) != (electorate.roster, electorate.hash):
        raise RuleError(
            "VOTE-5",
            f"the vote certificate refers to a different roster than version {electorate.roster}",
        )
    voter_indexes = _unpack_voter_indexes(certificate.voters, len(electorate.names))
    signature_bytes = canonical.decode_base64(
        certificate.sigs, len(voter_indexes) * _SIGNATURE_BYTES
    )
    if len(voter_indexes) < electorate.quorum:
        raise RuleError(
            "VOTE-7",
            f"the vote certificate has {len(voter_indexes)} ballots but needs {electorate.quorum}",
        )
    message = _ballot_message(slot, choice, True, network)
    ballots = []
    for position, index in enumerate(voter_indexes):
        sig = signature_bytes[position * _SIGNATURE_BYTES : (position + 1) * _SIGNATURE_BYTES]
        voter = next(
            (key for key in electorate.keys[index] if _is_signed_by(key, message, sig)), None
        )
        if voter is None:
            raise RuleError(
                "VOTE-8", f"the ballot of {electorate.names[index]} has an invalid signature"
            )
        ballots.append(SignedBallot(slot, choice, True, voter, canonical.encode_base64(sig)))
    return tuple(ballots)


def _unpack_voter_indexes(voters: str, count: int) -> list[int]:
    """Return the indexes that are set in a bitmap of `count` voters."""
    raw = canonical.decode_base64(voters, -(-count // 8))
    bits = "".join(f"{byte:08b}" for byte in raw)
    if "1" in bits[count:]:
        raise RuleError("VOTE-6", "the vote certificate marks more voters than the roster has")
    return [index for index, bit in enumerate(bits) if bit == "1"]


def _is_signed_by(key: str, message: bytes, sig: bytes) -> bool:
    return verify_signature(canonical.decode_base64(key, limits.key_bytes), message, sig)


def resolve_decisions(
    certified: Iterable[tuple[Slot, Choice]], denied: Collection[str]
) -> dict[Slot, Choice | None]:
    """Return the winning choice of each decided voting round (slot), or None if it is invalid.

    A slot is invalid if two choices were certified or a steward denied its choice.

    Args:
        certified: The slot and choice of each valid certificate.
        denied: The hashes of the proposals that a steward denied.
    """
    choices_by_slot: dict[Slot, set[Choice]] = {}
    for slot, choice in certified:
        choices_by_slot.setdefault(slot, set()).add(choice)
    return {
        slot: None
        if len(choices) > 1 or any(option.proposal in denied for option in choices)
        else choice
        for slot, choices in sorted(choices_by_slot.items())
        for choice in sorted(choices)[:1]
    }


def find_effective_decision(
    slots: Mapping[Slot, Choice | None], key: str, roster: int
) -> tuple[Slot, Choice] | None:
    """Return the newest valid result of a vote on the setting `key`, or None if there is none.

    Args:
        slots: The result of `resolve_decisions`.
        key: The votable key.
        roster: The roster version that the charter names now. Its decisions take precedence, and
            until it has one, those of other rosters apply.
    """
    valid = [
        (slot, choice) for slot, choice in slots.items() if slot.key == key and choice is not None
    ]
    ranked = (
        (slot.roster == roster, slot.roster, slot.version, slot, choice) for slot, choice in valid
    )
    best = max(ranked, default=None)
    return None if best is None else (best[3], best[4])


def next_version(
    electorate: Electorate, key: str, slots: Collection[Slot], closed: Collection[int]
) -> int:
    """Return the number of the next voting round on the setting `key`.

    Args:
        electorate: The members that will vote.
        key: The votable key.
        slots: The voting rounds that have a certificate.
        closed: The versions to skip because a steward denied a proposal in them.
    """
    versions = [
        slot.version for slot in slots if slot[:3] == (key, electorate.roster, electorate.hash)
    ]
    version = max(versions, default=0) + 1
    while version in closed:
        version += 1
    return version


def compute_region_digest(network: str, region: str) -> str:
    """Return the `roster_hash` field of ballots on a region's proposals (REGION-2).

    It differs from every roster's digest, so such a ballot never counts in a cluster's own vote.
    """
    return sha256(f"soma/region/1 {network} {region}".encode()).hexdigest()
