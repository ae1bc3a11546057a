"""How far this home relies on others: what it experienced with them, and what is proved of them.

Rules: an experience is what this home itself said of what somebody else signed; so both sides
signed it. What others say of it is listed and counts nothing here: whoever I do not know could
say it. Who had vouched for a claim, or contradicted it, before I judged it was right or wrong with
that, and so was who brought it from another cluster. Of several opinions of mine about one item the
newest counts, however often I said it. Evidence belongs to a holder of a name: after `admit
--reuse` what a former one signed counts no more, and a proof under a key that a steward declared
compromised (another holder, a stolen key, a restored copy) blames nobody. The numbers are those of
`protocol.reputation`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from peer.governance import in_force
from peer.storage import Home
from peer.storage.database import Stamp
from peer.storage.knowledge import Opined
from peer.storage.proofs import Proof
from protocol.governance.documents import ROOT, Member
from protocol.messages import Answer
from protocol.records import record, replace
from protocol.reputation import Experience, Reputation, answering, reputation

PROOF_WEIGHT = 5.0  # of a proof that a key was used twice, beside one bad experience
OTHERS_MAX = 200  # of what others say of one peer so much is listed, the newest
NOTHING = Reputation()

OF_OTHERS = "said by others"
AGAIN = "said again since"
FORMER = "of a former holder of the name"
DECLARED = "a steward declared the key compromised"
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
    of: str
    age_days: int
    why_not: str = ""
    weight: float = 1.0

    @property
    def counts(self) -> bool:
        """Whether it is an experience of this home itself."""
        return not self.why_not

    @property
    def left(self) -> float:
        """What of it has not faded; 0 where it counts nothing."""
        return self.experience.left if self.counts else 0.0

    @property
    def experience(self) -> Experience:
        """The same for `protocol.reputation`."""
        return Experience(self.good, self.age_days, self.weight)


class ReputationEvidence:
    """What one home experienced; `address` is its peer's own."""

    def __init__(self, home: Home, address: str) -> None:
        self.home = home
        self.address = address
        self._made: tuple[tuple[Stamp, int], _Scores, _Scores] | None = None

    def of(self, author: str) -> Reputation:
        """The reputation of somebody (full address)."""
        return self._scores()[0].of(author)

    def as_author(self, author: str) -> Reputation:
        """The same by what somebody said, or brought from another cluster, and by no opinions."""
        return self._scores()[1].of(author)

    def everybody(self) -> dict[str, Reputation]:
        """The reputation of all with whom there was anything, by full address."""
        scores = self._scores()[0]
        return {author: scores.of(author) for author in scores.evidence}

    def _scores(self) -> tuple[_Scores, _Scores]:
        """Those by everything, and those as authors."""
        stamp = (self.home.db.stamp(*_TABLES), self.home.state.days_lived)
        if self._made is None or self._made[0] != stamp:
            found: dict[str, list[Evidence]] = defaultdict(list)
            mine = self.home.knowledge.opinions_by(self.address)
            weighed = self._weighed(mine)
            for opined, one in zip(mine, weighed, strict=True):
                found[opined.author].append(one)
            for proof in self.home.proofs.everything():
                found[proof.about].append(self._proved(proof))
            own = _Scores(self._with_brought(found, weighed))
            for author, several in self._along(weighed).items():
                found[author] += several
            self._made = (stamp, _Scores(found), own)
        return self._made[1:]

    def _with_brought(
        self, found: Mapping[str, list[Evidence]], weighed: list[Evidence]
    ) -> dict[str, list[Evidence]]:
        """What speaks of authors, and the same of who brought it from another cluster."""
        brought = self.home.knowledge.carriers({one.of for one in weighed if one.counts})
        both = defaultdict(list, {author: [*several] for author, several in found.items()})
        for one in weighed if brought else ():
            for carrier in brought.get(one.of, ()):
                both[carrier].append(one)
        return both

    def _along(self, weighed: list[Evidence]) -> dict[str, list[Evidence]]:
        """What my judgements say of those who had spoken before me on the same claims (REP-7)."""
        judged = {one.of: one for one in weighed if one.counts}
        spoke: dict[str, dict[str, bool | None]] = defaultdict(dict)
        for target, author, good in self.home.knowledge.said_before(self.address):
            said = spoke[target]
            said[author] = good if said.get(author, good) == good else None  # both count nothing
        for target, carriers in self.home.knowledge.carriers(judged).items():
            spoke[target][carriers[0]] = True  # others only said again what was here
        found: dict[str, list[Evidence]] = defaultdict(list)
        for target, mine in judged.items():
            if not (words := spoke[target].items()):
                continue
            stances = {author: stance for author, stance in words if stance is not None}
            for author, one in answering(stances, mine.experience).items():
                if author != self.address:
                    kind = "vouched" if stances[author] else "contradicted"
                    found[author].append(replace(mine, kind=kind, good=one.good, weight=one.weight))
        return found

    def evidence(self, author: str) -> list[Evidence]:
        """Everything that is known about somebody, the newest first; of what others said a part."""
        opinions = self.home.knowledge.opinions_of(author)
        mine = [one for one in opinions if one.witness == self.address]
        others = [one for one in opinions if one.witness != self.address][-OTHERS_MAX:]
        today = self.home.state.days_lived
        told = [self._opinion(one, today, OF_OTHERS) for one in others]
        proofs = [self._proved(proof) for proof in self.home.proofs.of(author)]
        weighed = self._weighed(self.home.knowledge.opinions_by(self.address))
        found = [*self._weighed(mine), *told, *proofs, *self._along(weighed).get(author, ())]
        return sorted(found, key=lambda one: (one.age_days, not one.counts, one.item or "", one.of))

    def of_others(self, author: str) -> int:
        """How many opinions of others there are about what somebody said."""
        opinions = self.home.knowledge.opinions_of(author)
        return sum(one.witness != self.address for one in opinions)

    def _weighed(self, mine: list[Opined]) -> list[Evidence]:
        """My own opinions, the oldest first, each with why it does not count."""
        newest = {one.target: one.opinion for one in mine}
        foreign, today = self.of_former_holders(mine), self.home.state.days_lived
        return [
            self._opinion(
                one, today,
                FORMER if one.target in foreign
                else "" if newest[one.target] == one.opinion else AGAIN,
            )
            for one in mine
        ]  # fmt: skip

    def of_former_holders(self, opinions: list[Opined]) -> set[str]:
        """Those of the items spoken of that the present holder of their author's name did not sign.

        Where it is not known any more who did, it need not have.
        """
        held = {author: self._member(author) for author in {one.author for one in opinions}}
        doubtful = [one for one in opinions if (m := held[one.author]) is not None and m.reused]
        keys = self.home.knowledge.signed_by({one.target for one in doubtful})
        return {
            one.target
            for one in doubtful
            if (member := held[one.author]) is not None
            and member.state_of(keys.get(one.target, "")) in (None, "compromised")
        }

    def _opinion(self, one: Opined, today: int, why_not: str) -> Evidence:
        accepted = one.kind == Answer.kind and one.good
        return Evidence(
            "acceptance" if accepted else "endorsement" if one.good else "dispute",
            one.good, one.witness, one.opinion, one.target, max(today - one.seen, 0), why_not,
        )  # fmt: skip

    def _proved(self, proof: Proof) -> Evidence:
        member = self._member(proof.about)
        declared = member is not None and member.state_of(proof.by) == "compromised"
        return Evidence(
            proof.kind, False, self.address, None, proof.by,
            max(self.home.state.days_lived - proof.day, 0),
            DECLARED if declared else "", PROOF_WEIGHT,
        )  # fmt: skip

    def _member(self, address: str) -> Member | None:
        """What the roster in force says of somebody of my own cluster."""
        name, _, cluster = address.partition("@")
        network = self._network
        if network is None or cluster != self.address.partition("@")[2]:
            return None
        found = in_force.roster_in_force(self.home, network, cluster)
        return None if found is None else found.member(name)

    @property
    def _network(self) -> str | None:
        """The network of this home: the hash of the first version of its root."""
        return self.home.documents.derived(
            "network",
            lambda: next(
                (one.digest for one in self.home.documents.all(ROOT) if one.number == 1), None
            ),
        )


class _Scores:
    """Reputations by some evidence, each worked out when it is first asked for."""

    def __init__(self, evidence: Mapping[str, Iterable[Evidence]]) -> None:
        self.evidence = evidence
        self._known: dict[str, Reputation] = {}

    def of(self, author: str) -> Reputation:
        if author in self.evidence and author not in self._known:
            counting = (one.experience for one in self.evidence[author] if one.counts)
            self._known[author] = reputation(counting)
        return self._known.get(author, NOTHING)
