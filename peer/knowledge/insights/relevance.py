"""Select the insights that are relevant to a question or a prompt.

Briefings and searches use `peer.knowledge.insights.ranking`. `match_insights` serves automatic
answers and the prompts of sessions and tasks, where a doubtful result is worse than none:

1. Full-text search, and semantic search if an extension offers it, propose current and unmuted
   insights within the scope.
2. Insights that the readers may not see, or that are not trustworthy, are removed.
3. Equal texts become one result, and so do an insight and its correction.
4. The gate in `peer.knowledge.insights.gate` keeps the results that match well enough, which is
   often none.

The prompt hook imports this module, so it must not load pydantic, click or numpy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

from peer.home.agent_facts import is_agent_home
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.home.untrusted import quote_untrusted
from peer.knowledge.hooks import KnowledgeHooks
from peer.knowledge.insights import gate
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.matching import Matcher, extract_heading
from peer.knowledge.insights.ranking import normalise_text
from peer.knowledge.insights.trust import filter_trustworthy, is_declared_rule, list_approved_ids
from peer.knowledge.insights.visibility import filter_visible
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.trust.audiences import may_declare_rules
from peer.trust.governance.muting import filter_unmuted, list_muted
from peer.trust.governance.squads import list_memberships
from peer.trust.policy import Action, allows, build_classifier
from soma_protocol.knowledge import Belief
from soma_protocol.messages import Insight
from soma_protocol.records import record, replace
from soma_protocol.relay import OFFER_TOPIC
from soma_protocol.words import split_query, split_words

MAX_TEXT_CHARS = 8_000  # The middle of a longer text is ignored.
MAX_SEARCH_WORDS = 100
MAX_CANDIDATES = 30
MAX_CORRECTION_DEPTH = 5  # Corrections can be revised and corrected in turn.
MAX_REPLACED_INSIGHTS = 5  # At each step of a chain of corrections.
MAX_SUPPORTED_CANDIDATES = 100
_MAX_REPOSITORY_CHARS = 60


@record
class Scope:
    """The repository and squads whose insights apply. Insights without a scope always apply.

    Attributes:
        repository: The identifier of the current repository, if there is one.
        squads: The names of the reader's squads.
        any_repository: Whether the insights of all repositories apply.
        submitter: The full address of the peer for which the agent works, if not the local one.
    """

    repository: str | None = None
    squads: Collection[str] = ()
    any_repository: bool = False
    submitter: str = ""

    def includes(self, insight: Insight) -> bool:
        """Return whether an insight applies within this scope."""
        in_repository = self.any_repository or insight.repository in (None, self.repository)
        return in_repository and (insight.squad is None or insight.squad in self.squads)


@record
class RelevantInsight:
    """A trustworthy insight that may be shown to an agent or sent as an answer.

    Attributes:
        node: The stored item. Of several equal texts, it is the best supported one.
        belief: The local peer's belief in it, from the opinions of credible peers.
        authors: The full addresses of all peers that published this text, the node's author first.
        ids: The ids of all items with this text, the node's id first.
        via: The full addresses of the bridges that forwarded it from another cluster.
        topics: Its topics.
        repository: The repository that it applies to, or None for all.
        squad: The squad that it applies to, or None for all.
        correction: A trusted peer's replacement, which must be shown first.
        is_approved: Whether the user for whom the agent works wrote, imported or endorsed it.
    """

    node: KnowledgeNode
    belief: Belief
    authors: tuple[str, ...]
    ids: tuple[str, ...]
    via: tuple[str, ...]
    topics: tuple[str, ...]
    repository: str | None
    squad: str | None
    correction: RelevantInsight | None = None
    is_approved: bool = False

    @property
    def body(self) -> Insight:
        """The item's body, which is untrusted data."""
        return _get_body(self.node)

    @property
    def heading(self) -> str:
        """The first line of an imported insight, which names its section, or ""."""
        return extract_heading(self.text) if self.body.source else ""

    @property
    def globs(self) -> tuple[str, ...]:
        """The globs of the files to which its author limits it. Empty if it applies to all."""
        triggers = self.body.triggers
        return triggers.paths if triggers else ()

    @property
    def id(self) -> str:
        """The item's id."""
        return self.node.id

    @property
    def text(self) -> str:
        """The insight's text, which is untrusted data."""
        return _get_body(self.node).text

    @property
    def support(self) -> int:
        """The number of peers that wrote or endorse it, minus those that dispute it."""
        return len({*self.authors, *self.belief.supporters}) - len(self.belief.doubters)


@record
class TextMatches:
    """The usable insights that resemble a text, before the gate.

    Attributes:
        insights: The insights.
        candidates: The overlap of each with the text.
        query_words: The number of distinct content words in the text.
        corpus_size: The number of credible peers' insights.
    """

    insights: Sequence[RelevantInsight] = ()
    candidates: Sequence[gate.Candidate] = ()
    query_words: int = 0
    corpus_size: int = 0

    def select_answer(self) -> RelevantInsight | None:
        """Return the insight that clearly answers the text, if there is one."""
        position = gate.select_answer(self.candidates)
        return None if position is None else self.insights[position]

    def select_background(self) -> list[RelevantInsight]:
        """Return the insights that are about the text's subject, best first."""
        positions = gate.select_background(self.candidates, self.query_words, self.corpus_size)
        return [self.insights[position] for position in positions]


def build_scope(peer: LocalPeer, repository: str | None) -> Scope:
    """Return the scope of the local peer's agent when it works in a repository, or in none."""
    return Scope(repository, list_memberships(peer, peer.address))


def match_insights(
    peer: LocalPeer,
    text: str,
    scope: Scope,
    *,
    readers: Collection[str] = (),
    topics: Sequence[str] = (),
    semantic: bool = True,
    select_wanted: Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]] = list,
) -> TextMatches:
    """Return the usable insights that resemble a text, from which the gate then selects.

    Args:
        peer: The peer whose knowledge and trust are used.
        text: A question or prompt of any length.
        scope: The repository and squads whose insights apply.
        readers: The full addresses of the other peers that will see the result.
        topics: Topics that favour an insight among relevant ones. They never make it relevant.
        semantic: Whether to compare meanings too, if an extension can.
        select_wanted: Returns those of some items that may be among the results.
    """
    if not peer.home[KnowledgeIndex].count_insights() or not split_words(text):
        return TextMatches()
    search = _WordSearch(peer, text, scope, _list_backers(peer))
    cosines: dict[int, float] = {}
    for hooks in list_hooks(KnowledgeHooks) if semantic else ():
        cosines = cosines or hooks.compare_meanings(
            peer, search.text, search.filter, search.row_ids
        )
    nodes = peer.home.nodes.get_by_row_ids([*search.row_ids, *cosines]).values()
    insights = select_usable_insights(peer, nodes, scope, readers, select_wanted)
    if not insights:
        return TextMatches()
    matcher = search.build_matcher()
    candidates = _build_candidates(matcher, insights, cosines, topics)
    return TextMatches(insights, candidates, matcher.word_count, search.corpus.size)


def shorten_query(text: str) -> str:
    """Return the start and end of a long text, where a request stands around pasted material."""
    half = MAX_TEXT_CHARS // 2
    return f"{text[:half]}\n\n{text[-half:]}" if len(text) > MAX_TEXT_CHARS else text


class _WordSearch:
    """A full-text search among the insights that some peers wrote or endorsed.

    Attributes:
        text: The part of the query that is searched for.
        corpus: The insights among which the frequencies of words are measured.
        filter: The conditions on a match.
        row_ids: The best matches.
    """

    def __init__(self, peer: LocalPeer, text: str, scope: Scope, backers: Collection[str]) -> None:
        index = peer.home[KnowledgeIndex]
        self.text = text = shorten_query(text)
        self.corpus = index.select_corpus(backers)
        self.filter = _build_backed_filter(peer, scope, backers)
        frequencies = index.count_insights_with(split_query(text), self.corpus)
        words = sorted(filter(frequencies.get, frequencies), key=frequencies.__getitem__)
        rarest = {word: frequencies[word] for word in words[:MAX_SEARCH_WORDS]}
        self.row_ids = index.search_insights(rarest, self.corpus, self.filter, MAX_CANDIDATES)
        self._frequencies = frequencies

    def build_matcher(self) -> Matcher:
        """Return the measure of an insight's overlap with the query."""
        return Matcher(self.text, self._frequencies, self.corpus.size)


def select_usable_insights(
    peer: LocalPeer,
    nodes: Iterable[KnowledgeNode],
    scope: Scope,
    readers: Collection[str],
    select_wanted: Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]],
) -> list[RelevantInsight]:
    """Return one result for each wanted, current, visible and trustworthy text.

    An insight whose correction is unwanted is left out too, unless only the insight is approved.
    """
    with peer.home.db.pin_data_version():
        insights = _build_results(peer, select_wanted(nodes), scope, readers)
    results = []
    for insight in _drop_repeated_corrections(insights):
        if insight.correction is None or select_wanted([insight.correction.node]):
            results.append(insight)
        elif insight.is_approved and not insight.correction.is_approved:
            results.append(replace(insight, correction=None))
    return results


def build_filter(peer: LocalPeer, scope: Scope) -> NodeFilter:
    """Return the filter for the current insights in a scope that a credible peer stands behind."""
    return _build_backed_filter(peer, scope, _list_backers(peer))


def list_best_supported_insights(
    peer: LocalPeer, scope: Scope, limit: int, *, readers: Collection[str] = ()
) -> list[RelevantInsight]:
    """Return the trustworthy insights with the most support, for use when there is no query.

    Among equally endorsed insights, those of the scope's repository come first.

    Args:
        peer: The peer whose knowledge and trust are used.
        scope: The repository and squads whose insights apply.
        limit: The maximum number of results.
        readers: The full addresses of the other peers that will see the result.
    """
    row_ids = peer.home[KnowledgeIndex].list_supported_and_newest(
        build_filter(peer, scope), max(limit, MAX_SUPPORTED_CANDIDATES)
    )
    nodes = peer.home.nodes.get_by_row_ids(row_ids).values()
    insights = _build_results(peer, nodes, scope, readers)
    insights.sort(
        key=lambda insight: (
            -insight.support,
            insight.repository is None or insight.repository != scope.repository,
        )
    )
    return _drop_repeated_corrections(insights)[:limit]


def quote_insight_text(text: str, repository: str | None, agent_repository: str | None) -> str:
    """Quote an insight. Its repository is part of the quotation, because its author chose it."""
    if repository is None or repository == agent_repository:
        return quote_untrusted(text.strip())
    name = one_line(repository, _MAX_REPOSITORY_CHARS)
    return quote_untrusted(f"[repository {name}] {text.strip()}")


def _list_backers(peer: LocalPeer) -> list[str]:
    """Return the peers whose authorship or endorsement can qualify an insight."""
    return [peer.address, *ReputationScorer(peer.home, peer.address).list_credible_others()]


def _build_backed_filter(peer: LocalPeer, scope: Scope, backers: Collection[str]) -> NodeFilter:
    """Return the filter for the current insights in a scope that some peers wrote or endorsed."""
    node_filter = build_current_filter(peer, scope)
    node_filter.restrict_to_backed(backers)
    return node_filter


def build_current_filter(peer: LocalPeer, scope: Scope, topic: str | None = None) -> NodeFilter:
    """Return the filter for a scope's current, unmuted insights. Offers need their `topic`."""
    muted = [*list_muted(peer.home), *({OFFER_TOPIC} - {topic})]
    node_filter = NodeFilter(kinds=(Insight.kind,), topic=topic, public=True, muted=muted)
    node_filter.exclude_withdrawn()
    node_filter.restrict_scope("squad", scope.squads)
    if not scope.any_repository:
        node_filter.restrict_scope("repository", [scope.repository] if scope.repository else [])
    return node_filter


def _build_candidates(
    matcher: Matcher,
    insights: Sequence[RelevantInsight],
    cosines: Mapping[int, float],
    topics: Sequence[str],
) -> list[gate.Candidate]:
    """Return one candidate for each insight: itself or its correction, whichever matches better."""
    versions = [(insight, *filter(None, [insight.correction])) for insight in insights]
    matches = iter(matcher.match([version.text for pair in versions for version in pair]))
    candidates = []
    for pair in versions:
        match = max((next(matches) for _ in pair), key=lambda match: match.score)
        cosine = max(cosines.get(version.node.row_id, 0.0) for version in pair)
        on_topic = not set(topics).isdisjoint(pair[0].topics)
        support = pair[-1].support
        candidates.append(gate.Candidate(match, cosine if cosines else None, on_topic, support))
    return candidates


def _build_results(
    peer: LocalPeer, nodes: Iterable[KnowledgeNode], scope: Scope, readers: Collection[str]
) -> list[RelevantInsight]:
    """Return the usable insights with their corrections, the best supported first."""
    insights = _select_usable(peer, nodes, scope, readers)
    knowledge = peer.home[KnowledgeStore]
    replaced_ids = knowledge.get_incoming_links(
        [item_id for insight in insights for item_id in insight.ids], ("supersedes",)
    ).keys()
    revisions = _map_earlier_texts(peer, insights)
    results = []
    for insight in insights:
        correction = None
        if replaced_ids & set(insight.ids):
            corrections = list_corrections(peer, insight.node, insight.ids, scope, readers)
            correction = next(iter(corrections), None)
        revision = revisions.get(normalise_text(insight.text))
        if correction is None and revision and _is_outdated_copy(peer, insight, revision):
            correction = revision
        results.append(replace(insight, correction=correction) if correction else insight)
    return results


def _map_earlier_texts(
    peer: LocalPeer, insights: Sequence[RelevantInsight]
) -> dict[str, RelevantInsight]:
    """Return the undisputed insights by the normalised texts of their authors' earlier versions.

    Several peers often import the same file. When one of them publishes a change, the copies of the
    others are out of date too, although nothing supersedes them.
    """
    revisions: dict[str, RelevantInsight] = {}
    for insight in insights:
        ids = () if insight.belief.contested else _get_body(insight.node).supersedes
        for _ in range(MAX_CORRECTION_DEPTH):
            if not ids:
                break
            nodes = peer.home.nodes.get_many(ids[:MAX_REPLACED_INSIGHTS]).values()
            own_nodes = [node for node in nodes if node.author in insight.authors]
            bodies = [_get_body(node) for node in own_nodes if node.kind == Insight.kind]
            for body in bodies:
                revisions.setdefault(normalise_text(body.text), insight)
            ids = tuple(item_id for body in bodies for item_id in body.supersedes)
    return revisions


def _is_outdated_copy(peer: LocalPeer, insight: RelevantInsight, revision: RelevantInsight) -> bool:
    """Return whether a revision of the same text is newer than an insight, and shares its scope."""
    is_import = revision.body.source and allows(peer, Action.DECLARE_RULE, revision.node.author)
    if is_declared_rule(insight.node) and not is_import:
        return False
    is_newer = revision.node.at > insight.node.at
    return is_newer and (revision.repository, revision.squad) == (insight.repository, insight.squad)


def list_corrections(
    peer: LocalPeer,
    insight: KnowledgeNode,
    copy_ids: Collection[str],
    scope: Scope,
    readers: Collection[str],
) -> list[RelevantInsight]:
    """Return the usable replacements of an insight, or else of its replacements, best first.

    A person who endorses an outsider's note, or rewords an agent's, has judged only its text. That
    does not replace the declared rules which the note claims to supersede (INJECT-6).
    """
    is_rule = is_declared_rule(insight)
    knowledge = peer.home[KnowledgeStore]
    may_correct = partial(build_classifier(peer).allows, Action.COUNT_OPINION)
    ids = {insight.id, *copy_ids}
    if is_rule:
        ids = list_approved_ids(peer, [*knowledge.get_many(ids).values()])
    for _ in range(MAX_CORRECTION_DEPTH):
        edges_by_id = knowledge.get_incoming_links(ids, ("supersedes",))
        ids = {edge.id for edges in edges_by_id.values() for edge in edges}
        nodes = knowledge.get_many(ids).values()
        replacements = [node for node in nodes if not is_rule or may_correct(node.author)]
        usable = _select_usable(peer, replacements, scope, readers) if ids else []
        text = normalise_text(insight.text)
        if corrections := [entry for entry in usable if normalise_text(entry.text) != text]:
            return sorted(
                corrections, key=lambda entry: (entry.belief.contested, not entry.is_approved)
            )
        # An outsider could otherwise tie the correction of its own insight to any other one.
        ids = {node.id for node in replacements if may_correct(node.author)}
        ids |= {node.id for node in filter_trustworthy(peer, replacements)}
        if is_rule:
            ids &= list_approved_ids(peer, replacements)
    return []


def _select_usable(
    peer: LocalPeer, nodes: Iterable[KnowledgeNode], scope: Scope, readers: Collection[str]
) -> list[RelevantInsight]:
    """Return one result for each current, visible and trustworthy text, best supported first."""
    in_scope = [node for node in nodes if scope.includes(_get_body(node))]
    visible = filter_visible(peer, readers, filter_unmuted(peer.home, in_scope))
    trustworthy = filter_trustworthy(peer, visible)
    if len(trustworthy) < len(visible):
        trustworthy = drop_disputed_texts(peer, trustworthy, visible)
    view = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    beliefs = view.compute_beliefs(trustworthy, credible_only=True)
    current = [node for node in trustworthy if beliefs[node.id].state == "current"]
    current.sort(key=lambda node: (beliefs[node.id].rank, -node.at, node.id))
    copies_by_text: dict[str, list[KnowledgeNode]] = {}
    for node in current:
        copies_by_text.setdefault(normalise_text(_get_body(node).text), []).append(node)
    # A copy must neither borrow a person's approval for its own triggers, nor hide that approval.
    approved_ids = list_approved_ids(peer, current, scope.submitter or peer.address)
    for copies in copies_by_text.values():
        copies.sort(key=lambda node: node.id not in approved_ids)
    topics = peer.home.nodes.get_topics([node.row_id for node in current])
    bridges = peer.home.nodes.get_bridges([node.id for node in current])
    return [
        RelevantInsight(
            node=copies[0],
            belief=beliefs[copies[0].id],
            authors=tuple(dict.fromkeys(node.author for node in copies)),
            ids=tuple(node.id for node in copies),
            via=tuple(bridges.get(copies[0].id, ())),
            topics=tuple(topics.get(copies[0].row_id, ())),
            repository=_get_body(copies[0]).repository,
            squad=_get_body(copies[0]).squad,
            is_approved=copies[0].id in approved_ids,
        )
        for copies in copies_by_text.values()
    ]


def drop_disputed_texts(
    peer: LocalPeer, nodes: Sequence[KnowledgeNode], candidates: Sequence[KnowledgeNode]
) -> list[KnowledgeNode]:
    """Remove the unrated copies of the candidates that the local peer or its owner disputes.

    A price can return. The rating `outdated` therefore spares the same author's later statement.
    """
    opinions = peer.home[KnowledgeStore].list_opinions_on([node.id for node in candidates])
    own = {opinion.target: opinion for opinion in opinions if opinion.witness == peer.address}
    personal = [opinion for opinion in opinions if not opinion.is_feedback]
    if personal and is_agent_home(peer.home):
        for opinion in ReputationScorer(peer.home, peer.address).filter_credible(personal):
            if may_declare_rules(peer, opinion.witness, peer.address):
                own[opinion.target] = opinion
    disputed: dict[str, list[KnowledgeNode]] = {}
    for node in candidates:
        if node.id in own and not own[node.id].is_positive:
            disputed.setdefault(normalise_text(node.text), []).append(node)

    def hides(original: KnowledgeNode, copy: KnowledgeNode) -> bool:
        dispute = own[original.id]
        is_restated = copy.author == original.author and copy.at > original.at
        if is_restated and dispute.is_outdated:
            return False
        return not (dispute.is_feedback and is_declared_rule(copy))

    return [
        node
        for node in nodes
        if (node.id in own and own[node.id].is_positive)
        or not any(hides(entry, node) for entry in disputed.get(normalise_text(node.text), ()))
    ]


def _drop_repeated_corrections(insights: Sequence[RelevantInsight]) -> list[RelevantInsight]:
    """Remove the results that would show a correction for the second time."""
    shown_ids = set[str]()
    correction_ids = {insight.correction.id for insight in insights if insight.correction}
    results = []
    for insight in insights:
        if insight.correction is None and correction_ids.intersection(insight.ids):
            continue
        # One note of an agent could otherwise hide all but one of the rules that it supersedes.
        is_kept = insight.is_approved and not (insight.correction or insight).is_approved
        if insight.correction is None or is_kept or insight.correction.id not in shown_ids:
            results.append(insight)
            shown_ids.add((insight.correction or insight).id)
    return results


def _get_body(node: KnowledgeNode) -> Insight:
    body = node.item.body
    assert isinstance(body, Insight)
    return body
