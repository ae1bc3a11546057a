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
from peer.extensions.collective.voting.store import VoteStore
from peer.home.effective_documents import parse_readable_body
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import JsonModel, Row, format_timestamp
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, allows, build_classifier
from soma_protocol import DAY_MS, canonical
from soma_protocol.governance.documents import DECISION, Decision, scope_contains
from soma_protocol.records import record, replace

VOTING_PERIOD_MS = DAY_MS
RECENT_MS = 7 * DAY_MS  # A proposal that has failed is listed for this long.
MIN_VOTERS = 2

ProposalState = Literal["open", "agreed", "rejected", "lapsed", "vetoed", "outdated", "untrusted"]


@record
class ProposalStatus(JsonModel):
    """A proposal with the state of its vote, as shown by `peer charter vote list`.

    Attributes:
        hash: The hash of its item, by which votes and vetoes name it.
        value: Untrusted text, like `key` and `reason`.
        state: `outdated` after a newer decision on the key, and `untrusted` if its author is not
            in the local peer's team.
        deadline: The time at which it lapses if it is still open.
        missing: The voters that are in neither `yes` nor `no`.
        needed: The number of yes votes that decide.
        voters: The number of voters.
    """

    id: str
    hash: str
    key: str
    value: str
    reason: str
    sender: str
    at: str
    state: ProposalState
    deadline: str
    yes: tuple[str, ...]
    no: tuple[str, ...]
    missing: tuple[str, ...]
    needed: int
    voters: int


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


def list_proposals(peer: LocalPeer, *, include_closed: bool = False) -> list[ProposalStatus]:
    """Return the open, agreed and recently failed proposals, or else all of them, newest first."""
    vetoes = peer.home.documents.get_derived("vetoed", lambda: _load_vetoes(peer))
    stored = [
        (canonical.decode(message.data)["at"], digest, message, has_passed)
        for item_id, digest, has_passed in peer.home[VoteStore].list_proposals()
        if (message := peer.home.messages.get(item_id, cancelled=True)).has_content
    ]
    since_ms = peer.clock.wall_ms() - RECENT_MS
    decided_keys = set()
    proposals = []
    for at_ms, digest, message, has_passed in sorted(stored, reverse=True):
        proposal = _count_votes(peer, message, digest, has_passed=bool(has_passed))
        state = proposal.state
        if proposal.hash in vetoes and state != "untrusted":
            state = "vetoed"
        elif state == "agreed":
            state = "outdated" if proposal.key in decided_keys else state
            decided_keys.add(proposal.key)
        is_recent = max(at_ms, vetoes.get(digest, 0)) >= since_ms
        if include_closed or state == "agreed" or (state != "outdated" and is_recent):
            proposals.append(replace(proposal, state=state))
    return proposals


def _count_votes(
    peer: LocalPeer, message: StoredMessage, digest: str, *, has_passed: bool
) -> ProposalStatus:
    """Return a proposal's tally, and its state regardless of vetoes and newer decisions."""
    fields = canonical.decode(message.data)
    body = fields["body"]
    voters = set(body.get("voters", ()))
    sender = peer.short_name(message.author)
    classifier = build_classifier(peer)

    def is_trusted(action: Action, item: StoredMessage) -> bool:
        return bool(item.is_local) or classifier.allows_signer(action, item.author, item.key)

    yes, no = set[str](), set[str]()
    for item_id, is_yes in peer.home[VoteStore].list_ballots(digest):
        ballot = peer.home.messages.get(item_id)
        if is_trusted(Action.COUNT_OPINION, ballot):
            (yes if is_yes else no).update(voters & {peer.short_name(ballot.author)})
    yes, no = yes - no, no - yes - {sender}
    if is_from_team := is_trusted(Action.SHOW_TEXT, message):
        yes |= voters & {sender}
    needed = len(voters) // 2 + 1
    deadline_ms = fields["at"] + VOTING_PERIOD_MS
    state: ProposalState = "lapsed" if peer.clock.wall_ms() >= deadline_ms else "open"
    # A decision outlasts the trust in its author for as long as a trusted voter stands behind it.
    if not (is_from_team or (has_passed and yes)):
        state = "untrusted"
    elif len(voters) < MIN_VOTERS:
        state = "outdated"
    elif has_passed or len(yes) >= needed:
        state = "agreed"
    elif len(voters - no) < needed:
        state = "rejected"
    return ProposalStatus(
        id=message.id,
        hash=digest,
        key=body["key"],
        value=body["value"],
        reason=body.get("reason", ""),
        sender=sender,
        at=format_timestamp(fields["at"]),
        state=state,
        deadline=format_timestamp(deadline_ms),
        yes=tuple(sorted(yes)),
        no=tuple(sorted(no)),
        missing=tuple(sorted(voters - yes - no)),
        needed=needed,
        voters=len(voters),
    )


def _load_vetoes(peer: LocalPeer) -> dict[str, int]:
    """Return the time of each veto for the whole cluster, by the hash of its proposal."""
    decisions = [
        parse_readable_body(Decision, stored)
        for stored in peer.home.documents.list_by_type(DECISION)
    ]
    return {
        decision.subject: decision.at
        for decision in decisions
        if decision.decision == "deny" and scope_contains(decision.scope, peer.identity.cluster)
    }


def list_agreed_values(peer: LocalPeer) -> list[Row]:
    """Return the `key`, the `value` and the `proposal` id of each decision that stands, by key."""
    return [
        {"key": proposal.key, "value": proposal.value, "proposal": proposal.id}
        for proposal in sorted(list_proposals(peer), key=lambda proposal: proposal.key)
        if proposal.state == "agreed"
    ]


def record_results(peer: LocalPeer) -> None:
    """Record the proposals that have passed, if a proposal, ballot or document has arrived."""
    stamp = summarize_votes(peer.home.db)
    if stamp == peer.home.state.get(TEAM_VOTES_STAMP):
        return
    votes = list_proposals(peer, include_closed=True)
    with peer.home.transaction():
        for vote in votes:
            if vote.state in ("agreed", "outdated") and len(vote.yes) >= vote.needed:
                peer.home[VoteStore].mark_passed(vote.id)
        peer.home.state.put(TEAM_VOTES_STAMP, stamp)
