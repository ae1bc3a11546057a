"""What a person, or an agent's program, does in a vote: propose, vote, see how it stands.

Rules: our own program never signs two ballots that cannot both stand, not even from two processes,
nor after its home was lost: it looks at what it published in other lives first.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Literal, NamedTuple

from peer.core.context import Context
from peer.core.text import JsonModel, Row, format_timestamp
from peer.delivery.key_state import NOT_A_DOCUMENT_ERRORS
from peer.mail.send import Sent, check_may_send, send_items
from peer.storage.votes import StoredProposal as Stored
from peer.voting import tally
from peer.voting.electorate import (
    VotableKey,
    get_compromised_keys,
    get_electors,
    get_vetoed_hashes,
    get_votable_keys,
)
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.messages import Item, Proposal, Vote
from soma_protocol.names import to_short_name
from soma_protocol.page import ALL, verify_page_allowing_erasures
from soma_protocol.records import record
from soma_protocol.voting import (
    Electorate,
    SignedBallot,
    ballots_conflict,
    encode_ballot,
    find_double_votes,
    verify_vote,
)
from soma_protocol.voting import cast_vote as cast
from soma_protocol.voting import tally_ballots as count
from soma_registry import outbox

ProposalState = Literal["open", "agreed", "vetoed", "void", "outdated", "early"]


@record
class ProposalStatus(JsonModel):
    """A proposal, and how its vote stands.

    Names say who voted `yes` and `no`, who is `missing`, and whose keys are all `compromised`, so
    that none of their ballots counts. Each one that is `void` voted both ways: a `name`, and its
    `ballots`. `needed` yes of all `voters` decide; both are None while it is not known here who may
    vote.
    """

    id: str
    key: str
    value: str
    because: str
    sender: str
    at: str
    state: ProposalState
    version: int
    roster: int
    yes: tuple[str, ...] = ()
    no: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    void: tuple[Row, ...] = ()
    compromised: tuple[str, ...] = ()
    needed: int | None = None
    voters: int | None = None


class ProposalSummary(NamedTuple):
    """A proposal as a steward decides on it: what is denied, for whom, in our words and theirs."""

    id: str
    hash: str
    scope: str
    description: str
    quoted: tuple[str, ...]


def find_proposal(peer: Context, prefix: str) -> ProposalSummary:
    """The proposal whose id begins so; NotFoundError, UsageError where it is another thing."""
    proposed = _load_proposal(peer, prefix)
    words = (
        f"{proposed.author} proposes a value for {proposed.key}, its version {proposed.version},"
        f" on which members' list {proposed.roster} votes"
    )
    quoted = (f"{proposed.key} = {proposed.value}",)
    return ProposalSummary(proposed.id, proposed.hash, peer.identity.cluster, words, quoted)


def publish_proposal(peer: Context, key: str, value: str, reason: str = "") -> Sent:
    """Publish a value for a key that the charter declares votable.

    UsageError for another key, SomaError where the same is proposed already, and as `send`.
    """
    check_may_send(peer)
    poll = _get_votable_key(peer, key)
    version = tally.get_open_version(peer, poll)
    for one in list_proposals(peer):
        if (one.key, one.value, one.state) == (key, value, "open"):
            short_id = one.id[:8]
            raise SomaError(
                f"{short_id} proposes the same already; vote with `peer vote cast {short_id} yes`"
            )
    body = Proposal(key=key, roster=poll.roster, version=version, value=value, because=reason)
    return send_items(peer, [ALL], [body])


def cast_vote(peer: Context, prefix: str, yes: bool) -> Sent:
    """Publish a ballot; the same one again is harmless and sends nothing.

    NotFoundError for an unknown id, UsageError for what is no proposal, HumanNeededError where the
    roster that decides does not know this key, SomaError where the vote is over, or another ballot
    of this peer stands against it.
    """
    check_may_send(peer)
    proposed = _load_proposal(peer, prefix)
    poll = _get_votable_key(peer, proposed.key)
    _check_open(peer, proposed, poll)
    electors = _require_eligible_voter(peer, poll)
    _recover_earlier_ballots(peer)
    slot = electors.make_slot(proposed.key, proposed.version)
    body = cast(slot, proposed.choice, yes, peer.identity.network, peer.signer)
    ballot = verify_vote(body, peer.identity.network)
    before = peer.home.votes.get_ballot_item_id(ballot)
    if before is not None:
        return Sent((before,), (ALL,), "delivered")

    def along() -> None:
        _check_no_conflicting_ballot(
            peer, electors, ballot
        )  # in the transaction: another process may vote as well

    return send_items(peer, [ALL], [body], re=proposed.id, thread=proposed.id, in_transaction=along)


def list_proposals(peer: Context, *, include_closed: bool = False) -> list[ProposalStatus]:
    """Proposals and how they stand: those that are open or hold, or everything."""
    cluster = peer.identity.cluster
    known = get_votable_keys(peer)
    found = []
    for one in peer.home.votes.list_proposals():
        state = _get_proposal_state(peer, one, known.get(one.key))
        if include_closed or state in ("open", "agreed"):
            proposed = ProposalStatus(
                id=one.id,
                key=one.key,
                value=one.value,
                because=one.reason,
                sender=to_short_name(one.author, cluster),
                at=format_timestamp(one.timestamp_ms),
                state=state,
                version=one.version,
                roster=one.roster,
                **_count_ballots(peer, one),
            )
            found.append(proposed)
    return found


def _load_proposal(peer: Context, prefix: str) -> Stored:
    message = peer.home.messages.get(prefix)
    found = peer.home.votes.get_proposal(message.id)
    if message.state == "erased":
        raise NotFoundError(f"{message.id[:8]} was erased by its author; nobody can vote on it")
    if found is None and (message.kind, message.audience) == (Proposal.kind, ALL):
        raise NotFoundError(f"{message.id[:8]} is not processed yet; run `peer tick`")
    if found is None:
        raise UsageError(f"{message.id[:8]} is no proposal; `peer vote list` lists them")
    return found


def _get_votable_key(peer: Context, key: str) -> VotableKey:
    votable = get_votable_keys(peer)
    if key not in votable:
        known = ", ".join(votable) or "none"
        raise UsageError(
            f"{peer.identity.cluster} cannot vote on {key[:80]!r}; the charter allows votes on:"
            f" {known}"
        )
    return votable[key]


def _require_eligible_voter(peer: Context, votable: VotableKey) -> Electorate:
    """Who decides, this peer among them."""
    if votable.electors is None:
        raise HumanNeededError(
            f"who may vote on {votable.key} is not known here yet; run `peer tick`"
        )
    if votable.electors.name_by_key.get(peer.signer.key) != peer.name:
        raise HumanNeededError(
            f"{peer.name} may not vote on {votable.key}: its key is newer than the list of voters; a"
            " steward can name a newer one"
        )
    return votable.electors


def _check_open(peer: Context, proposal: Stored, votable: VotableKey) -> None:
    state = _get_proposal_state(peer, proposal, votable)
    if state == "open":
        return
    why = {
        "agreed": "is already agreed",
        "vetoed": "was denied by a steward",
        "void": "can no longer be agreed, because its vote is void; propose it again",
        "outdated": "is outdated; propose it again",
        "early": "comes after a vote that is not over as far as this home knows; run `peer tick`",
    }
    raise SomaError(f"{proposal.id[:8]} ({proposal.key}, version {proposal.version}) {why[state]}")


def _check_no_conflicting_ballot(peer: Context, electors: Electorate, ballot: SignedBallot) -> None:
    for other in peer.home.votes.list_ballots(ballot.slot):
        if electors.name_by_key.get(other.voter) == peer.name and ballots_conflict(ballot, other):
            item = peer.home.votes.get_ballot_item_id(other) or ""
            said = "yes" if other.yes else "no"
            raise SomaError(
                f"{peer.name} has voted {said} to {other.choice.value!r} in this vote"
                f" ({item[:8]}), which is final; two different votes would not count"
            )


def _recover_earlier_ballots(peer: Context) -> None:
    """Ballots that other lives of mine published, once in each life; ShareError."""
    state = peer.home.state
    if not state.earlier_epochs or state.get_text("votes_recalled") == state.epoch:
        return
    found: list[tuple[Item, SignedBallot]] = []
    for name in outbox.list_pages(peer.share, peer.name, None):
        with suppress(RuleError, *NOT_A_DOCUMENT_ERRORS):
            found += _extract_ballots(outbox.read_page(peer.share, None, name), peer)
    with peer.home.transaction():
        for item, ballot in found:
            peer.home.votes.add_ballots([ballot], item.id)
        state.put("votes_recalled", state.epoch)


def _extract_ballots(page: bytes, peer: Context) -> list[tuple[Item, SignedBallot]]:
    network = peer.identity.network
    items = [i for i in verify_page_allowing_erasures(page, network).items if isinstance(i, Item)]
    return [(i, verify_vote(i.body, network)) for i in items if isinstance(i.body, Vote)]


def _get_proposal_state(
    peer: Context, proposal: Stored, votable: VotableKey | None
) -> ProposalState:
    if proposal.hash in get_vetoed_hashes(peer):
        return "vetoed"
    holds = tally.get_agreed_values(peer).get(proposal.key)
    if holds is not None and (holds.proposal, holds.value) == (proposal.hash, proposal.value):
        return "agreed"
    if votable is None or votable.roster != proposal.roster:
        return "outdated"
    if votable.electors is not None:
        slot = votable.electors.make_slot(proposal.key, proposal.version)
        known = tally.get_decided_slots(peer)
        if slot in known:
            return "void" if known[slot] is None else "outdated"
    if proposal.version in tally.get_vetoed_versions(peer, votable):
        return "void"
    first = tally.get_open_version(peer, votable)
    if proposal.version == first:
        return "open"
    return "early" if proposal.version > first else "outdated"


def _count_ballots(peer: Context, proposal: Stored) -> Row:
    """Who said what, as far as this home knows."""
    electors = get_electors(peer, proposal.roster)
    if electors is None:
        return {}
    slot = electors.make_slot(proposal.key, proposal.version)
    casts = peer.home.votes.list_ballots(slot)
    lost = get_compromised_keys(peer, electors)
    counted = count(electors, slot, casts, lost)
    yes, no = (tuple(sorted(said.get(proposal.choice, ()))) for said in (counted.yes, counted.no))
    network = peer.identity.network
    void = [
        {"name": name, "ballots": [canonical.decode(encode_ballot(b, network)) for b in pair]}
        for name, pair in find_double_votes(electors, slot, casts).items()
    ]
    whose = zip(electors.names, electors.keys, strict=True)
    compromised = {name for name, keys in whose if lost.issuperset(keys)}
    silent = set(electors.names) - counted.disqualified - {*yes, *no} - compromised
    return {
        "yes": yes,
        "no": no,
        "missing": tuple(sorted(silent)),
        "void": tuple(void),
        "compromised": tuple(sorted(compromised)),
        "needed": electors.quorum,
        "voters": len(electors.names),
    }
