"""Decide from reputation which authors of linked clusters an agent may read (TRUST-5, TRUST-6).

Only the ratings of the local cluster's trusted peers count, so linked authors cannot promote each
other. An author is in one of three states:

- *Discredited* (`soma_protocol.reputation.is_discredited`): it is never read.
- *Established*, with a score above `ESTABLISHED_SCORE`: it is read freely.
- *On probation*, as every new author is. All such authors behind one link share `PROBATION_PLACES`
  insights in a briefing, and each of them that was just rated as wrong closes one place. Fifty new
  identities therefore get the same room as one, and lose it sooner.

Two refinements keep liars from shutting honest newcomers out. An error closes no place for the
authors that arrived on an earlier day. And an author that has just become established reopens a
place for those that arrived on the same day.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from peer.governance.remote_members import list_open_links
from peer.reputation.scores import ReputationScorer
from peer.storage.knowledge.graph import KnowledgeNode
from soma_protocol.governance.documents import Roster
from soma_protocol.relay import cluster_of

ESTABLISHED_SCORE = 0.6  # One good rating gives 0.67, and as many good as bad ones give 0.5.
PROBATION_PLACES = 3
RECENT_DAYS = 2  # A rating affects the places on its own day and on the next.


class LinkedAuthors:
    """The linked authors that reputation admits to one briefing or search.

    Attributes:
        established: The full addresses of the established authors.
        on_probation: Those of the authors on probation for which a place is open.
    """

    def __init__(self, scorer: ReputationScorer) -> None:
        self._scorer = scorer
        self._arrivals = scorer.home.knowledge.list_forwarded_authors()
        roster = scorer.circle.roster
        self._links = self._find_open_links(roster) if roster and self._arrivals else {}
        readable = {author for author in self._links if not scorer.is_discredited(author)}
        self.established = {
            author for author in readable if self.get_score(author) > ESTABLISHED_SCORE
        }
        self._failed = list(filter(self._has_recent_error, self._links.keys() - self.established))
        self._promoted = list(filter(self._has_only_recent_ratings, self.established))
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

    def _has_place(self, author: str) -> bool:
        link, day = self._links[author], self._arrivals[author].day

        def list_arrival_days(others: Iterable[str]) -> list[int]:
            return [self._arrivals[other].day for other in others if self._links[other] == link]

        closed = sum(other_day <= day for other_day in list_arrival_days(self._failed))
        reopened = list_arrival_days(self._promoted).count(day)
        return self._used_places[link] + max(closed - reopened, 0) < PROBATION_PLACES

    def _has_recent_error(self, author: str) -> bool:
        evidence = self._scorer.list_counted_evidence(author)
        return any(not entry.good and entry.age_days < RECENT_DAYS for entry in evidence)

    def _has_only_recent_ratings(self, author: str) -> bool:
        evidence = self._scorer.list_counted_evidence(author)
        return all(entry.age_days < RECENT_DAYS for entry in evidence)

    def _find_open_links(self, roster: Roster) -> dict[str, str]:
        """Return the link that answers for each author, if it requires no endorsement.

        That is the link to the author's own cluster if there is one, whichever way its items took.
        A cluster that invents further clusters behind it thus gains no places.
        """
        open_links = list_open_links(roster)
        links = {}
        for author, arrival in self._arrivals.items():
            cluster = cluster_of(author)
            routes = [cluster] if roster.get_linked_root(cluster) else arrival.sources
            if open_routes := sorted(open_links.intersection(routes)):
                links[author] = open_routes[0]
        return links
