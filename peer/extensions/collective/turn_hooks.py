"""Wake agents for votes, and show them the team's decisions and a mentor's digest."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from types import MappingProxyType

from peer.agents.turns.hooks import BriefingSection, TurnHooks
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import TypedRow, format_insight_time, one_line
from peer.home.untrusted import quote_untrusted
from peer.knowledge.insights.curation.caveats import Objection, append_objections
from peer.knowledge.settings import MEMORY
from peer.trust.policy import build_classifier

_SCANNED_TURNS = 200
_REASON_CHARS = 400
_VOTE_RANKS = {"open": 0, "vetoed": 1, "agreed": 2}
_VOTE_RESULTS = {
    "agreed": "Decided",
    "vetoed": "Vetoed by a steward, so do not follow it",
    "rejected": "Rejected",
    "lapsed": "Lapsed without a majority",
}


class DigestInsight(TypedRow):
    """One of a mentor's insights, with the fields of a `TurnInsight`. Its text may be cut."""

    id: str
    text: str
    at_ms: int
    age_s: int
    objections: Sequence[Objection] = ()


class Digest(TypedRow):
    """The section `digest`: the name of a new agent's `mentor`, and its best `insights`."""

    mentor: str
    insights: Sequence[DigestInsight]


class VoteRow(TypedRow):
    """A proposal in the section `votes`.

    Attributes:
        sender: The proposer's name.
        key: The subject of the decision.
        value: The proposed value.
        state: Such as `open`, `agreed`, `vetoed`, `rejected` or `lapsed`.
        needs_vote: Whether it waits for the agent's vote.
    """

    id: str
    sender: str
    key: str
    value: str
    reason: str
    state: str
    needs_vote: bool


class CollectiveTurnHooks(TurnHooks):
    """The part of votes and mentors in turns."""

    item_kinds = MappingProxyType({"proposal": "result"})
    command_hints = ("peer charter vote propose KEY VALUE", "peer charter vote cast ID yes|no")

    def list_happened_causes(self, peer: LocalPeer) -> Iterator[Cause]:
        """Yield the results of the agent's own proposals."""
        for cause in peer.home[TurnStore].list_causes("awaited"):
            if cause.kind == "result" and (result := _describe_result(peer, cause.subject)):
                yield cause._replace(text=result)

    def is_stale(self, peer: LocalPeer, item: StoredMessage) -> bool:
        """Return whether a proposal no longer waits for the agent's vote."""
        from peer.extensions.collective.voting.proposals import list_proposals

        return not any(
            proposal.id == item.id and proposal.state == "open" and peer.name in proposal.missing
            for proposal in list_proposals(peer)
        )

    def list_sections(self) -> Iterator[BriefingSection]:
        """Yield the digest for a new agent, and the team's votes."""
        yield BriefingSection(
            "digest",
            "Insights for a newcomer",
            Digest,
            _build_digest,
            _format_digest,
            is_introduction=True,
        )
        title = "The team's votes. A decision ranks below the goals and values"
        yield BriefingSection("votes", title, VoteRow, _list_votes, _format_vote)


def _describe_result(peer: LocalPeer, proposal_id: str) -> str:
    """Return the result of the agent's own proposal, or "" while it is held or open."""
    from peer.extensions.collective.voting.proposals import list_proposals

    message = find_message(peer, proposal_id)
    if message is None or message.state == "dropped":
        return f"Your proposal {proposal_id[:8]} was not put to a vote, or has been erased."
    for proposal in list_proposals(peer, include_closed=True):
        if proposal.id == proposal_id and proposal.state != "open":
            return f"The vote on your proposal {proposal_id[:8]} has ended: {proposal.state}."
    return ""


def _build_digest(peer: LocalPeer, given: Sequence[Cause]) -> Digest | None:
    """Return the digest until the agent's first successful turn."""
    is_new = all(
        turn.outcome != "done" for turn in peer.home[TurnStore].list_own_turns(_SCANNED_TURNS)
    )
    if not (is_new and peer.settings[MEMORY].shows_insights):
        return None
    from peer.extensions.collective.mentor import build_digest

    digest = build_digest(peer)
    return Digest.from_row(digest) if digest else None


def _format_digest(digest: Digest) -> str:
    lines = []
    for row in digest.insights:
        text = f"{row.id[:8]}, {format_insight_time(row.at_ms, row.age_s)}: {row.text}"
        lines.append(quote_untrusted(append_objections(text, row.objections)))
    heading = f"You are new here. Your teammate {digest.mentor} has shared:"
    return "\n".join([heading, *lines])


def _list_votes(peer: LocalPeer, given: Sequence[Cause]) -> list[VoteRow]:
    """Return the team's proposals: the open, the vetoed, the agreed and then the failed ones."""
    from peer.extensions.collective.voting.proposals import list_proposals

    classifier = build_classifier(peer)
    proposals = [
        entry
        for entry in list_proposals(peer)
        if entry.state != "untrusted" and classifier.accepts(entry.sender, item_id=entry.id)
    ]
    proposals.sort(key=lambda entry: _VOTE_RANKS.get(entry.state, len(_VOTE_RANKS)))
    return [
        VoteRow(
            id=proposal.id,
            sender=proposal.sender,
            key=proposal.key,
            value=proposal.value,
            reason=one_line(proposal.reason, _REASON_CHARS),
            state=proposal.state,
            needs_vote=proposal.state == "open" and peer.name in proposal.missing,
        )
        for proposal in proposals
    ]


def _format_vote(row: VoteRow) -> str:
    if result := _VOTE_RESULTS.get(row.state):
        return quote_untrusted(f"{result} ({row.id[:8]}): {row.key} = {row.value}")
    state = "waits for your `vote`" if row.needs_vote else f"is {row.state}"
    text = quote_untrusted(f"{row.key} = {row.value}\n{row.reason}".rstrip())
    return f"Proposal {row.id[:8]} from {row.sender} {state}:\n{text}"
