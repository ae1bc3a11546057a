"""`Peer` methods that search, list and explain the locally stored knowledge."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from peer.interfaces.handle import PeerHandle
from peer.kernel.base.agent_config import list_agent_folders
from peer.kernel.base.caller import get_agent_name, require_user
from peer.kernel.extension_points import list_hooks
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import read_identity
from soma_protocol.errors import HomeError, RuleError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.knowledge.hooks import PathHistory, PrivateRecord
    from peer.knowledge.insights.provenance import InsightExplanation, Provenance, RatedInsight
    from peer.knowledge.insights.recall import RecallResult

_MAX_SUMMARIES = 10  # Of each agent, in one search.


class KnowledgeApi(PeerHandle):
    """`Peer` methods that query the local knowledge graph."""

    def recall(
        self,
        query: str = "",
        *,
        topic: str | None = None,
        author: str | None = None,
        since: str | None = None,
        kinds: Iterable[str] = (),
        limit: int = 20,
        hybrid: bool = True,
        private: bool = True,
        all_squads: bool = False,
        progress: Callable[[int, int, str], None] = lambda done, total, label: None,
    ) -> RecallResult:
        """Search the stored knowledge, best match first.

        Args:
            query: Plain words, of which not all have to match.
            topic: Return only items on this topic.
            author: Return only items by this peer, given as a name or an address.
            since: A time such as `7d`, or the cursor of an earlier result. With a cursor and no
                query, the items after the cursor are returned in order.
            kinds: The kinds to search: insight, answer, question or announcement, or a kind of
                private record, such as turn. Defaults to all.
            limit: The maximum number of hits.
            hybrid: Add semantic search if it is installed. If it fails, a warning is logged.
            private: Also search the private records, which an agent never finds while it acts for
                another peer. Of the summaries of turns, the user finds those of the agents on this
                machine, and an agent only its own.
            all_squads: Also search the items of squads that this peer is not in. Do not set it
                for an agent.
            progress: Called during long work with the completed count, the total and a label.

        Raises:
            UsageError: An argument is invalid.
        """
        from peer.kernel.base.clock import SystemClock
        from peer.kernel.base.validation import validate_topics
        from peer.knowledge.hooks import KnowledgeHooks
        from peer.knowledge.insights.recall import KnowledgeSearch, Query
        from peer.knowledge.insights.scope import describe_caller
        from peer.knowledge.insights.trust import filter_for_agent, filter_trustworthy
        from peer.trust.governance.squads import load_own_squads

        if topic is not None:
            [topic] = validate_topics(topic)
        context = describe_caller(self.home, self.caller)
        request = Query(
            text=query,
            topic=topic,
            author=author,
            since=since,
            kinds=(kinds,) if isinstance(kinds, str) else tuple(kinds),
            limit=limit,
            private=private and (context is None or context.may_read_private),
        )
        has_squad_items = self.home.knowledge.has_squad_items()
        squads = load_own_squads(self.home, self.identity) if has_squad_items else ()
        # A simulated peer must not depend on the models of this machine.
        searches = (
            hooks.open_semantic_search(self.home, self.folder, self.identity)
            for hooks in (list_hooks(KnowledgeHooks) if hybrid and self.folder else ())
        )
        search = KnowledgeSearch(
            self.home,
            self.address,
            (self._local.clock if self._local else SystemClock()).wall_ms(),
            partial(filter_for_agent, self.local) if self.caller.is_agent else None,
            squads=None if all_squads else squads,
            # Few searches find a correction, and the others need not open the `LocalPeer`.
            trustworthy=lambda nodes: filter_trustworthy(self.local, nodes),
            semantic=next(filter(None, searches), None),
            history=self._open_history(),
            summaries=self._search_summaries,
        )
        return search.run(request, progress)

    def _search_summaries(self, words: Sequence[str]) -> list[PrivateRecord]:
        """Return the caller's readable summaries of turns that have all words, newest first."""
        from peer.knowledge.insights.private_search import convert_turn

        turns = self.home.turns.search_turns(words, _MAX_SUMMARIES)
        records = [convert_turn(turn, self.address, words) for turn in turns]
        is_user = not (self.caller.is_agent or get_agent_name(self.caller))
        for folder in list_agent_folders(self.folder) if is_user else ():
            with suppress(HomeError), closing(open_home_in(folder)) as home:
                address = read_identity(folder).address
                turns = home.turns.search_turns(words, _MAX_SUMMARIES)
                records += [convert_turn(turn, address, words) for turn in turns]
        return sorted((entry for entry in records if entry.text), key=lambda entry: -entry.at)

    def _open_history(self) -> PathHistory | None:
        """Return the history of the repository in which the caller works, if there is one."""
        from peer.knowledge.hooks import KnowledgeHooks

        histories = (
            hooks.open_history(self.caller, lambda: self.local)
            for hooks in list_hooks(KnowledgeHooks)
        )
        return next(filter(None, histories), None)

    def topics(self) -> dict[str, int]:
        """Return the number of insights on each topic, largest first."""
        return self._provenance.count_topics()

    def knowledge(self, topics: str | Iterable[str], *, limit: int = 50) -> list[RatedInsight]:
        """Return the insights on any of the given topics, best supported first.

        Expired, superseded and retracted insights come last. Contradicting insights are listed
        together.

        Args:
            topics: One topic or several.
            limit: The maximum number of insights.
        """
        from peer.kernel.base.validation import validate_topics

        return self._provenance.list_insights(validate_topics(topics), limit)

    def why(self, id: str) -> InsightExplanation:
        """Explain an insight: its origin, and every endorsement and dispute of it.

        Args:
            id: The insight's id or a prefix of it.

        Raises:
            NotFoundError: No item matches.
            UsageError: Several items match, or the item is not an insight.
        """
        from peer.knowledge.insights.curation.similar import find_caveats

        explanation = self._provenance.explain_insight(id)
        if explanation.state == "current":
            caveats = find_caveats(self.local, explanation.id, self._open_history())
            explanation = replace(explanation, caveats=caveats)
        return explanation

    def muted(self) -> list[str]:
        """Return the muted topics, peer addresses and clusters (as `@cluster`)."""
        from peer.trust.governance.muting import list_muted

        return list_muted(self.home)

    def mute(self, target: str, *, remove: bool = False) -> tuple[str, bool]:
        """Hide the items of a topic, a peer or a cluster, or show them again.

        Args:
            target: A topic, a peer or `@cluster`. A word that is a member's name means that peer.
            remove: Unmute the target instead.

        Returns:
            The normalized target, and whether the call changed anything.

        Raises:
            UsageError: The target is not a valid topic, peer or cluster name.
        """
        require_user(self.caller, "mute or unmute a peer or topic")
        from peer.kernel.base.validation import validate_topics
        from peer.trust.governance.authorization import get_authorization
        from peer.trust.governance.muting import set_muted, set_muted_in_agents
        from soma_protocol import names

        try:
            if target.startswith("@"):
                names.check_cluster(target[1:])
            elif "@" in target:
                names.Address.parse(target)
            elif get_authorization(self.local).find_member(target) is not None:
                target = self.local.full_address(target)
            else:
                [target] = validate_topics(target)
        except RuleError as error:
            raise UsageError(f"{error.reason}; specify a topic, a peer or an @cluster") from error
        set_muted_in_agents(self.folder, [target], remove=remove)
        return target, set_muted(self.home, target, remove=remove)

    def graph(self, topics: str | Iterable[str] = (), *, limit: int = 200) -> dict[str, Any]:
        """Return the knowledge graph as nodes and typed edges, for the given topics or for all."""
        from peer.kernel.base.validation import validate_topics
        from peer.knowledge.insights.graph import build_graph

        return build_graph(self._provenance, validate_topics(topics), limit)

    @property
    def _provenance(self) -> Provenance:
        from peer.kernel.base.clock import SystemClock
        from peer.knowledge.insights.provenance import Provenance
        from peer.knowledge.insights.visibility import build_owner_beliefs

        return Provenance(
            build_owner_beliefs(self.home, self.identity, SystemClock().wall_ms(), self._agent_peer)
        )
