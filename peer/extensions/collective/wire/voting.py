"""Ballots and their tallies, for the votes of teams and of regions.

A *slot* is one decision. A team's proposal has a slot of its own; a region's proposals on one key
compete in numbered slots. In a slot, a member may vote yes on one choice and no on any others. A
ballot is a signed document without a time or voter field, so a summary can carry its signature.

A tally depends only on the set of ballots. A member that casts conflicting ballots is permanently
disqualified in that slot, so a tally can decrease. A steward's denial overrides a result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import field
from hashlib import sha256
from typing import Annotated, ClassVar, Final, Literal, NamedTuple

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import STEWARD_ROLE, Roster
from soma_protocol.records import record
from soma_protocol.signing import Signer, pre_auth_encode, verify_signature
from soma_protocol.wire import (
    AtMost,
    Hash,
    Key,
    Line,
    NetworkId,
    PeerName,
    Seq,
    Signature,
    Text,
    Word,
)

TYPE: Final = "soma/ballot/1"
_SIGNATURE_BYTES = limits.signature_bytes


@record(kw_only=True)
class Proposal:
    """The body of a proposal to set `key` to `value` by a vote.

    Attributes:
        roster: For a region's vote, the number that the charter gives the key. Otherwise 1.
        version: For a region's vote, the sequence number of this decision on the key. Otherwise 1.
        reason: The reason for the proposal.
        voters: The names of the team's voters. A region's proposal has none.
    """

    kind: ClassVar[str] = "proposal"
    key: Word
    roster: Seq
    version: Seq
    value: Line
    reason: Text = ""
    voters: Annotated[tuple[PeerName, ...], AtMost(limits.members_max)] = ()


@record(kw_only=True)
class Vote:
    """The body of a signed yes or no vote on a proposal.

    Attributes:
        roster: The proposal's `roster`.
        roster_hash: The hash of a team's proposal, or the digest of the voting region.
        version: The proposal's `version`.
        proposal: The hash of the proposal item.
        voter: The public key that signed the ballot.
    """

    kind: ClassVar[str] = "vote"
    key: Word
    roster: Seq
    roster_hash: Hash
    version: Seq
    proposal: Hash
    value: Line
    yes: bool
    voter: Key
    sig: Signature


@record(kw_only=True)
class Ballot:
    """The document that a voter signs: a yes or no on one proposal.

    Attributes:
        roster: The proposal's `roster`.
        roster_hash: The hash of a team's proposal, or the digest of the voting region.
        version: The proposal's `version`.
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
    """The identity of one voting round, with the fields of `Ballot`."""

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
    return Vote(**slot._asdict(), **choice._asdict(), yes=yes, voter=signer.key, sig=sig)


def verify_vote(vote: Vote, network: str) -> SignedBallot:
    """Verify the signature of a vote item and return its ballot, or raise RuleError (VOTE-3)."""
    ballot = SignedBallot(get_slot(vote), get_choice(vote), vote.yes, vote.voter, vote.sig)
    return check_ballot_signature(ballot, network)


def get_slot(body: Vote) -> Slot:
    """Return the voting round (slot) that a vote belongs to."""
    return Slot(body.key, body.roster, body.roster_hash, body.version)


def get_choice(body: Vote) -> Choice:
    """Return the proposal and value that a vote refers to."""
    return Choice(body.proposal, body.value)


def _ballot_message(slot: Slot, choice: Choice, yes: bool, network: str) -> bytes:
    ballot = Ballot(network=network, **slot._asdict(), **choice._asdict(), yes=yes)
    return pre_auth_encode(TYPE, canonical.encode(wire.dump(ballot)))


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
    """The members that may vote in some slots.

    Attributes:
        roster: The `roster` of those slots.
        hash: Their `roster_hash`.
        names: The voters' names, sorted.
        name_by_key: The voter's name for each key whose ballots count.
    """

    roster: int
    hash: str
    names: tuple[str, ...]
    name_by_key: Mapping[str, str] = field(compare=False, repr=False)

    def make_slot(self, key: str, version: int) -> Slot:
        """Return the identifier (slot) of this electorate's `version`-th voting round on `key`."""
        return Slot(key, self.roster, self.hash, version)


def build_electorate(roster: Roster, digest: str) -> Electorate:
    """Return a roster's voters: its active members, except the stewards' own peers (mailboxes)."""
    members = [
        member for member in roster.members if member.active and STEWARD_ROLE not in member.roles
    ]
    name_by_key = {
        entry.key: member.name
        for member in members
        for entry in member.keys
        if entry.state == "active"
    }
    return Electorate(roster.version, digest, tuple(member.name for member in members), name_by_key)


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
) -> Tally:
    """Count the electorate's ballots in one voting round (slot), ignoring all others.

    Args:
        electorate: The members that may vote.
        slot: The decision to count.
        ballots: Verified ballots.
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
        if name not in disqualified:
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


def resolve_decisions(
    passed: Iterable[tuple[Slot, Choice]], denied: Collection[str]
) -> dict[Slot, Choice | None]:
    """Return the winning choice of each decided voting round (slot), or None if it is invalid.

    A slot is invalid if two choices have passed or a steward denied its choice.

    Args:
        passed: The slot and choice of each proposal that has reached its quorum.
        denied: The hashes of the proposals that a steward denied.
    """
    choices_by_slot: dict[Slot, set[Choice]] = {}
    for slot, choice in passed:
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
        slots: The voting rounds that have a result.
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

    It differs from every proposal's hash, so such a ballot never counts in a team's vote.
    """
    return sha256(f"soma/region/1 {network} {region}".encode()).hexdigest()
