"""How far this home relies on others: what it experienced with them, and what is proved of them.

Rules: an experience is what this home itself said of what somebody else signed; so both sides
signed it. What others say of it is listed and counts nothing here: whoever I do not know could
say it. Who had vouched for a claim, or contradicted it, before I judged it was right or wrong with
that, and so was who brought it from another cluster. Of several opinions of mine about one item the
newest counts, however often I said it. Evidence belongs to a holder of a name: after `admit
--reuse` what a former one signed counts no more, and a proof under a key that a steward declared
compromised (another holder, a stolen key, a restored copy) blames nobody. The numbers are those of
`soma_protocol.reputation`.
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

PROOF_WEIGHT = 5.0  # of a proof that a key was used twice, beside one bad experience
MAX_LISTED_REMOTE_OPINIONS = 200  # of what others say of one peer so much is listed, the newest
NEUTRAL_REPUTATION = Reputation()

REASON_THIRD_PARTY = "said by others"
REASON_SUPERSEDED = "said again since"
REASON_FORMER_HOLDER = "of a former holder of the name"
REASON_KEY_COMPROMISED = "a steward declared the key compromised"
_TABLES = ("node", "edge", "evidence", "document", "carried")


@record
class Evidence:
    """A piece of evidence about somebody; `why_not` says why it counts nothing, empty: it counts.

    `item` is the opinion (None for a proof), `of` what it is about, `weight` what it counts while
    it is new (1: one experience).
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
        """Whether it is an experience of this home itself."""
        return not self.ignored_reason

    @property
    def remaining_weight(self) -> float:
        """What of it has not faded; 0 where it counts nothing."""
        return self.experience.decayed_weight if self.counts else 0.0

    @property
    def experience(self) -> Experience:
        """The same for `soma_protocol.reputation`."""
        return Experience(self.good, self.age_days, self.weight)


class ReputationScorer:
    """What one home experienced; `address` is its peer's own."""

    def __init__(self, home: Home, address: str) -> None:
        self.home = home
        self.address = address
        self._cache: tuple[tuple[ChangeStamp, int], _ScoreCache, _ScoreCache] | None = None

    def get_reputation(self, author: str) -> Reputation:
        """The reputation of somebody (full address)."""
        return self._get_scores()[0].get(author)

    def get_author_reputation(self, author: str) -> Reputation:
        """The same by what somebody said, or brought from another cluster, and by no opinions."""
        return self._get_scores()[1].get(author)

    def list_reputations(self) -> dict[str, Reputation]:
        """The reputation of all with whom there was anything, by full address."""
        scores = self._get_scores()[0]
        return {author: scores.get(author) for author in scores.evidence}

    def _get_scores(self) -> tuple[_ScoreCache, _ScoreCache]:
        """Those by everything, and those as authors."""
        stamp = (self.home.db.get_change_stamp(*_TABLES), self.home.state.age_days)
        if self._cache is None or self._cache[0] != stamp:
            found: dict[str, list[Evidence]] = defaultdict(list)
            mine = self.home.knowledge.list_opinions_by(self.address)
            weighed = self._weigh_own_opinions(mine)
            for opined, one in zip(mine, weighed, strict=True):
                found[opined.author].append(one)
            for proof in self.home.misbehaviour.list_all():
                found[proof.offender].append(self._from_proof(proof))
            own = _ScoreCache(self._include_bridges(found, weighed))
            for author, several in self._derive_endorser_evidence(weighed).items():
                found[author] += several
            self._cache = (stamp, _ScoreCache(found), own)
        return self._cache[1:]

    def _include_bridges(
        self, by_author: Mapping[str, list[Evidence]], own_evidence: list[Evidence]
    ) -> dict[str, list[Evidence]]:
        """What speaks of authors, and the same of who brought it from another cluster."""
        brought = self.home.knowledge.get_bridges(
            {one.subject for one in own_evidence if one.counts}
        )
        both = defaultdict(list, {author: [*several] for author, several in by_author.items()})
        for one in own_evidence if brought else ():
            for carrier in brought.get(one.subject, ()):
                both[carrier].append(one)
        return both

    def _derive_endorser_evidence(self, own_evidence: list[Evidence]) -> dict[str, list[Evidence]]:
        """What my judgements say of those who had spoken before me on the same claims (REP-7)."""
        judged = {one.subject: one for one in own_evidence if one.counts}
        spoke: dict[str, dict[str, bool | None]] = defaultdict(dict)
        for target, author, good in self.home.knowledge.list_prior_opinions(self.address):
            said = spoke[target]
            said[author] = good if said.get(author, good) == good else None  # both count nothing
        for target, carriers in self.home.knowledge.get_bridges(judged).items():
            spoke[target][carriers[0]] = True  # others only said again what was here
        found: dict[str, list[Evidence]] = defaultdict(list)
        for target, mine in judged.items():
            if not (words := spoke[target].items()):
                continue
            stances = {author: stance for author, stance in words if stance is not None}
            for author, one in score_stances(stances, mine.experience).items():
                if author != self.address:
                    kind = "vouched" if stances[author] else "contradicted"
                    found[author].append(replace(mine, kind=kind, good=one.good, weight=one.weight))
        return found

    def list_evidence(self, author: str) -> list[Evidence]:
        """Everything that is known about somebody, the newest first; of what others said a part."""
        opinions = self.home.knowledge.list_opinions_about(author)
        mine = [one for one in opinions if one.witness == self.address]
        others = [one for one in opinions if one.witness != self.address][
            -MAX_LISTED_REMOTE_OPINIONS:
        ]
        today = self.home.state.age_days
        told = [self._from_opinion(one, today, REASON_THIRD_PARTY) for one in others]
        proofs = [self._from_proof(proof) for proof in self.home.misbehaviour.list_for_peer(author)]
        weighed = self._weigh_own_opinions(self.home.knowledge.list_opinions_by(self.address))
        found = [
            *self._weigh_own_opinions(mine),
            *told,
            *proofs,
            *self._derive_endorser_evidence(weighed).get(author, ()),
        ]
        return sorted(
            found, key=lambda one: (one.age_days, not one.counts, one.item or "", one.subject)
        )

    def count_third_party_opinions(self, author: str) -> int:
        """How many opinions of others there are about what somebody said."""
        opinions = self.home.knowledge.list_opinions_about(author)
        return sum(one.witness != self.address for one in opinions)

    def _weigh_own_opinions(self, opinions: list[OpinionRecord]) -> list[Evidence]:
        """My own opinions, the oldest first, each with why it does not count."""
        newest = {one.target: one.opinion for one in opinions}
        foreign = self.find_former_holder_items(opinions)
        today = self.home.state.age_days
        return [
            self._from_opinion(
                one,
                today,
                REASON_FORMER_HOLDER
                if one.target in foreign
                else ""
                if newest[one.target] == one.opinion
                else REASON_SUPERSEDED,
            )
            for one in opinions
        ]

    def find_former_holder_items(self, opinions: list[OpinionRecord]) -> set[str]:
        """Those of the items spoken of that the present holder of their author's name did not sign.

        Where it is not known any more who did, it need not have.
        """
        held = {author: self._find_member(author) for author in {one.author for one in opinions}}
        doubtful = [one for one in opinions if (m := held[one.author]) is not None and m.reused]
        keys = self.home.knowledge.get_signing_keys({one.target for one in doubtful})
        return {
            one.target
            for one in doubtful
            if (member := held[one.author]) is not None
            and member.get_key_state(keys.get(one.target, "")) in (None, "compromised")
        }

    def _from_opinion(self, opinion: OpinionRecord, today: int, ignored_reason: str) -> Evidence:
        accepted = opinion.kind == Answer.kind and opinion.is_positive
        return Evidence(
            "acceptance" if accepted else "endorsement" if opinion.is_positive else "dispute",
            opinion.is_positive,
            opinion.witness,
            opinion.opinion,
            opinion.target,
            max(today - opinion.received_day, 0),
            ignored_reason,
        )

    def _from_proof(self, proof: MisbehaviourProof) -> Evidence:
        member = self._find_member(proof.offender)
        declared = member is not None and member.get_key_state(proof.key) == "compromised"
        return Evidence(
            proof.kind,
            False,
            self.address,
            None,
            proof.key,
            max(self.home.state.age_days - proof.day, 0),
            REASON_KEY_COMPROMISED if declared else "",
            PROOF_WEIGHT,
        )

    def _find_member(self, address: str) -> Member | None:
        """What the roster in force says of somebody of my own cluster."""
        name, _, cluster = address.partition("@")
        network = self._network
        if network is None or cluster != self.address.partition("@")[2]:
            return None
        found = authorization.load_effective_roster(self.home, network, cluster)
        return None if found is None else found.get_member(name)

    @property
    def _network(self) -> str | None:
        """The network of this home: the hash of the first version of its root."""
        return self.home.documents.get_derived(
            "network",
            lambda: next(
                (one.digest for one in self.home.documents.list_by_type(ROOT) if one.number == 1),
                None,
            ),
        )


class _ScoreCache:
    """Reputations by some evidence, each worked out when it is first asked for."""

    def __init__(self, evidence: Mapping[str, Iterable[Evidence]]) -> None:
        self.evidence = evidence
        self._reputations: dict[str, Reputation] = {}

    def get(self, author: str) -> Reputation:
        if author in self.evidence and author not in self._reputations:
            counting = (one.experience for one in self.evidence[author] if one.counts)
            self._reputations[author] = compute_reputation(counting)
        return self._reputations.get(author, NEUTRAL_REPUTATION)
