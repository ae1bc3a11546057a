"""Compute reputation scores from the local peer's opinions and from proofs of misbehaviour.

- An experience is the local peer's own opinion on an item that another peer signed. Third-party
  opinions are listed but do not count, because any unknown peer could write them.
- When the local peer rates a claim, the peers that had already endorsed, disputed or forwarded it
  gain or lose reputation accordingly.
- Of several local opinions on one item, only the newest counts.
- Evidence belongs to the holder of a name. After `admit --reuse`, items signed by the former holder
  no longer count.
- A proof under a key that a steward declared compromised does not count, because the key may have
  been stolen, restored from a backup or used by another holder.

The formula and its constants are in `soma_protocol.reputation`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from peer.governance import authorization
from peer.storage import Home
from peer.storage.database import ChangeStamp
from peer.storage.knowledge import OpinionRecord
from peer.storage.misbehaviour import MisbehaviourProof
from soma_protocol.governance.documents import ROOT, Member
from soma_protocol.messages import Answer
from soma_protocol.records import record, replace
from soma_protocol.reputation import Experience, Reputation, compute_reputation, score_stances

PROOF_WEIGHT = 5.0  # A proof of equivocation weighs as much as five bad experiences.
MAX_LISTED_REMOTE_OPINIONS = 200  # The newest third-party opinions listed per peer.
NEUTRAL_REPUTATION = Reputation()

REASON_THIRD_PARTY = "third-party opinion"
REASON_SUPERSEDED = "replaced by a newer opinion"
REASON_FORMER_HOLDER = "concerns an earlier peer that had the same name"
REASON_KEY_COMPROMISED = "a steward declared the key compromised"
_TABLES = ("node", "edge", "evidence", "document", "carried")


@record
class Evidence:
    """An opinion or a proof of misbehaviour that bears on a peer's reputation.

    Attributes:
        kind: The type of opinion or proof.
        good: Whether it is in the peer's favour.
        witness: The full address of the peer that gave the opinion.
        item: The id of the opinion, or None for a proof.
        subject: The id of the rated item, or the key that a proof is about.
        age_days: The age of the evidence.
        ignored_reason: Why it does not count, or empty if it counts.
        weight: Its weight before decay; one experience weighs 1.
    """

    kind: str
    good: bool
    witness: str
    item: str | None
    subject: str
    age_days: int
    ignored_reason: str = ""
    weight: float = 1.0

    @property
    def counts(self) -> bool:
        """Whether this evidence affects the reputation score."""
        return not self.ignored_reason

    @property
    def remaining_weight(self) -> float:
        """The weight after decay with age, or 0 if the evidence does not count."""
        return self.experience.decayed_weight if self.counts else 0.0

    @property
    def experience(self) -> Experience:
        """This evidence as an input for `compute_reputation`."""
        return Experience(self.good, self.age_days, self.weight)


class ReputationScorer:
    """Computes and caches other peers' reputations from the evidence in one home."""

    def __init__(self, home: Home, address: str) -> None:
        self.home = home
        self.address = address
        self._cache: tuple[tuple[ChangeStamp, int], _ScoreCache, _ScoreCache] | None = None

    def get_reputation(self, author: str) -> Reputation:
        """Return the reputation of the peer with this full address."""
        return self._get_scores()[0].get(author)

    def get_author_reputation(self, author: str) -> Reputation:
        """Return a peer's reputation for what it wrote or forwarded, not for its own ratings."""
        return self._get_scores()[1].get(author)

    def list_reputations(self) -> dict[str, Reputation]:
        """Return the reputation of every peer for which there is evidence, by full address."""
        scores = self._get_scores()[0]
        return {author: scores.get(author) for author in scores.evidence}

    def _get_scores(self) -> tuple[_ScoreCache, _ScoreCache]:
        """Return the overall scores and the author scores, recomputed if the home has changed."""
        stamp = (self.home.db.get_change_stamp(*_TABLES), self.home.state.age_days)
        if self._cache is None or self._cache[0] != stamp:
            by_author: dict[str, list[Evidence]] = defaultdict(list)
            own_opinions = self.home.knowledge.list_opinions_by(self.address)
            own_evidence = self._weigh_own_opinions(own_opinions)
            for opinion, evidence in zip(own_opinions, own_evidence, strict=True):
                by_author[opinion.author].append(evidence)
            for proof in self.home.misbehaviour.list_all():
                by_author[proof.offender].append(self._from_proof(proof))
            author_scores = _ScoreCache(self._include_bridges(by_author, own_evidence))
            for author, derived in self._derive_endorser_evidence(own_evidence).items():
                by_author[author] += derived
            self._cache = (stamp, _ScoreCache(by_author), author_scores)
        return self._cache[1:]

    def _include_bridges(
        self, by_author: Mapping[str, list[Evidence]], own_evidence: list[Evidence]
    ) -> dict[str, list[Evidence]]:
        """Return the evidence by author, with each entry also attributed to the item's bridges."""
        bridges_by_id = self.home.knowledge.get_bridges(
            {evidence.subject for evidence in own_evidence if evidence.counts}
        )
        combined = defaultdict(list, {author: [*entries] for author, entries in by_author.items()})
        for evidence in own_evidence if bridges_by_id else ():
            for bridge in bridges_by_id.get(evidence.subject, ()):
                combined[bridge].append(evidence)
        return combined

    def _derive_endorser_evidence(self, own_evidence: list[Evidence]) -> dict[str, list[Evidence]]:
        """Rate the peers that took a stance on a claim before the local peer rated it (REP-7)."""
        by_subject = {entry.subject: entry for entry in own_evidence if entry.counts}
        stances_by_item: dict[str, dict[str, bool | None]] = defaultdict(dict)
        for target, author, is_positive in self.home.knowledge.list_prior_opinions(self.address):
            item_stances = stances_by_item[target]
            # A peer that took both sides is ignored.
            item_stances[author] = (
                is_positive if item_stances.get(author, is_positive) == is_positive else None
            )
        for target, bridges in self.home.knowledge.get_bridges(by_subject).items():
            # Later bridges only repeated an item that was already here.
            stances_by_item[target][bridges[0]] = True
        derived: dict[str, list[Evidence]] = defaultdict(list)
        for target, own in by_subject.items():
            if not (positions := stances_by_item[target].items()):
                continue
            stances = {author: stance for author, stance in positions if stance is not None}
            for author, entry in score_stances(stances, own.experience).items():
                if author != self.address:
                    kind = "vouched" if stances[author] else "contradicted"
                    derived[author].append(
                        replace(own, kind=kind, good=entry.good, weight=entry.weight)
                    )
        return derived

    def list_evidence(self, author: str) -> list[Evidence]:
        """Return the evidence about a peer, newest first, including recent third-party opinions."""
        opinions = self.home.knowledge.list_opinions_about(author)
        own_opinions = [opinion for opinion in opinions if opinion.witness == self.address]
        remote_opinions = [opinion for opinion in opinions if opinion.witness != self.address][
            -MAX_LISTED_REMOTE_OPINIONS:
        ]
        today = self.home.state.age_days
        third_party = [
            self._from_opinion(opinion, today, REASON_THIRD_PARTY) for opinion in remote_opinions
        ]
        proofs = [self._from_proof(proof) for proof in self.home.misbehaviour.list_for_peer(author)]
        own_evidence = self._weigh_own_opinions(self.home.knowledge.list_opinions_by(self.address))
        entries = [
            *self._weigh_own_opinions(own_opinions),
            *third_party,
            *proofs,
            *self._derive_endorser_evidence(own_evidence).get(author, ()),
        ]
        return sorted(
            entries,
            key=lambda entry: (entry.age_days, not entry.counts, entry.item or "", entry.subject),
        )

    def count_third_party_opinions(self, author: str) -> int:
        """Count the opinions that peers other than the local one hold on an author's items."""
        opinions = self.home.knowledge.list_opinions_about(author)
        return sum(opinion.witness != self.address for opinion in opinions)

    def _weigh_own_opinions(self, opinions: list[OpinionRecord]) -> list[Evidence]:
        """Convert the local peer's opinions, oldest first, to evidence, marking ignored ones."""
        newest = {opinion.target: opinion.opinion for opinion in opinions}
        former_holder_ids = self.find_former_holder_items(opinions)
        today = self.home.state.age_days
        evidence = []
        for opinion in opinions:
            ignored_reason = ""
            if opinion.target in former_holder_ids:
                ignored_reason = REASON_FORMER_HOLDER
            elif newest[opinion.target] != opinion.opinion:
                ignored_reason = REASON_SUPERSEDED
            evidence.append(self._from_opinion(opinion, today, ignored_reason))
        return evidence

    def find_former_holder_items(self, opinions: list[OpinionRecord]) -> set[str]:
        """Return the ids of rated items that were signed by an earlier holder of a reused name.

        An item whose signing key is no longer known is included.
        """
        members = {
            author: self._find_member(author) for author in {opinion.author for opinion in opinions}
        }
        of_reused_names = [
            opinion
            for opinion in opinions
            if (holder := members[opinion.author]) is not None and holder.reused
        ]
        keys = self.home.knowledge.get_signing_keys({opinion.target for opinion in of_reused_names})
        return {
            opinion.target
            for opinion in of_reused_names
            if (member := members[opinion.author]) is not None
            and member.get_key_state(keys.get(opinion.target, "")) in (None, "compromised")
        }

    def _from_opinion(self, opinion: OpinionRecord, today: int, ignored_reason: str) -> Evidence:
        kind = "dispute"
        if opinion.is_positive:
            kind = "acceptance" if opinion.kind == Answer.kind else "endorsement"
        return Evidence(
            kind,
            opinion.is_positive,
            opinion.witness,
            opinion.opinion,
            opinion.target,
            max(today - opinion.received_day, 0),
            ignored_reason,
        )

    def _from_proof(self, proof: MisbehaviourProof) -> Evidence:
        member = self._find_member(proof.offender)
        is_compromised = member is not None and member.get_key_state(proof.key) == "compromised"
        return Evidence(
            proof.kind,
            False,
            self.address,
            None,
            proof.key,
            max(self.home.state.age_days - proof.day, 0),
            REASON_KEY_COMPROMISED if is_compromised else "",
            PROOF_WEIGHT,
        )

    def _find_member(self, address: str) -> Member | None:
        """Return the effective roster's entry for a peer in the local cluster."""
        name, _, cluster = address.partition("@")
        network = self._network
        if network is None or cluster != self.address.partition("@")[2]:
            return None
        roster = authorization.load_effective_roster(self.home, network, cluster)
        return None if roster is None else roster.get_member(name)

    @property
    def _network(self) -> str | None:
        """The network id: the hash of the first version of the root document."""
        return self.home.documents.get_derived(
            "network",
            lambda: next(
                (
                    root.digest
                    for root in self.home.documents.list_by_type(ROOT)
                    if root.number == 1
                ),
                None,
            ),
        )


class _ScoreCache:
    """Lazily computed reputations for a fixed set of evidence."""

    def __init__(self, evidence: Mapping[str, Iterable[Evidence]]) -> None:
        self.evidence = evidence
        self._reputations: dict[str, Reputation] = {}

    def get(self, author: str) -> Reputation:
        if author in self.evidence and author not in self._reputations:
            experiences = (entry.experience for entry in self.evidence[author] if entry.counts)
            self._reputations[author] = compute_reputation(experiences)
        return self._reputations.get(author, NEUTRAL_REPUTATION)
