"""Decide from reputation which authors of linked clusters an agent may read (TRUST-5, TRUST-6).

Only the ratings of the local cluster's trusted peers count, so linked authors cannot promote each
other. An author is in one of three states:

- *Ignored*, if it is discredited (`soma_protocol.reputation.is_discredited`), or if its latest
  insights were all wrong. A long good record therefore buys no more lies than a short one.
- *Established*, with a score above `ESTABLISHED_SCORE`: it is read freely.
- *On probation*, as every new author is. All such authors behind one link share `PROBATION_PLACES`
  insights in a briefing, and each of them that was rated as wrong closes one place. Fifty new
  identities therefore get the same room as one, and lose it sooner.

Two refinements keep liars from shutting honest newcomers out. An error closes no place for the
authors that arrived on an earlier day. And an established author reopens a place for those that
arrived on the same day. Both effects fade, so a link that only lies gets about one try a day.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.reputation.evidence import Evidence
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.remote_members import list_open_links
from soma_protocol.governance.documents import Roster
from soma_protocol.relay import cluster_of

ESTABLISHED_SCORE = 0.6  # One good rating gives 0.67, and as many good as bad ones give 0.5.
MAX_ERROR_STREAK = 3  # An author is ignored after this many wrong insights in a row.
IGNORED_SCORE = 0.3  # Below it, one wrong insight suffices. Two bad ratings give 0.25.
STREAK_DAYS = 7  # Older insights count for neither of these.
PROBATION_PLACES = 3
PLACE_HALF_LIFE_DAYS = 2.0  # Of the effect that an error or a success has on the places.


class LinkedAuthors:
    """The linked authors that reputation admits to one briefing or search.

    Attributes:
        established: The full addresses of the established authors.
        on_probation: Those of the authors on probation for which a place is open.
    """

    def __init__(self, scorer: ReputationScorer) -> None:
        self._scorer = scorer
        self._arrivals = scorer.home[KnowledgeStore].list_forwarded_authors()
        roster = scorer.classifier.roster
        self._links = self._find_open_links(roster) if roster and self._arrivals else {}
        readable = {author for author in self._links if not self._is_ignored(author)}
        self.established = {
            author for author in readable if self.get_score(author) > ESTABLISHED_SCORE
        }
        self._closed_places = self._count_closed_places()
        self._used_places = Counter[str]()
        self.on_probation = set(filter(self._has_place, readable - self.established))

    def get_score(self, author: str) -> float:
        """Return an author's reputation from 0 to 1, which is 0.5 without ratings."""
        return self._scorer.get_reputation(author).expectation

    def assign_places(self, insights: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the insights of authors on probation that get one of the remaining places.

        Each author's first insight is considered before any author's second.
        """
        turns = Counter[str]()
        ranked = []
        for insight in insights:
            turns[insight.author] += 1
            ranked.append((turns[insight.author], insight))
        placed = []
        for _, insight in sorted(ranked, key=lambda entry: entry[0]):
            if self._has_place(insight.author):
                self._used_places[self._links[insight.author]] += 1
                placed.append(insight)
        return placed

    def _is_ignored(self, author: str) -> bool:
        """Return whether an author is discredited, or often wrong since its last good day."""
        balances: dict[str, int] = Counter()
        ages: dict[str, int] = {}
        for entry in self._scorer.list_counted_evidence(author):
            balances[entry.subject] += 1 if entry.good else -1
            ages[entry.subject] = max(ages.get(entry.subject, 0), entry.age_days)
        streak_days = min([STREAK_DAYS, *(ages[key] for key in ages if balances[key] > 0)])
        streak = sum(balances[key] < 0 and ages[key] < streak_days for key in ages)
        has_low_score = streak > 0 and self.get_score(author) < IGNORED_SCORE
        return has_low_score or streak >= MAX_ERROR_STREAK or self._scorer.is_discredited(author)

    def _has_place(self, author: str) -> bool:
        link = self._links[author]
        closed = self._closed_places[link, self._arrivals[author].day]
        return self._used_places[link] + closed < PROBATION_PLACES

    def _count_closed_places(self) -> dict[tuple[str, int], float]:
        """Return the number of places that are closed to authors, by link and day of arrival."""
        errors: dict[tuple[str, int], float] = defaultdict(float)
        successes: dict[tuple[str, int], float] = defaultdict(float)
        for author, link in self._links.items():
            group = link, self._arrivals[author].day
            evidence = self._scorer.list_counted_evidence(author)
            if author not in self.established:
                bad_ratings = [entry for entry in evidence if not entry.good]
                errors[group] += max(map(_fade, bad_ratings), default=0)
            elif len(evidence) > 1:  # A single good rating may be a mistake.
                successes[group] += min(map(_fade, evidence))  # It dates from the first one.
        closed = {}
        for link, day in errors:
            total = sum(count for key, count in errors.items() if key[0] == link and key[1] <= day)
            closed[link, day] = max(total - successes[link, day], 0)
        return closed

    def _find_open_links(self, roster: Roster) -> dict[str, str]:
        """Return the link that answers for each author, if it requires no endorsement.

        That is the link to the author's own cluster if there is or was one, whichever way its
        items took, so a third cluster cannot undo a steward's decision. Otherwise it is the link
        that they crossed last, so a cluster that invents others behind it gains no places.
        """
        open_links = list_open_links(roster)
        links = {}
        for author, arrival in self._arrivals.items():
            cluster = cluster_of(author)
            is_direct = roster.get_linked_root(cluster) or cluster in (roster.unlinked or ())
            routes = [cluster] if is_direct else arrival.sources
            if open_routes := sorted(open_links.intersection(routes)):
                links[author] = open_routes[0]
        return links


def _fade(entry: Evidence) -> float:
    """Return the share of a rating's effect on the places that remains, from 0 to 1."""
    return float(0.5 ** (entry.age_days / PLACE_HALF_LIFE_DAYS))
