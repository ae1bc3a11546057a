"""Count the votes of a team, which is a peer together with the peers that it trusts.

A proposal lists its voters, so agents that join or pause later do not move the quorum. It passes
once more than half of them have voted yes, and counts as its author's own yes. A reader counts only
the ballots of peers that it trusts. It records a result, which then outlasts the removal of a
voter. The newest decision on a key stands until a steward vetoes it.
"""

from __future__ import annotations

import json
from typing import Literal

from peer.extensions.collective.state_keys import TEAM_VOTES_STAMP
from peer.extensions.collective.statistics import summarize_votes
from peer.extensions.collective.voting.electorate import get_regional_keys, get_vetoes
from peer.extensions.collective.voting.store import StoredProposal, VoteStore
from peer.extensions.collective.wire.voting import Electorate, Slot, tally_ballots
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, Classifier, allows, build_classifier
from soma_protocol import DAY_MS, canonical
from soma_protocol.records import record, replace

VOTING_PERIOD_MS = DAY_MS
MIN_VOTERS = 2
TeamVoteState = Literal["open", "agreed", "rejected", "lapsed", "vetoed", "outdated", "untrusted"]


@record
class TeamVote:
    """A team's proposal with its tally.

    Attributes:
        electors: The listed voters, with those of their keys that the local peer trusts.
        yes: The names of the voters in favour.
        no: The names of the voters against.
        state: See `ProposalStatus`.
    """

    proposal: StoredProposal
    electors: Electorate
    yes: frozenset[str]
    no: frozenset[str]
    state: TeamVoteState = "open"

    @property
    def slot(self) -> Slot:
        """The voting round that ballots on this proposal name."""
        return self.electors.make_slot(self.proposal.key, self.proposal.version)

    @property
    def quorum(self) -> int:
        """The number of yes votes that decide."""
        return len(self.electors.names) // 2 + 1

    @property
    def deadline_ms(self) -> int:
        """The wall-clock time at which the proposal lapses if it is still open."""
        return self.proposal.at + VOTING_PERIOD_MS


def select_voters(peer: LocalPeer) -> tuple[str, ...]:
    """Return the names of the trusted agents that can be woken now, including the local one.

    In a team without agents, its other live members vote instead, except the stewards' mailboxes.
    """
    authorization = get_authorization(peer)
    team = [
        name for name in authorization.active_members if allows(peer, Action.COUNT_OPINION, name)
    ]
    agents = [name for name in team if (member := authorization.find_member(name)) and member.host]
    available = {
        name
        for name, neighbour in peer.home.neighbours.all().items()
        if neighbour.state in ("alive", "late") and neighbour.lifecycle not in ("paused", "left")
        if json.loads(neighbour.agent or "{}").get("state") != "paused"
    }
    if not authorization.is_mailbox:
        available.add(peer.name)
    return tuple(sorted(available.intersection(agents or team).difference(authorization.mailboxes)))


def list_team_votes(peer: LocalPeer) -> list[TeamVote]:
    """Return the proposals that were published in the local cluster for a team, newest first."""
    classifier = build_classifier(peer)
    passed = {choice.proposal for _, choice in peer.home[VoteStore].list_results()}
    regional_keys = get_regional_keys(peer)
    proposals = peer.home[VoteStore].list_proposals()
    decided_keys = set()
    votes = []
    for proposal in sorted(proposals, key=lambda entry: (entry.at, entry.hash), reverse=True):
        message = peer.home.messages.get(proposal.id)
        if proposal.key in regional_keys or not message.has_content:
            continue
        vote = _count_vote(peer, proposal, message, classifier, has_passed=proposal.hash in passed)
        if vote.state == "agreed":
            if proposal.key in decided_keys:
                vote = replace(vote, state="outdated")
            decided_keys.add(proposal.key)
        votes.append(vote)
    return votes


def _count_vote(
    peer: LocalPeer,
    proposal: StoredProposal,
    message: StoredMessage,
    classifier: Classifier,
    *,
    has_passed: bool,
) -> TeamVote:
    names = sorted(set(canonical.decode(message.data)["body"].get("voters", ())))
    name_by_key = {
        entry.key: member.name
        for member in filter(None, map(get_authorization(peer).find_member, names))
        for entry in member.keys
        if classifier.allows_signer(Action.COUNT_OPINION, member.name, entry.key)
    }
    electors = Electorate(proposal.roster, proposal.hash, tuple(names), name_by_key)
    slot = electors.make_slot(proposal.key, proposal.version)
    tally = tally_ballots(electors, slot, peer.home[VoteStore].list_ballots(slot))
    is_author_trusted = message.is_local or classifier.allows_signer(
        Action.SHOW_TEXT, proposal.author, message.key
    )
    yes = tally.yes.get(proposal.choice, frozenset())
    if is_author_trusted and peer.short_name(proposal.author) in names:
        yes |= {peer.short_name(proposal.author)}
    vote = TeamVote(proposal, electors, yes, tally.no.get(proposal.choice, frozenset()) - yes)
    # A decision outlasts the trust in its author for as long as a trusted voter stands behind it.
    if not (is_author_trusted or (has_passed and yes)):
        return replace(vote, state="untrusted")
    if proposal.hash in get_vetoes(peer):
        return replace(vote, state="vetoed")
    if len(names) < MIN_VOTERS:  # Version 0.4 listed no voters.
        return replace(vote, state="outdated")
    if has_passed or len(yes) >= vote.quorum:
        return replace(vote, state="agreed")
    if len(names) - len(vote.no) < vote.quorum:
        return replace(vote, state="rejected")
    return replace(vote, state="lapsed") if peer.clock.wall_ms() >= vote.deadline_ms else vote


def record_results(peer: LocalPeer) -> None:
    """Record the proposals that have passed, if a proposal, ballot or document has arrived."""
    stamp = summarize_votes(peer.home.db)
    if stamp == peer.home.state.get(TEAM_VOTES_STAMP):
        return
    votes = list_team_votes(peer)
    with peer.home.transaction():
        for vote in votes:
            if vote.state in ("agreed", "outdated") and len(vote.yes) >= vote.quorum:
                peer.home[VoteStore].add_result(vote.slot, vote.proposal.choice)
        peer.home.state.put(TEAM_VOTES_STAMP, stamp)
