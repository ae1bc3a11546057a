"""Compute reputation scores from opinions, the results of work and proofs of misbehaviour.

First-hand evidence is what the local peer observed:

- Its user's opinions on items that another peer signed. The peers that had already endorsed,
  disputed or forwarded such an insight gain or lose reputation accordingly.
- Its agents' feedback, and the accepted and rejected results of work done for it. Both are capped.
- Proofs of misbehaviour. A proof under a key that a steward declared compromised does not count,
  because the key may have been stolen, restored from a backup or used by another holder.

*Reports* are the opinions of trusted peers, limited as `peer.knowledge.reputation.evidence`
describes. They count for a peer's reputation, but never for the weight of that peer's own
statements, so friends cannot promote each other. The opinions of all other peers are listed but do
not count, nor do reports on an insight that the local user has rated.

An item counts once, however many peers rate it (REP-100). The rating `outdated` is no evidence
about an author, because facts change. A copy of another insight can lose score, but earns none.

Of one peer's opinions on one item, only the newest counts. Evidence belongs to the holder of a
name: after `admit --reuse`, items signed by the former holder no longer count.

The formula and its constants are in `soma_protocol.reputation`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property

from peer.home.effective_documents import load_effective_roster
from peer.home.extension_points import list_hooks
from peer.home.storage import Home, state_keys, statistics
from peer.home.storage.governance.misbehaviour import MisbehaviourProof
from peer.knowledge.hooks import KnowledgeHooks, WorkResult
from peer.knowledge.reputation.evidence import (
    Evidence,
    cap_evidence,
    sum_evidence,
    weigh_ratings,
)
from peer.knowledge.storage.graph import KnowledgeStore, OpinionRecord
from peer.trust.governance.muting import list_muted
from peer.trust.policy import Action, Classifier
from soma_protocol.governance.documents import ROOT, VALID_STATES, Member, Roster
from soma_protocol.messages import Answer
from soma_protocol.records import replace
from soma_protocol.reputation import Reputation, is_discredited, score_stances

PROOF_WEIGHT = 5.0  # A proof of equivocation weighs as much as five bad experiences.
MAX_RESULTS_WEIGHT = 2.0  # For one worker's results, so that poor work never ranks below lying.
MAX_REPORTS_PER_WITNESS = 200  # Only a trusted peer's newest opinions count.
MAX_LISTED_REMOTE_OPINIONS = 200  # The newest opinions of other peers listed per peer.

REASON_UNTRUSTED = "not from a trusted peer"
REASON_OVERRULED = "you rated this yourself"
REASON_TOO_OLD = "not among its author's newest opinions"
REASON_DISCREDITED_WITNESS = "from a discredited peer"
REASON_DISCREDITED_WORKER = "does not make up for wrong insights"
REASON_SUPERSEDED = "replaced by a newer opinion"
REASON_COPY = "the insight repeats another"
REASON_FORMER_HOLDER = "concerns an earlier peer that had the same name"
REASON_KEY_COMPROMISED = "a steward declared the key compromised"
_TABLES = ("node", "edge", "misbehaviour", "document", "forwarded_item")

EvidenceByPeer = Mapping[str, list[Evidence]]


class ReputationScorer:
    """Computes and caches other peers' reputations from the evidence in one home."""

    def __init__(self, home: Home, address: str) -> None:
        self.home = home
        self.address = address
        extra_tables = (
            name for hooks in list_hooks(KnowledgeHooks) for name in hooks.result_tables
        )
        self._tables = (*_TABLES, *extra_tables)
        self._cache: tuple[object, _Ledger] | None = None

    @property
    def classifier(self) -> Classifier:
        """The classifier for the present state of the home."""
        return self._get_ledger().classifier

    def get_reputation(self, author: str) -> Reputation:
        """Return the reputation of the peer with this full address, from all of the evidence."""
        return self._get_ledger().overall_scores.get(author)

    def get_first_hand_reputation(self, author: str) -> Reputation:
        """Return a peer's reputation without reports, which weights its statements."""
        return self._get_ledger().first_hand_scores.get(author)

    def get_author_reputation(self, author: str) -> Reputation:
        """Return a peer's first-hand reputation for what it wrote or forwarded."""
        return self._get_ledger().author_scores.get(author)

    def is_discredited(self, author: str) -> bool:
        """Return whether so many of a peer's insights were wrong that none is relied on (REP-9)."""
        ledger = self._get_ledger()
        return author != self.address and author in ledger.suspects and author in ledger.discredited

    def list_discredited(self) -> list[str]:
        """Return the full addresses of the discredited peers, in alphabetical order."""
        return sorted(self._get_ledger().discredited)

    def list_proven(self, lead: float) -> list[str]:
        """Return the rated peers whose good evidence outweighs the bad by more than `lead`."""
        ledger = self._get_ledger()
        scores = {author: ledger.overall_scores.get(author) for author in ledger.ratings}
        return [author for author, score in scores.items() if score.good - score.bad > lead]

    def is_credible(self, address: str) -> bool:
        """Return whether a peer is trusted and not discredited."""
        return self.classifier.allows(Action.COUNT_OPINION, address) and not self.is_discredited(
            address
        )

    def is_credible_signer(self, address: str, key: str | None) -> bool:
        """Return whether a peer is credible, and an item signed with a key is really its own."""
        return self.is_credible(address) and self.classifier.is_valid_signer(address, key)

    def list_credible_others(self) -> list[str]:
        """Return the full addresses of the other peers that are trusted and not discredited."""
        ledger = self._get_ledger()
        others = set(ledger.classifier.list_allowed(Action.COUNT_OPINION))
        discredited = {other for other in others & ledger.suspects if self.is_discredited(other)}
        return sorted(others - discredited)

    def filter_credible(self, opinions: list[OpinionRecord]) -> list[OpinionRecord]:
        """Return the opinions that were verifiably given by credible peers."""
        verified = self._get_ledger().filter_trusted(opinions)
        return [opinion for opinion in verified if not self.is_discredited(opinion.witness)]

    def list_reputations(self) -> dict[str, Reputation]:
        """Return the reputation of every peer for which there is evidence, by full address."""
        ledger = self._get_ledger()
        authors = {*ledger.ratings, *ledger.stances, *ledger.results}
        return {author: ledger.overall_scores.get(author) for author in authors}

    def list_evidence(self, author: str) -> list[Evidence]:
        """Return the evidence about a peer, newest first, including what does not count."""
        ledger = self._get_ledger()
        entries = ledger.list_overall(author)
        listed_ids = {entry.item for entry in entries}
        others = [
            opinion
            for opinion in self.home[KnowledgeStore].list_opinions_about(author)
            if opinion.opinion not in listed_ids
        ][-MAX_LISTED_REMOTE_OPINIONS:]
        trusted = set(ledger.filter_trusted(others))
        entries += [
            ledger.convert_opinion(
                opinion, REASON_TOO_OLD if opinion in trusted else REASON_UNTRUSTED
            )
            for opinion in others
        ]
        return sorted(
            entries,
            key=lambda entry: (entry.age_days, not entry.counts, entry.item or "", entry.subject),
        )

    def count_third_party_opinions(self, author: str) -> int:
        """Count the opinions that peers other than the local one hold on an author's items."""
        opinions = self.home[KnowledgeStore].list_opinions_about(author)
        return sum(opinion.witness != self.address for opinion in opinions)

    def list_results(self) -> list[WorkResult]:
        """Return the results of the current holders of their names, oldest first."""
        return self._get_ledger().work_results

    def _get_ledger(self) -> _Ledger:
        """Return the evidence, which is read again if the home has changed."""
        home = self.home
        stamp = (home.db.get_change_stamp(*self._tables), home.state.age_days, list_muted(home))
        if self._cache is None or self._cache[0] != stamp:
            self._cache = (stamp, _Ledger(home, self.address))
        return self._cache[1]


class _Ledger:
    """The evidence in one state of a home. Each kind is read when it is first needed."""

    def __init__(self, home: Home, address: str) -> None:
        self.home = home
        self.address = address
        self._today = home.state.age_days
        self.overall_scores = _ScoreCache(self.list_overall)
        self.first_hand_scores = _ScoreCache(self._list_first_hand)
        self.author_scores = _ScoreCache(lambda author: self._authorship.get(author, ()))

    @cached_property
    def classifier(self) -> Classifier:
        """The classifier for this state of the home."""
        return Classifier(self.home, self.address, self._roster)

    def list_overall(self, author: str) -> list[Evidence]:
        """Return all of the evidence about a peer."""
        results = self.results.get(author, [])
        if results and author in self.discredited:
            results = [
                replace(entry, ignored_reason=REASON_DISCREDITED_WORKER) if entry.good else entry
                for entry in results
            ]
        sources = (self.ratings, self.stances)
        return [*(entry for source in sources for entry in source.get(author, ())), *results]

    def _list_first_hand(self, author: str) -> list[Evidence]:
        sources = (self.judgements, self.stances, self.results)
        return [entry for source in sources for entry in source.get(author, ())]

    @cached_property
    def _own_opinions(self) -> list[OpinionRecord]:
        return self.home[KnowledgeStore].list_opinions_by(self.address)

    @cached_property
    def _user_opinions(self) -> list[OpinionRecord]:
        return [opinion for opinion in self._own_opinions if not opinion.is_feedback]

    @cached_property
    def _user_evidence(self) -> list[Evidence]:
        return self._weigh_opinions(self._user_opinions)

    @cached_property
    def judgements(self) -> EvidenceByPeer:
        """The local peer's opinions and the proofs of misbehaviour."""
        return self._combine(self._own_opinions)

    @cached_property
    def stances(self) -> EvidenceByPeer:
        """The evidence about the peers that rated an insight before the local user did."""
        return self._derive_endorser_evidence(self._user_evidence) if self._user_evidence else {}

    @cached_property
    def _authorship(self) -> EvidenceByPeer:
        return self._include_bridges(self.judgements, self._user_evidence)

    @cached_property
    def work_results(self) -> list[WorkResult]:
        """The stored results, without those of earlier holders of a reused name."""
        return [
            result
            for hooks in list_hooks(KnowledgeHooks)
            for result in hooks.list_results(self.home)
            if (member := self._find_member(result.worker)) is None
            or not member.reuse_count
            or member.get_key_state(result.key or "") in VALID_STATES
        ]

    @cached_property
    def results(self) -> EvidenceByPeer:
        """The accepted and rejected results of other peers."""
        by_worker: dict[str, list[Evidence]] = defaultdict(list)
        for result in self.work_results:
            if result.worker:
                kind = "accepted result" if result.is_accepted else "rejected result"
                age_days = max(self._today - result.day, 0)
                by_worker[result.worker].append(
                    Evidence(kind, result.is_accepted, self.address, None, result.id, age_days)
                )
        return {
            worker: cap_evidence(entries, MAX_RESULTS_WEIGHT)
            for worker, entries in by_worker.items()
        }

    @cached_property
    def ratings(self) -> EvidenceByPeer:
        """The judgements together with the opinions of trusted peers that are not discredited."""
        knowledge = self.home[KnowledgeStore]
        reports = [
            opinion
            for witness in self.classifier.list_allowed(Action.COUNT_OPINION)
            for opinion in knowledge.list_recent_opinions_by(witness, MAX_REPORTS_PER_WITNESS)
        ]
        if not reports:
            return self.judgements
        opinions = [*self._own_opinions, *self.filter_trusted(reports)]
        ratings = self._combine(opinions)
        witnesses = _find_discredited(ratings) & {opinion.witness for opinion in reports}
        return self._combine(opinions, witnesses) if witnesses else ratings

    def _combine(
        self, opinions: list[OpinionRecord], discredited: Collection[str] = ()
    ) -> EvidenceByPeer:
        """Weigh opinions, except those of discredited witnesses, and add the proofs."""
        overruled_ids = {entry.subject for entry in self._user_evidence if entry.counts}
        by_author: dict[str, list[Evidence]] = defaultdict(list)
        eligible = []
        for opinion in opinions:
            if opinion.witness == self.address and not opinion.is_feedback:
                continue
            if opinion.witness in discredited:
                reason = REASON_DISCREDITED_WITNESS
            elif opinion.target in overruled_ids:
                reason = REASON_OVERRULED
            else:
                eligible.append(opinion)
                continue
            by_author[opinion.author].append(self.convert_opinion(opinion, reason))
        for opinion, entry in zip(eligible, self._weigh_opinions(eligible), strict=True):
            by_author[opinion.author].append(entry)
        weighted = weigh_ratings(by_author, self.address)
        for opinion, entry in zip(self._user_opinions, self._user_evidence, strict=True):
            weighted.setdefault(opinion.author, []).append(entry)
        for proof in self.home.misbehaviour.list_all():
            weighted.setdefault(proof.offender, []).append(self._from_proof(proof))
        return weighted

    @cached_property
    def suspects(self) -> set[str]:
        """A superset of `discredited` that is much cheaper to compute, for the prompt hook."""
        disputes = self.home[KnowledgeStore].count_disputes_by_author()
        return {proof.offender for proof in self.home.misbehaviour.list_all()} | {
            author for author, count in disputes.items() if is_discredited(Reputation(bad=count))
        }

    @cached_property
    def discredited(self) -> set[str]:
        """The addresses of the discredited peers. A tick may have stored them already."""
        prepared = self.home.state.get(state_keys.KNOWLEDGE_STAMP)
        if prepared and prepared == statistics.summarize_knowledge(self.home.db):
            return set((self.home.state.get(state_keys.DISCREDITED_PEERS) or "").split())
        return _find_discredited(self.ratings)

    def filter_trusted(self, opinions: list[OpinionRecord]) -> list[OpinionRecord]:
        """Return the opinions that trusted peers signed with a valid key, in this cluster."""
        trusted = [
            opinion
            for opinion in opinions
            if self.classifier.allows(Action.COUNT_OPINION, opinion.witness)
        ]
        ids = [opinion.opinion for opinion in trusted]
        keys = self.home.nodes.get_forwarded_keys(ids)
        keys |= {item_id: [key] for item_id, key in self.home.nodes.get_signing_keys(ids).items()}
        return [
            opinion
            for opinion in trusted
            if any(
                self.classifier.is_valid_signer(opinion.witness, key)
                for key in keys.get(opinion.opinion, (None,))
            )
        ]

    def _include_bridges(
        self, by_author: Mapping[str, list[Evidence]], own_evidence: list[Evidence]
    ) -> dict[str, list[Evidence]]:
        """Return the evidence by author, with each entry also attributed to the item's bridges."""
        bridges_by_id = self.home.nodes.get_bridges(
            {evidence.subject for evidence in own_evidence if evidence.counts}
        )
        combined = defaultdict(list, {author: [*entries] for author, entries in by_author.items()})
        for evidence in own_evidence if bridges_by_id else ():
            for bridge in bridges_by_id.get(evidence.subject, ()):
                combined[bridge].append(evidence)
        return combined

    def _derive_endorser_evidence(self, own_evidence: list[Evidence]) -> dict[str, list[Evidence]]:
        """Rate the peers that took a stance on an insight before this peer rated it (REP-1)."""
        by_subject = {entry.subject: entry for entry in own_evidence if entry.counts}
        stances_by_item: dict[str, dict[str, bool | None]] = defaultdict(dict)
        for target, author, is_positive in self.home[KnowledgeStore].list_prior_opinions(
            self.address
        ):
            item_stances = stances_by_item[target]
            # A peer that took both sides is ignored.
            item_stances[author] = (
                is_positive if item_stances.get(author, is_positive) == is_positive else None
            )
        for target, bridges in self.home.nodes.get_bridges(by_subject).items():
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

    def _weigh_opinions(self, opinions: list[OpinionRecord]) -> list[Evidence]:
        """Convert opinions, each peer's oldest first, to evidence, marking ignored ones."""
        newest = {(opinion.witness, opinion.target): opinion.opinion for opinion in opinions}
        former_holder_ids = self.find_former_holder_items(opinions)
        copies = self.home.nodes.get_sources({opinion.target for opinion in opinions})
        evidence = []
        for opinion in opinions:
            ignored_reason = ""
            if opinion.target in former_holder_ids:
                ignored_reason = REASON_FORMER_HOLDER
            elif opinion.is_positive and opinion.target in copies:
                ignored_reason = REASON_COPY
            elif newest[opinion.witness, opinion.target] != opinion.opinion:
                ignored_reason = REASON_SUPERSEDED
            evidence.append(self.convert_opinion(opinion, ignored_reason))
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
            if (holder := members[opinion.author]) is not None and holder.reuse_count
        ]
        keys = self.home.nodes.get_signing_keys({opinion.target for opinion in of_reused_names})
        return {
            opinion.target
            for opinion in of_reused_names
            if (member := members[opinion.author]) is not None
            and member.get_key_state(keys.get(opinion.target, "")) in (None, "compromised")
        }

    def convert_opinion(self, opinion: OpinionRecord, ignored_reason: str) -> Evidence:
        """Return an opinion as evidence with the weight 1."""
        if opinion.is_feedback:
            kind = "helped" if opinion.is_positive else "wrong"
        elif opinion.is_positive:
            kind = "acceptance" if opinion.kind == Answer.kind else "endorsement"
        else:
            kind = "dispute"
        return Evidence(
            kind,
            opinion.is_positive,
            opinion.witness,
            opinion.opinion,
            opinion.target,
            max(self._today - opinion.received_day, 0),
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
            max(self._today - proof.day, 0),
            REASON_KEY_COMPROMISED if is_compromised else "",
            PROOF_WEIGHT,
        )

    def _find_member(self, address: str) -> Member | None:
        """Return the effective roster's entry for a peer in the local cluster."""
        name, _, cluster = address.partition("@")
        if self._roster is None or cluster != self.address.partition("@")[2]:
            return None
        return self._roster.get_member(name)

    @cached_property
    def _roster(self) -> Roster | None:
        if (network := self._network) is None:
            return None
        cluster = self.address.partition("@")[2]
        return load_effective_roster(self.home, network, cluster)

    @property
    def _network(self) -> str | None:
        """The network id: the hash of the first version of the root document."""
        return self.home.documents.get_derived(
            "network",
            lambda: next(
                (root.hash for root in self.home.documents.list_by_type(ROOT) if root.number == 1),
                None,
            ),
        )


def _find_discredited(ratings: EvidenceByPeer) -> set[str]:
    return {
        author
        for author, entries in ratings.items()
        if not all(entry.good for entry in entries) and is_discredited(sum_evidence(entries))
    }


class _ScoreCache:
    """Lazily computed reputations for a fixed set of evidence."""

    def __init__(self, list_evidence: Callable[[str], Iterable[Evidence]]) -> None:
        self._list_evidence = list_evidence
        self._reputations: dict[str, Reputation] = {}

    def get(self, author: str) -> Reputation:
        if author not in self._reputations:
            self._reputations[author] = sum_evidence(self._list_evidence(author))
        return self._reputations[author]
